//! A search does not simulate what it already knows.
use std::fs;

use serde_json::Value;

use super::{
    super::{Scenario, program, shell},
    with_search,
};

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_run_ends_early_only_if_it_has_caught_up() {
    let simulated_s = |steps: &[&str], more: &str| {
        let program = program("a", &[steps, &["idle"]].concat());
        let scenario = Scenario::new(&format!("run_ms = 40_000\n{more}\n{program}[search]"));
        let report = scenario.sim(&["run", "in/scenario.toml", "--json", "--no-save", "--seed", "1"]);
        serde_json::from_str::<Value>(&report.text).unwrap()["simulated_ms"].as_u64().unwrap() / 1_000
    };
    // The program starts at 2.5 s, is down for one second, and the recovery phase has five.
    assert_eq!(simulated_s(&["etcd put one a", "etcd put two a"], ""), 9);
    // The run waits for the second write, and by then looks only every three seconds.
    assert_eq!(simulated_s(&["etcd put one a", "sleep 20000", "etcd put two a"], ""), 31);
    assert!(simulated_s(&["etcd put one a", "etcd put two a"], "ends_early = false") >= 45);
    assert!(simulated_s(&["etcd idle-if-any one", "etcd put one a", "etcd put two a"], "") >= 45);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn an_early_recovery_phase_takes_no_time_from_a_slow_program() {
    let slow = program("a", &["etcd put one a", "sleep 20000", "etcd watch one again", "idle"]);
    Scenario::new(&format!("run_ms = 50_000\n{slow}[search]")).run().expect(0, &["kill"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_store_without_a_history_gets_the_time_to_check_itself() {
    let checks_late =
        "echo up; echo x >>log; sync log; sleep 20; [ $(wc -l <log) = 1 ] || echo @detcd fail twice; sleep 999";
    let fault = "[[faults]]\nkind = 'kill'\non = 'a'\nat_ms = [4_000]\nduration_ms = 500\n";
    let fields = format!("run_ms = 40_000\nends_early = true\ncluster.nodes = 0\n{}{fault}", shell("a", checks_late));
    Scenario::new(&(fields + super::super::CHECK)).run().expect(1, &["a says: twice"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_runs_without_faults_are_made_again_only_after_a_change() {
    let program =
        shell("a", "cat greeting; exec ./specimen 'etcd put k a' idle") + "files = ['specimen', 'greeting']\n";
    let scenario = Scenario::new(&format!("{program}[search]"));
    let surveyed_at = |greeting: &str| {
        scenario.write("greeting", greeting);
        let report = scenario.sim(&["run", "in/scenario.toml", "--seed", "0", "--no-save", "--log", "programs=info"]);
        report.expect(0, &[greeting]);
        let entry = fs::read_dir(scenario.dir.path().join("cache/surveys")).unwrap().next().unwrap().unwrap();
        entry.metadata().unwrap().modified().unwrap()
    };
    let first = surveyed_at("hello\n");
    assert_eq!(surveyed_at("hello\n"), first);
    assert!(surveyed_at("howdy\n") > first);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_dry_run_estimates_the_time_of_the_list() {
    let list = with_search(&["etcd put k a"], "").sim(&["run", "in/scenario.toml", "--dry-run"]);
    list.expect(0, &["A sweep of the seeds 1..", " min with one job."]);
}
