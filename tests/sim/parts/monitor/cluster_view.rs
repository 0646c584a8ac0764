//! What the simulator concludes about the cluster from the events of its nodes.
use detcd_core::{
    event::{NodeEvent, Role},
    types::{Index, MemberId, PersistId, Term},
};
use detcd_history::NodeNumber;
use detcd_sim_core::monitor::recorder::cluster_view::ClusterView;

fn cluster_view() -> ClusterView {
    let mut cluster_view = ClusterView::default();
    for number in 1..=3 {
        cluster_view.started(NodeNumber(number), number as u64 * 10);
    }
    let voters = vec![MemberId(10), MemberId(20), MemberId(30)];
    let applied = NodeEvent::ConfChangeApplied { index: Index(3), voters, learners: vec![], valid: true };
    cluster_view.observe(NodeNumber(1), &applied);
    for number in 1..=3 {
        leads(&mut cluster_view, number, 1, 2);
    }
    cluster_view
}

fn leads(cluster_view: &mut ClusterView, number: usize, leader: usize, term: u64) {
    let role = if number == leader { Role::Leader } else { Role::Follower };
    let leader = MemberId::unless_zero(leader as u64 * 10);
    cluster_view.observe(NodeNumber(number), &NodeEvent::RoleChanged { role, term: Term(term), leader });
}

fn appends(cluster_view: &mut ClusterView, number: usize, index: u64) {
    let number = NodeNumber(number);
    let term = Term(2);
    cluster_view.observe(number, &NodeEvent::Appended { index: Index(index), term, hash: 0 });
    let persist = PersistId(index);
    let vote = None;
    let last = Some((Index(index), term));
    cluster_view
        .observe(number, &NodeEvent::PersistStarted { persist, term, vote, commit: Index(0), last, snapshot: None });
}

#[test]
fn node_is_dispensable_only_if_all_others_have_its_data() {
    let mut cluster_view = cluster_view();
    assert!(cluster_view.is_dispensable(NodeNumber(3)));
    assert!(!cluster_view.is_dispensable(NodeNumber(1)), "it is the leader");
    for number in 1..=3 {
        appends(&mut cluster_view, number, 4);
    }
    cluster_view.observe(NodeNumber(1), &NodeEvent::Persisted { persist: PersistId(4) });
    assert!(!cluster_view.is_dispensable(NodeNumber(3)), "node 2 has the entry only in memory");
    cluster_view.observe(NodeNumber(2), &NodeEvent::Persisted { persist: PersistId(4) });
    assert!(cluster_view.is_dispensable(NodeNumber(3)));
    leads(&mut cluster_view, 3, 0, 3);
    assert!(!cluster_view.is_dispensable(NodeNumber(3)), "it may have voted in a later term");
}
