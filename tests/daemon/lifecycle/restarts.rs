//! Members are restarted one after another, and clients that use etcd's own library notice nothing: no call fails.
//!
//! `DETCD_ROUNDS` sets how often each member is restarted, once by default.
use detcd_tests::support::{
    Addresses, Cluster, ReferenceEtcd,
    binaries::{detcd, etcd_is_under_test},
    clients::{auth, load::rounds},
    process::{self, Output},
};
use std::{process::Command, thread, time::Duration};

const MEMBERS: usize = 3;
/// The time between two restarts. A member that was away needs a moment to catch up.
const PAUSE: Duration = Duration::from_secs(2);

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn no_call_fails_while_members_are_restarted() {
    restart_under_load(100, None);
}

/// A member forgets its simple auth tokens when it restarts, so the clients have to log in again.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn no_call_of_a_user_fails_while_members_are_restarted() {
    restart_under_load(10, Some("root:secret"));
}

fn restart_under_load(clients: usize, user: Option<&str>) {
    let reference = ReferenceEtcd::find();
    let rounds = rounds("DETCD_ROUNDS", 1);
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(MEMBERS));
    cluster.members.iter_mut().for_each(|member| member.set("bcrypt-cost", "4"));
    cluster.start_all();
    if user.is_some() {
        auth::enable(&cluster.members[0].site());
    }
    let endpoints = cluster.endpoints();
    // The load must last through all restarts. Allow one second for each restart, which is plenty.
    let seconds = (rounds * MEMBERS + 1) as u64 * (PAUSE.as_secs() + 1);
    let mut command = Command::new(reference.load());
    command.args([&endpoints, &clients.to_string(), &seconds.to_string()]).args(user);
    let load = thread::spawn(move || process::run(command, "", Duration::from_secs(seconds + 60)));
    for number in (0..MEMBERS).cycle().take(rounds * MEMBERS) {
        thread::sleep(PAUSE);
        cluster.member(number).stop();
        cluster.member(number).restart();
    }
    let Output { code, stdout, stderr, .. } = load.join().expect("no panic");
    println!("{stdout}");
    assert_eq!(code, Some(0), "{stderr}");
    assert!(!stdout.contains("FAILED") || etcd_is_under_test(), "{stdout}");
}
