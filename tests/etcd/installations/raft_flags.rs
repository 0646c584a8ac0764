//! Tests `--pre-vote=false` and `--max-learners`.
use detcd_tests::support::{
    Addresses, Cluster, Kind, ReferenceEtcd, binaries::detcd, clients::auth::call, net::http::Site, wait,
};
use serde_json::json;

#[test]
#[cfg_attr(no_etcd, ignore = "needs etcd: run tests/reference-etcd/build.sh")]
fn without_pre_votes_a_member_that_is_left_alone_raises_its_term() {
    let reference = ReferenceEtcd::find();
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(2));
    cluster.member(1).set_binary(&reference.server(Kind::Etcd36));
    cluster.members.iter_mut().for_each(|member| member.set("pre-vote", "false"));
    cluster.start_all();
    let site = cluster.members[0].site();
    let term = || {
        let status = call(&site, "", "maintenance/status", json!({})).expect("a status");
        status["raftTerm"].as_str().and_then(|term| term.parse::<u64>().ok()).expect("a term")
    };
    cluster.member(1).kill9();
    let before = term();
    wait::until("it has begun two elections", || term() >= before + 2);
}

fn add_learner(site: &Site, port: u16) -> Result<(), String> {
    let learner = json!({ "peerURLs": [format!("http://127.0.0.1:{port}")], "isLearner": true });
    call(site, "", "cluster/member/add", learner).map(drop)
}

fn count_members(site: &Site) -> Option<usize> {
    let list = call(site, "", "cluster/member/list", json!({ "linearizable": true })).expect("a list");
    list["members"].as_array().map(Vec::len)
}

/// This matters because a member replays its log at each start.
#[test]
fn another_limit_on_learners_changes_no_earlier_decision() {
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(1));
    let member = cluster.member(0);
    let site = member.site();
    member.set("max-learners", "2");
    member.restart();
    let added =
        [1, 2, 3].map(|port| add_learner(&site, port).map_err(|error| error.contains("too many learner members")));
    assert_eq!(added, [Ok(()), Ok(()), Err(true)]);
    member.kill9();
    member.set("max-learners", "3");
    member.restart();
    assert_eq!(count_members(&site), Some(3));
    assert_eq!(add_learner(&site, 3), Ok(()));
    member.kill9();
    member.set("max-learners", "2");
    member.launch();
    assert_eq!(member.wait_ended(wait::BOUND).and_then(|status| status.code()), Some(1));
    assert!(member.log_text().contains("it has 3, so give this member the --max-learners of the others"));
}

/// etcd does not record the limit on learners in its log entries.
#[test]
#[cfg_attr(no_etcd, ignore = "needs etcd: run tests/reference-etcd/build.sh")]
fn another_limit_does_not_add_a_learner_that_etcd_has_refused() {
    let reference = ReferenceEtcd::find();
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(2));
    cluster.member(1).set_binary(&reference.server(Kind::Etcd36));
    cluster.members.iter_mut().for_each(|member| member.set("strict-reconfig-check", "false"));
    cluster.start_all();
    let [ours, theirs] = [0, 1].map(|index| cluster.members[index].site());
    assert_eq!([1, 2].map(|port| add_learner(&theirs, port).is_ok()), [true, false]);
    let member = cluster.member(0);
    member.kill9();
    member.set("max-learners", "2");
    member.restart();
    assert_eq!(count_members(&ours), Some(3));
}
