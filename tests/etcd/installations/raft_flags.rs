//! Tests `--pre-vote=false`, and the flags that could change the effect of a log entry: `--max-learners` and
//! `--election-timeout`.
use detcd_tests::support::{
    Address, Addresses, Cluster, Kind, ReferenceEtcd,
    binaries::detcd,
    clients::{
        auth::call,
        calls::runtime,
        conf_changes::{add, joining_variables, list, promote, until_done},
    },
    net::http::Site,
    wait,
};
use serde_json::json;
use std::path::Path;

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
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

/// A member replays its log at each start. It must accept and refuse the same learners as before, even if
/// `--max-learners` has changed.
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

/// A mixed cluster needs its own test, because etcd, unlike detcd, does not record the limit on learners in its log
/// entries.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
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

/// Adds a learner for each address. Only when all have been added does it start and promote them.
fn grow(cluster: &mut Cluster, binary: &Path, addresses: &[Address], learners_max: &str) {
    let first = [cluster.members[0].site()];
    for address in addresses {
        runtime().block_on(add(&first, &address.peer_url(), true)).expect("the learner is added");
    }
    for address in addresses {
        let mut members = runtime().block_on(until_done(&first, list)).expect("a list");
        for (number, member) in members.iter_mut().enumerate().filter(|(_, member)| member.name.is_empty()) {
            member.name = format!("unstarted-{number}");
        }
        let own = members.iter().find(|member| member.peer_ur_ls == [address.peer_url()]).expect("it was added");
        let member = cluster.add(address, &joining_variables(address, &members));
        member.set_binary(binary);
        member.set("max-learners", learners_max);
        member.launch();
        runtime().block_on(promote(&first, own.id)).expect("the learner is promoted");
        member.wait_ready();
    }
}

/// Creates a cluster of one etcd 3.6 member with this `--max-learners`.
fn etcd_alone(addresses: &Addresses, learners_max: &str) -> Cluster {
    let first = Addresses { members: addresses.members[..1].to_vec() };
    let mut cluster = Cluster::prepare(&ReferenceEtcd::find().etcd(), &first);
    cluster.member(0).set("max-learners", learners_max);
    cluster.member(0).set("strict-reconfig-check", "false");
    cluster.start_all();
    cluster
}

fn move_to_detcd(cluster: &mut Cluster, learners_max: &str) {
    cluster.catch_up();
    for member in &mut cluster.members {
        member.stop();
        member.set_binary(&detcd());
        member.set("max-learners", learners_max);
    }
    cluster.start_all();
}

#[track_caller]
fn assert_all_know_all(cluster: &Cluster) {
    let mut expected: Vec<_> = cluster.members.iter().map(|member| (member.address.peer_url(), false)).collect();
    expected.sort();
    for member in &cluster.members {
        let listed = runtime().block_on(until_done(&[member.site()], list)).expect("a list");
        let mut listed: Vec<_> = listed.into_iter().map(|it| (it.peer_ur_ls.concat(), it.is_learner)).collect();
        listed.sort();
        assert_eq!(listed, expected, "the members that {} knows", member.address.name);
    }
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_member_that_joins_after_a_move_knows_the_learners_that_etcd_has_accepted() {
    let addresses = Addresses::reserve(4);
    let mut cluster = etcd_alone(&addresses, "2");
    grow(&mut cluster, &ReferenceEtcd::find().etcd(), &addresses.members[1..3], "2");
    move_to_detcd(&mut cluster, "1");
    grow(&mut cluster, &detcd(), &addresses.members[3..], "1");
    assert_all_know_all(&cluster);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_member_that_joins_after_a_move_does_not_know_a_learner_that_etcd_has_refused() {
    let addresses = Addresses::reserve(3);
    let mut cluster = etcd_alone(&addresses, "1");
    let site = cluster.members[0].site();
    let ports = [1, 2].map(|index| addresses.members[index].peer.port());
    assert_eq!(ports.map(|port| add_learner(&site, port).is_ok()), [true, false]);
    move_to_detcd(&mut cluster, "2");
    grow(&mut cluster, &detcd(), &addresses.members[1..], "2");
    assert_all_know_all(&cluster);
}

/// The shortest TTL is one and a half election timeouts.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn another_election_timeout_changes_no_ttl_that_was_granted() {
    let addresses = Addresses::reserve(2);
    let mut cluster = etcd_alone(&addresses, "1");
    move_to_detcd(&mut cluster, "1");
    let member = cluster.member(0);
    let site = member.site();
    member.stop();
    member.set("election-timeout", "40000");
    member.restart();
    let granted = call(&site, "", "lease/grant", json!({ "ID": 7, "TTL": 1 })).expect("a lease");
    assert_eq!(granted["TTL"], "60");
    member.kill9();
    member.set("election-timeout", "1000");
    member.restart();
    let lease = call(&site, "", "lease/timetolive", json!({ "ID": 7 })).expect("an answer");
    assert_eq!(lease["grantedTTL"], "60");
    // etcd must be able to read the log entry of the grant, too.
    member.kill9();
    member.set_binary(&ReferenceEtcd::find().etcd());
    member.restart();
}
