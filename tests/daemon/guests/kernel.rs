//! A guest program gets the same answers to system calls as on Linux, and nothing that differs from run to run.
use std::process::Command;

use super::{SPECIMEN, Scenario};

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn calls_are_answered_as_by_linux() {
    let dir = tempfile::tempdir().unwrap();
    let real = Command::new(SPECIMEN).arg("kernel").current_dir(&dir).output().unwrap();
    assert!(real.status.success(), "{real:?}");
    let real = String::from_utf8(real.stdout).unwrap();
    assert!(real.lines().count() > 60, "{real}");
    let scenario = Scenario::of_steps(&["kernel"], "on_exit = 'done'");
    for seed in ["1", "2", "3"] {
        let report = scenario.sim(&["run", "in/scenario.toml", "--log", "programs=info", "--no-save", "--seed", seed]);
        assert_eq!(report.expect(0, &[]).lines("a"), real.lines().collect::<Vec<_>>());
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_seed_decides_times_random_numbers_ids_addresses_and_the_order_of_threads() {
    let scenario = Scenario::of_steps(&["chance"], "on_exit = 'done'");
    let lines = |seed: &str| {
        let report = scenario.sim(&["run", "in/scenario.toml", "--log", "programs=info", "--no-save", "--seed", seed]);
        report.expect(0, &[]).lines("a").into_iter().map(str::to_owned).collect::<Vec<_>>()
    };
    let [first, again, other] = ["1", "1", "2"].map(lines);
    assert_eq!(first, again);
    for name in ["getrandom", "urandom", "at_random", "pid", "threads", "rdtsc"] {
        let of = |lines: &[String]| lines.iter().find(|line| line.starts_with(name)).unwrap().clone();
        assert_ne!(of(&first), of(&other));
    }
    assert!(first.contains(&"place: /machine on a".to_owned()), "{first:?}");
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_guest_holds_no_real_socket() {
    let scenario = Scenario::of_steps(&["listen", "print listening", "spin"], "");
    let running = super::limits::Running::start(&scenario);
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", running.guest)).unwrap();
    let links: Vec<_> =
        descriptors.map(|entry| entry.unwrap().path().read_link().unwrap().display().to_string()).collect();
    assert!(links.len() > 3 && !links.iter().any(|link| link.starts_with("socket:")), "{links:?}");
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_script_may_replace_itself_by_another_program() {
    let fields = "[[programs]]\nname = 'a'\non_exit = 'done'\nfiles = ['specimen']\n\
                  command = ['/bin/sh', '-c', 'echo $DETCD_NAME {number} {address} {endpoints}; exec ./specimen \"sleep 2000\" clock']";
    let report = Scenario::new(fields).run();
    let lines = report.expect(0, &[]).lines("a");
    assert_eq!(lines[0], "a 1 10.0.1.0 http://10.0.0.1:2379,http://10.0.0.2:2379,http://10.0.0.3:2379");
    assert_eq!(lines[1], "wall 1790000004");
}
