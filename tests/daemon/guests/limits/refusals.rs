//! If a program needs a feature that the simulator lacks, that is never reported as a bug in the program.
use super::super::{Scenario, fault, program, shell};

const REFUSED: &str = "the simulator refused mq_getsetattr(";

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_program_that_fails_after_a_refusal_leaves_the_run_undecided() {
    for (step, fields, failure) in [
        ("exit 3", "", "a ends with exit code 3"),
        ("panic", "", "a panics"),
        ("clock", "on_exit = 'done'", "a has not ended"),
        ("clock", "[[checks]]\nkind = 'printed'\nline = 'ready'", "a line that matches 'ready'"),
        ("clock", "[[checks]]\nkind = 'never'\nline = 'wall'", "a says: wall"),
        ("print @detcd fail no queue", "", "a says: no queue"),
    ] {
        let report = Scenario::of_steps(&["unknown-call", step, "sleep 99000"], fields).run();
        report.expect(2, &[REFUSED, "= -1 ENOSYS", failure]);
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn the_refusals_of_all_guests_are_listed_once_and_the_latest_first() {
    let server = program("server", &["unknown-call", "read /proc/buddyinfo", "unknown-call", "sleep 99000"]);
    let scenario = Scenario::new(&(server + &program("client", &["sleep 1000", "exit 1"])));
    let report = scenario.run();
    let calls: Vec<_> = report.expect(2, &[]).text.lines().filter(|line| line.contains("s server [")).collect();
    assert!(
        calls.len() == 2 && calls[0].contains("mq_getsetattr") && calls[1].contains("/proc/buddyinfo"),
        "{calls:?}"
    );
    scenario.sim(&["sweep", "in/scenario.toml", "--seeds", "1..2"]).expect(2, &[REFUSED, "(2 runs)", "client ends"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_refusal_neither_spoils_a_good_run_nor_excuses_a_broken_invariant() {
    Scenario::of_steps(&["unknown-call"], "on_exit = 'done'").run().expect(0, &[]);
    Scenario::of_steps(&["read /etc/missing", "exit 1"], "").run().expect(1, &[]);
    for mark in ["enter job", "apply orders 1", "write report -{number}"] {
        let steps = ["unknown-call", "sleep {number}00", &format!("print @detcd {mark}"), "sleep 99000"];
        Scenario::of_steps(&steps, "count = 2").run().expect(1, &["VIOLATED: check"]);
    }
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_hang_after_a_refusal_leaves_the_run_undecided() {
    Scenario::of_steps(&["unknown-call", "spin"], "").run().expect(2, &[REFUSED, "a hangs: the thread"]);
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_refusal_that_the_program_survives_without_faults_excuses_nothing() {
    let run = |again: &str, end: &str| {
        let script = format!("./specimen unknown-call; if [ -e started ]; then {again}; exit 1; fi; : >started; {end}");
        let kill = fault("kind = 'kill'\non = 'a'");
        Scenario::new(&format!("cluster.nodes = 0\n{}files = ['specimen']\n{kill}", shell("a", &script))).run()
    };
    run(":", "sleep 999").expect(1, &["a ends with exit code 1", "a second run was the same"]);
    // Only the recovery makes this call.
    run("cat /proc/buddyinfo", "sleep 999").expect(2, &["the simulator refused", "/proc/buddyinfo"]);
    // This program also fails without the fault.
    run(":", "sleep 6").expect(2, &[REFUSED]);
}
