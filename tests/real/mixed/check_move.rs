//! `detcd check-move` beside a running etcd.
use super::{super::put_keys, etcd};
use detcd_tests::harness::{Addresses, Cluster, ReferenceEtcd, binaries::detcd, cluster::Member, process, wait};
use std::process::Command;

/// The exit code and the output.
fn check(member: &Member, more: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(detcd());
    command.arg("check-move").args(member.args()).args(more);
    let output = process::run(command, "", wait::BOUND);
    (output.code, output.stdout + &output.stderr)
}

#[track_caller]
fn assert_says((code, text): (Option<i32>, String), expected_code: i32, parts: &[&str]) {
    assert!(code == Some(expected_code) && parts.iter().all(|part| text.contains(part)), "{code:?}\n{text}");
}

#[test]
fn a_move_is_safe_only_with_valid_flags_and_a_quorum_of_the_others() {
    let Some(etcd) = etcd() else { return };
    let mut cluster = Cluster::prepare(&etcd, &Addresses::reserve(3));
    cluster.member(1).set_binary(&detcd());
    cluster.start_all();
    put_keys(cluster.members[0].address.client, 3);
    wait::until("the cluster has a version", || check(&cluster.members[0], &[]).0 == Some(0));
    let fine = ["m0 runs etcd 3.", "m1 runs detcd", "2 of 3 voters", "the data is the same at revision 4"];
    assert_says(check(&cluster.members[0], &[]), 0, &fine);
    assert_says(check(&cluster.members[0], &["--backend-batch-limit=5"]), 0, &["warning  --backend-batch-limit"]);
    assert_says(check(&cluster.members[0], &["--pre-vote=false"]), 1, &["--pre-vote=false is not implemented"]);
    assert_says(check(&cluster.members[0], &["--force-new-cluster"]), 1, &["PROBLEM  --force-new-cluster"]);
    cluster.member(2).kill9();
    assert_says(check(&cluster.members[0], &[]), 1, &["PROBLEM  m2 does not answer", "which is no quorum"]);
}

#[test]
fn etcd_35_must_be_upgraded_first() {
    let Some(reference) = etcd().and(ReferenceEtcd::find()) else { return };
    let mut cluster = Cluster::prepare(&reference.etcd_35(), &Addresses::reserve(1));
    cluster.start_all();
    assert_says(check(&cluster.members[0], &[]), 1, &["runs etcd 3.5.1; upgrade it to 3.6 first"]);
    cluster.member(0).kill9();
    assert_says(check(&cluster.members[0], &[]), 1, &["no member answers"]);
}
