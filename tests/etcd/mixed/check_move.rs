//! Tests `detcd check-move` while etcd is running.
use super::etcd;
use detcd_tests::support::{
    Addresses, Cluster, ReferenceEtcd,
    binaries::detcd,
    clients::calls::{member_id, put_keys, runtime},
    cluster::Member,
    process, wait,
};
use std::process::Command;

/// Runs `detcd check-move` with the member's flags, and returns its exit code and output.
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
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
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
    let open = ["warning  any program that reaches http://0.0.0.0:2380 can read and change all data"];
    assert_says(check(&cluster.members[0], &["--listen-peer-urls=http://0.0.0.0:2380"]), 0, &open);
    assert_says(check(&cluster.members[0], &["--initial-cluster=", "--discovery=x"]), 0, &fine);
    assert_says(check(&cluster.members[0], &["--feature-gates=AllAlpha=true"]), 1, &["is not implemented"]);
    assert_says(check(&cluster.members[0], &["--force-new-cluster"]), 1, &["PROBLEM  --force-new-cluster"]);
    for dir in [&cluster.members[2].data_dir, &cluster.members[0].data_dir.join("nothing")] {
        let flag = format!("--data-dir={}", dir.display());
        assert_says(check(&cluster.members[0], &[&flag]), 1, &["does not have the data of m0"]);
    }
    let mut command = Command::new(detcd());
    let id = runtime().block_on(member_id(&cluster.members[1]));
    command.args(["ctl", "--endpoints", &cluster.endpoints(), "member", "repair", &format!("{id:x}")]);
    let refused = process::run(command, "", wait::BOUND);
    assert_says((refused.code, refused.stderr), 1, &["only a member of detcd can give it the data"]);
    cluster.member(2).kill9();
    assert_says(check(&cluster.members[0], &[]), 1, &["PROBLEM  m2 does not answer", "which is no quorum"]);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcd_35_must_be_upgraded_first() {
    let Some(reference) = etcd().map(|_| ReferenceEtcd::find()) else { return };
    let mut cluster = Cluster::prepare(&reference.etcd_35(), &Addresses::reserve(1));
    cluster.start_all();
    assert_says(check(&cluster.members[0], &[]), 1, &["runs etcd 3.5.1; upgrade it to 3.6 first"]);
    cluster.member(0).kill9();
    assert_says(check(&cluster.members[0], &[]), 1, &["no member answers"]);
}
