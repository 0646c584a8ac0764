//! A guest program gets the same answers to system calls as on Linux, and nothing that differs from run to run.
use std::{collections::BTreeSet, fs, process::Command};

use regex::Regex;

use super::{SPECIMEN, Scenario};

const TABLE: &str = include_str!("../../../sim/guest/src/linux/calls/table.rs");
const DONE: &str = "on_exit = 'done'";

/// Runs the scenario, and returns what its program has printed.
fn lines(scenario: &Scenario, seed: u64) -> Vec<String> {
    let seed = seed.to_string();
    let report = scenario.sim(&["run", "in/scenario.toml", "--log", "programs=info", "--no-save", "--seed", &seed]);
    report.expect(0, &[]).lines("a").into_iter().map(str::to_owned).collect()
}

/// Compares the output of `specimen/calls` on real Linux with its output as a guest. Returns a message for each test
/// case that differs, showing the first differing line.
fn differences(linux: &str, guest: &str) -> Vec<String> {
    let mut guest_cases = guest.split("\ncase ");
    let compare = |case: &str| {
        let guest_lines = guest_cases.next().unwrap_or_default().lines().chain(["(the end)"]);
        let (linux, guest) =
            case.lines().chain(["(the end)"]).zip(guest_lines).find(|(linux, guest)| linux != guest)?;
        Some(format!("{}\n  Linux: {linux}\n  guest: {guest}", case.lines().next()?))
    };
    linux.split("\ncase ").filter_map(compare).collect()
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn calls_are_answered_as_by_linux() {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new(SPECIMEN).arg("kernel").current_dir(&dir).output().unwrap();
    let linux = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(linux.lines().count() > 1_000 && !linux.contains("the case has failed"), "{linux}");
    for (seed, user) in [(1, "guest"), (2, "guest"), (3, "root")] {
        let scenario = Scenario::of_steps(&["kernel"], &format!("{DONE}\nuser = '{user}'"));
        let differences = differences(&linux, &lines(&scenario, seed).join("\n"));
        assert!(differences.is_empty(), "with seed {seed}, as {user}:\n{}", differences.join("\n"));
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn each_simulated_call_has_a_case() {
    let (_, table) = TABLE.split_once("\ntable! {").unwrap();
    let words = table.split([' ', '\n', ';', '}']);
    let simulated: BTreeSet<_> = words.filter(|word| !word.is_empty() && !word.ends_with(':')).collect();
    assert!(simulated.len() > 200, "{simulated:?}");
    let scenario = Scenario::of_steps(&["kernel", "machine sync"], DONE);
    scenario.sim(&["run", "in/scenario.toml", "--no-save", "--trace", "trace.txt"]).expect(0, &[]);
    let trace = fs::read_to_string(scenario.dir.path().join("trace.txt")).unwrap();
    let call = Regex::new(r"s a \[\d+\] (\w+)\(").unwrap();
    let made = call.captures_iter(&trace).map(|found| found.get(1).unwrap().as_str()).collect();
    let missing = &simulated - &made;
    assert!(missing.is_empty(), "no case in specimen/calls makes the calls {missing:?}");
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn each_path_to_proc_leads_to_the_simulated_machine() {
    let lines = lines(&Scenario::of_steps(&["machine uptime"], DONE), 1);
    let seconds: Vec<f64> = lines.iter().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect();
    assert!(seconds.len() == 9 && seconds.iter().all(|uptime| (uptime - seconds[0]).abs() < 0.1), "{lines:?}");
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn libc_and_the_name_server_know_the_machine() {
    let expected =
        ["a Some(10.0.1.0) 0 Some([10, 0, 1, 0])", "A Some(10.0.1.0) 0 Some([10, 0, 1, 0])", "missing None 3 None"];
    assert_eq!(lines(&Scenario::of_steps(&["machine names"], DONE), 1), expected);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_machine_has_loopback_and_one_other_interface() {
    assert_eq!(lines(&Scenario::of_steps(&["machine interfaces"], DONE), 1), ["1 lo 127.0.0.1", "2 eth0 10.0.1.0"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_seed_decides_the_order_of_a_directory() {
    let scenario = Scenario::of_steps(&["machine order"], DONE);
    let [first, again, other] = [1, 1, 2].map(|seed| lines(&scenario, seed));
    assert!(first[0].len() == 12 && first[0] == first[1], "{first:?}");
    assert_eq!(first, again);
    assert_ne!(first, other);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn root_loses_its_rights_when_it_becomes_another_user() {
    let scenario = Scenario::of_steps(&["machine permissions"], &format!("{DONE}\nuser = 'root'"));
    assert_eq!(lines(&scenario, 1), ["status 0"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn only_some_seeds_hold_a_thread_back() {
    let scenario = Scenario::of_steps(&["machine delay"], DONE);
    let is_held = |seed| lines(&scenario, seed)[0].parse::<u32>().unwrap() >= 5;
    let first = is_held(1);
    assert!((2..50).any(|seed| is_held(seed) != first), "a thread is held back: {first}, with each seed");
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_seed_decides_times_random_numbers_ids_addresses_and_the_order_of_threads() {
    let scenario = Scenario::of_steps(&["chance"], DONE);
    let [first, again, other] = [1, 1, 2].map(|seed| lines(&scenario, seed));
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
    let scenario = Scenario::of_steps(&["listen", "print listening", "busy"], "");
    let running = super::limits::Running::start(&scenario);
    let descriptors = fs::read_dir(format!("/proc/{}/fd", running.guest)).unwrap();
    let links: Vec<_> =
        descriptors.map(|entry| entry.unwrap().path().read_link().unwrap().display().to_string()).collect();
    assert!(!super::limits::has_ended(running.guest));
    assert!(!links.iter().any(|link| link.starts_with("socket:")), "{links:?}");
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_script_may_replace_itself_by_another_program() {
    let fields = "[[programs]]\nname = 'a'\non_exit = 'done'\nfiles = ['specimen']\n\
                  command = ['/bin/sh', '-c', 'echo $DETCD_NAME {number} {address} {endpoints}; \
                  exec ./specimen \"sleep 2000\" clock']";
    let report = Scenario::new(fields).run();
    let lines = report.expect(0, &[]).lines("a");
    assert_eq!(lines[0], "a 1 10.0.1.0 http://10.0.0.1:2379,http://10.0.0.2:2379,http://10.0.0.3:2379");
    assert_eq!(lines[1], "wall 1790000004");
}
