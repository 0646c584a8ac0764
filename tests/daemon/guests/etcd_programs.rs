//! Runs etcd's own released programs as guests in the simulation.
use std::path::Path;

use detcd_tests::support::{
    binaries::{Ctl, ReferenceEtcd},
    certificates::Certificates,
};

use super::{Scenario, shell};

const MEMBER_FAULTS: &str = "[[faults]]\nkind = 'power_loss'\non = 'leader'\nevery_ms = 9_000\nduration_ms = 2_000\n";

/// Returns the scenario entry of a program that runs `etcdctl` with these arguments. `more` has further fields of the
/// entry.
fn etcdctl(name: &str, args: &str, more: &str) -> String {
    let program = ReferenceEtcd::find().etcdctl(Ctl::V36).display().to_string();
    let endpoints = (!args.contains("--endpoints")).then_some("--endpoints={endpoints}");
    let command: Vec<_> = [&*program].into_iter().chain(endpoints).chain(args.split(' ')).collect();
    format!("[[programs]]\nname = '{name}'\ncommand = {command:?}\n{more}\n")
}

fn once(name: &str, args: &str, at_ms: u64) -> String {
    etcdctl(name, args, &format!("start_ms = {at_ms}\non_exit = 'done'"))
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "needs etcd, and ptrace on x86-64")]
fn a_candidate_that_is_paused_past_its_lease_is_replaced() {
    let programs = etcdctl("a", "elect e A", "on_exit = 'stay'\nexit_codes = [1]")
        + &etcdctl("b", "elect e B", "count = 2\nstart_ms = 5_000");
    let check = "[[checks]]\nkind = 'exclusive'\nname = 'e'\nenter = '^[AB]$'\n";
    let scenario = |pause_ms| {
        let pause = format!("[[faults]]\nkind = 'pause'\non = 'a'\nat_ms = [6_000]\nduration_ms = {pause_ms}\n");
        Scenario::new(&format!("run_ms = 80_000\n{programs}{check}{pause}"))
    };
    scenario(30_000).run().expect(0, &[]);
    let story = ["enters while a is inside", "pause/1 on a begins", "which has expired", "a second run was the same"];
    scenario(70_000).run().expect(1, &story);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "needs etcd, and ptrace on x86-64")]
fn locks_and_elections_repeat_while_members_fail() {
    let may_end = "count = 2\non_exit = 'restart'\nexit_codes = [0, 1]";
    let programs = etcdctl("holder", "lock l --ttl=5", may_end) + &etcdctl("candidate", "elect e {name}", may_end);
    let checks = "[[checks]]\nkind = 'exclusive'\nname = 'l'\nenter = '^l/'\n[[checks]]\nkind = 'exclusive'\nname = 'e'\nenter = '^e/'\n";
    let kills = "[[faults]]\nkind = 'kill'\non = 'holder'\nfrom_ms = 3_000\nevery_ms = 8_000\nduration_ms = 500\n";
    let scenario = Scenario::new(&format!("run_ms = 20_000\n{programs}{checks}{kills}{MEMBER_FAULTS}"));
    scenario.run().expect(0, &["exclusive: holds", "answered by members"]);
    scenario.expect_repeats();
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "needs etcd, and ptrace on x86-64")]
fn a_watch_whose_member_falls_silent_hangs_unless_the_client_pings() {
    let run = |flags: &str| {
        // The watcher starts while only n1 is reachable, and n1 later hangs permanently.
        let watcher = etcdctl("watcher", &format!("watch k {flags}"), "");
        let writer = once("writer", "--endpoints=n2:2379 put k news", 15_000);
        let cut = |node| {
            format!(
                "[[faults]]\nname = '{node}'\nkind = 'partition'\non = '{node}'\nlinks = 'clients'\nat_ms = [0]\nduration_ms = 5_000\n"
            )
        };
        let pause = "[[faults]]\nkind = 'pause'\non = 'n1'\nat_ms = [10_000]\nduration_ms = 200_000\n";
        let check = "[[checks]]\nkind = 'printed'\nline = '^news$'\n";
        let report =
            Scenario::new(&format!("run_ms = 210_000\n{watcher}{writer}{check}{}{}{pause}", cut("n2"), cut("n3")))
                .run();
        report.expect(0, &[]).printed("watcher").last().unwrap().0
    };
    assert!(run("--keepalive-time=1h") > 210.0);
    assert!(run("--keepalive-time=10s --keepalive-timeout=2s") < 30.0);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "needs etcd, and ptrace on x86-64")]
fn users_log_in() {
    let programs = [
        once("add", "user add root:secret", 2_500),
        once("enable", "auth enable", 3_500),
        etcdctl("stranger", "put k v", "start_ms = 5_000\non_exit = 'done'\nexit_codes = [1]"),
        once("root", "--user=root:secret put k v", 5_000),
    ];
    let report = Scenario::new(&programs.concat()).run();
    assert_eq!(report.expect(0, &["user name is empty"]).lines("root"), ["OK"]);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "needs etcd, and ptrace on x86-64")]
fn guests_speak_tls_with_each_other() {
    let certificates = Certificates::make();
    let member = &certificates.member;
    let flags = format!(
        "'--listen-client-urls=https://0.0.0.0:2379', '--advertise-client-urls=https://store:2379', '--cert-file={}', '--key-file={}'",
        member.cert.display(),
        member.key.display()
    );
    let store = format!(
        "[[programs]]\nname = 'store'\nstart_ms = 0\ncommand = ['{}', {flags}]\n",
        ReferenceEtcd::find().etcd().display()
    );
    let put = "--endpoints=https://store:2379 put k v";
    // The member's certificate is not valid for this host name.
    let careful = etcdctl(
        "careful",
        &format!("{put} --cacert={}", certificates.ca.display()),
        "on_exit = 'done'\nexit_codes = [1]",
    );
    let careless = once("careless", &format!("{put} --insecure-skip-tls-verify"), 3_000);
    let scenario = Scenario::new(&format!("{store}{careful}{careless}"));
    assert_eq!(scenario.run().expect(0, &["not store"]).lines("careless"), ["OK"]);
    assert_eq!(scenario.hash(1), scenario.hash(1));
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "needs etcd, and ptrace on x86-64")]
fn a_run_of_real_etcd_repeats_and_shows_its_bug_in_transactions() {
    let etcd = ReferenceEtcd::find().etcd();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/etcd-18667.toml");
    let scenario = Scenario::new("");
    let real = |file: &str| scenario.sim(&["real", file, "--guests", "--binary", etcd.to_str().unwrap()]);
    real(file.to_str().unwrap()).expect(1, &["revisions", "a second run was the same"]);
    let faults =
        ["power_loss", "partition", "stop", "pause", "io_error"].into_iter().zip([3, 5, 7, 9, 11]).map(|(kind, at)| {
            format!("[[faults]]\nkind = '{kind}'\non = 'follower'\nat_ms = [{at}000]\nduration_ms = 900\n")
        });
    let calm = "workload = { ops_per_second = 10, mix.txn = 0, watchers = 0 }\n";
    let scenario = Scenario::new(&format!("run_ms = 12_000\n{calm}{}", faults.collect::<String>()));
    scenario.sim(&["real", "in/scenario.toml", "--guests", "--binary", etcd.to_str().unwrap()]).expect(0, &[]);
}

#[test]
#[cfg_attr(any(quick, no_guests), ignore = "needs etcd, and ptrace on x86-64")]
fn a_shell_loop_calls_etcdctl_while_members_and_its_own_processes_fail() {
    let script = "for n in $(seq 12); do until $CTL put k/$n v; do echo again; done; sleep 1; done; \
                  until keys=$($CTL get --prefix --keys-only k/); do :; done; echo $keys | wc -w";
    let etcdctl = ReferenceEtcd::find().etcdctl(Ctl::V36);
    let fields = format!("on_exit = 'done'\nenv = {{ CTL = {etcdctl:?}, ETCDCTL_ENDPOINTS = '{{endpoints}}' }}\n");
    // The partition blocks an `etcdctl put`, so that there is a running process for the kill fault to hit.
    let faults = "[[faults]]\nkind = 'partition'\non = 'loop'\nat_ms = [5_000]\nduration_ms = 3_000\n\
                  [[faults]]\nkind = 'kill'\non = 'loop'\nprocess = 'etcdctl\\S* put'\nat_ms = [7_000]\nduration_ms = 1\n";
    let scenario = Scenario::new(&format!("run_ms = 45_000\n{}{fields}{faults}{MEMBER_FAULTS}", shell("loop", script)));
    let report = scenario.run();
    let lines = report.expect(0, &["kill: 1 planned, 1 injected, 1 took effect"]).lines("loop");
    assert!(lines.contains(&"again") && lines.last() == Some(&"12"), "{lines:?}");
    scenario.expect_repeats();
}
