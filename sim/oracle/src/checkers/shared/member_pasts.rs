//! Records the Raft status of the member on each node, after each event that changed it.
use std::sync::Arc;

use detcd_history::{
    Damage, Event, NodeNumber, RaftStatus, Stamped,
    node::{MemberId, NodeEvent},
};

use super::per_node::PerNode;
use crate::model::Member;

#[derive(Default)]
pub struct MemberPasts {
    present: PerNode<Member>,
    pasts: PerNode<Vec<Member>>,
    /// Whether a fault has given the member a different data directory.
    has_other_data: PerNode<bool>,
    /// The last position in `pasts` at which the node ran a separate cluster, with an empty store.
    own_cluster_at: PerNode<Option<usize>>,
    /// The position in `pasts` right after `own_cluster_at`. It is set once the process that ran the separate cluster
    /// has ended.
    own_cluster_end: PerNode<usize>,
}

impl MemberPasts {
    /// Returns the current position in the node's list of statuses. Pass it to `since` later to get the statuses that
    /// the node has had from now on.
    pub fn now(&self, node: NodeNumber) -> usize {
        self.pasts[node].len().saturating_sub(1).max(self.own_cluster_end[node])
    }

    pub fn since(&self, node: NodeNumber, place: usize) -> &[Member] {
        &self.pasts[node][place..]
    }

    /// Whether `node` may be running on a copy of the data directory of `member`. Such a node uses the id of `member`
    /// until it notices the mistake.
    pub fn may_be_copy_of(&self, node: NodeNumber, member: u64) -> bool {
        self.has_other_data[node] && self.present.iter().any(|(other, present)| other != node && present.id == member)
    }

    pub fn had_own_cluster_since(&self, node: NodeNumber, place: usize) -> bool {
        self.own_cluster_at[node] >= Some(place)
    }

    pub fn observe(&mut self, event: &Stamped) {
        match &event.event {
            Event::Started { node, member } => {
                self.has_other_data[*node] &= self.present[*node].id == *member;
                self.present[*node].id = *member;
            }
            Event::Tampered { node, damage: Damage::Replaced } => self.has_other_data[*node] = true,
            Event::OwnCluster { node } => {
                self.pasts[*node].push(Member::default());
                self.own_cluster_at[*node] = Some(self.now(*node));
            }
            Event::Killed { node, .. } | Event::Exited { node, .. } => {
                self.own_cluster_end[*node] = self.own_cluster_at[*node].map_or(0, |place| place + 1);
            }
            Event::Node { node, event } => {
                let member = &mut self.present[*node];
                if update(member, event) {
                    self.pasts[*node].push(member.clone());
                }
            }
            _ => {}
        }
    }
}

/// Applies the event to the member. Returns whether it is a kind of event that changes the member.
fn update(member: &mut Member, event: &NodeEvent) -> bool {
    match event {
        NodeEvent::Recovered { term, commit, applied, members, .. } => {
            // The commit index is at least the applied index, because a crash may keep a checkpoint but lose the WAL
            // record that says that its entries are committed.
            let committed = commit.0.max(applied.0);
            member.raft = RaftStatus { term: term.0, leader: None, committed, applied: applied.0 };
            set_members(member, &members.voters, &members.learners);
        }
        NodeEvent::RoleChanged { term, leader, .. } => {
            member.raft.term = term.0;
            member.raft.leader = leader.map(|leader| leader.0);
        }
        NodeEvent::Committed { index } | NodeEvent::LogRestarted { index, .. } => {
            member.raft.committed = member.raft.committed.max(index.0);
        }
        // A previewed entry counts as applied, because from then on the member must not answer from an earlier state.
        NodeEvent::Applied { index, .. } | NodeEvent::Previewed { index, .. } => {
            member.raft.applied = member.raft.applied.max(index.0)
        }
        NodeEvent::ConfChangeApplied { voters, learners, .. } => set_members(member, voters, learners),
        NodeEvent::SnapshotInstalled { index, members, .. } => {
            member.raft.applied = index.0;
            set_members(member, &members.voters, &members.learners);
        }
        _ => return false,
    }
    true
}

fn set_members(member: &mut Member, voters: &[MemberId], learners: &[MemberId]) {
    member.voters = sorted(voters);
    member.learners = sorted(learners);
}

fn sorted(ids: &[MemberId]) -> Arc<[u64]> {
    let mut ids: Vec<_> = ids.iter().map(|id| id.0).collect();
    ids.sort_unstable();
    ids.into()
}

#[cfg(test)]
mod tests {
    use detcd_history::Nanos;
    use detcd_history::node::{Digest, Index, Revision, Term};

    use super::*;

    #[test]
    fn what_a_checkpoint_includes_is_committed_after_a_restart() {
        for (commit, applied, expected) in [(9, 10, 10), (9, 4, 9)] {
            let recovered = NodeEvent::Recovered {
                term: Term(2),
                vote: None,
                commit: Index(commit),
                before: Index(0),
                last: Index(10),
                entries: Box::default(),
                applied: Index(applied),
                revision: Revision(1),
                digest: Digest(0),
                members: Box::default(),
            };
            let mut member = Member::default();
            update(&mut member, &recovered);
            assert_eq!(member.raft.committed, expected);
        }
    }

    #[test]
    fn a_cluster_of_its_own_ends_with_the_process() {
        let node = NodeNumber(1);
        let mut pasts = MemberPasts::default();
        for (event, has_it) in [(Event::OwnCluster { node }, true), (Event::Killed { node, power_loss: false }, false)]
        {
            pasts.observe(&Stamped { at: Nanos(0), sequence: 0, event });
            assert_eq!(pasts.had_own_cluster_since(node, pasts.now(node)), has_it);
            assert_eq!(pasts.since(node, pasts.now(node)).len(), usize::from(has_it));
        }
    }

    #[test]
    fn only_a_member_with_other_data_may_have_the_id_of_another() {
        let started = |node, member| Event::Started { node: NodeNumber(node), member };
        let tampered = Event::Tampered { node: NodeNumber(2), damage: Damage::Replaced };
        let mut pasts = MemberPasts::default();
        let steps = [
            (started(1, 10), false),
            (started(2, 20), false),
            (tampered, true),
            (started(2, 20), true),
            (started(2, 21), false),
        ];
        for (event, is_copy) in steps {
            pasts.observe(&Stamped { at: Nanos(0), sequence: 0, event });
            assert_eq!([10, 20, 99].map(|id| pasts.may_be_copy_of(NodeNumber(2), id)), [is_copy, false, false]);
        }
    }
}
