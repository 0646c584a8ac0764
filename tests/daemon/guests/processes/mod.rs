//! A fault with the field `process` hits one process of a program.
mod build;
mod debugging;
mod threads;

use std::collections::BTreeSet;

use super::{CHECK, Report, Scenario, fault, shell};

/// A shell script that waits for a child process, `sleep 3`, and prints the child's exit status. Without a fault, the
/// child exits at 5.5 s.
const PARENT: &str = "exec 2>/dev/null; sleep 3; echo status $?; sleep 999";

fn hit(script: &str, kind: &str, process: &str) -> Scenario {
    Scenario::new(&(shell("a", script) + CHECK + &fault(&format!("kind = '{kind}'\non = 'a'\nprocess = '{process}'"))))
}

/// Returns the lines of the program, each with its time in whole seconds.
fn timeline(report: &Report) -> Vec<(u64, &str)> {
    report.printed("a").into_iter().map(|(at, line)| (at as u64, line)).collect()
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_child_is_killed_stopped_or_paused_while_its_parent_goes_on() {
    for (kind, expected) in [("kill", (5, "status 137")), ("stop", (5, "status 143")), ("pause", (7, "status 0"))] {
        assert_eq!(timeline(hit(PARENT, kind, "^sleep 3").run().expect(0, &["1 took effect"])), [expected]);
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_child_that_ignores_a_stop_is_killed_at_its_end() {
    let report = hit("exec 2>/dev/null; trap '' TERM; sleep 99; echo status $?; sleep 999", "stop", "^sleep").run();
    assert_eq!(timeline(&report), [(7, "status 137")]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_process_stays_paused_until_its_last_pause_ends() {
    let pause = "kind = 'pause'\non = 'a'\nprocess = '^sleep 3'";
    let later = format!("[[faults]]\nname = 'later'\n{pause}\nat_ms = [6_000]\nduration_ms = 3_000");
    let report = Scenario::new(&(shell("a", PARENT) + CHECK + &fault(pause) + &later)).run();
    assert_eq!(timeline(report.expect(0, &[])), [(9, "status 0")]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_death_of_the_first_process_is_that_fault_on_the_program() {
    for kind in ["kill", "stop"] {
        let report = hit("echo up; sleep 999; echo never", kind, "^/bin/sh").run();
        assert_eq!(timeline(report.expect(0, &["1 took effect"])), [(2, "up"), (7, "up")]);
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_fault_that_matches_no_process_has_no_effect() {
    let report = hit(PARENT, "kill", "postgres").run();
    report.expect(2, &["1 injected without an effect", "a has no process that matches 'postgres'"]);
    assert_eq!(report.lines("a"), ["status 0"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_seed_picks_among_the_matching_processes_on_a_machine_that_has_some() {
    let script = "exec 2>/dev/null; for n in 1 2; do (sleep {number}0$n; echo $n) & done; wait";
    let kill = fault("kind = 'kill'\non = 'a'\nprocess = '^sleep 20'");
    let scenario = Scenario::new(&format!("{}count = 3\n{CHECK}{kill}", shell("a", script)));
    let victims = (1..=8).map(|seed| {
        let seed = seed.to_string();
        let report = scenario.sim(&["run", "in/scenario.toml", "--log", "programs=info", "--no-save", "--seed", &seed]);
        report.expect(0, &[]).lines("a-2").concat()
    });
    assert_eq!(Vec::from_iter(victims.collect::<BTreeSet<_>>()), ["1", "2"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_process_is_in_the_report_and_survives_shrinking() {
    let scenario = hit("sleep 999 || echo @detcd fail the child died; sleep 999", "kill", r"^sleep \d+");
    scenario.sim(&["shrink", "in/scenario.toml", "--time", "20s"]).expect(0, &[]);
    let story =
        [r"kill/1 on a (process = ^sleep \d+)", "a gets SIGKILL for its process", ": sleep 999", "the child died"];
    scenario.sim(&["run", "repro.toml"]).expect(1, &story);
}
