//! Backtraces and core files.
use std::process::Command;

use super::build::scenario_of;
use crate::daemon::guests::Scenario;

/// Runs `show --core` with these options, and then the debugger's command that it has printed, with this input.
fn debug(scenario: &Scenario, options: &[&str], debugger: &str, input: &str) -> String {
    let shown = scenario.sim(&[&["show", "in/scenario.toml", "--core", "a"], options].concat());
    let lines = shown.expect(0, &[]).text.lines();
    let command = lines.map(str::trim).find(|line| line.starts_with(debugger)).expect(&shown.text);
    let script = format!("printf '{input}\\n' | {command} 2>&1");
    let output =
        Command::new("sh").args(["-c", &script]).env("DEBUGINFOD_URLS", "").current_dir(&scenario.dir).output();
    String::from_utf8_lossy(&output.unwrap().stdout).into_owned()
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_crash_is_reported_with_its_backtrace() {
    let report = scenario_of("bank.c", &["crash"], &["-g"]).run();
    report.expect(1, &["(program) got SIGSEGV", "in withdraw at ", "bank.c:10 (program)", "in serve at "]);
    scenario_of("bank.c", &["crash"], &["-s"]).run().expect(1, &["got SIGSEGV", "in 0x"]);
    Scenario::of_steps(&["abort"], "").run().expect(1, &["got SIGABRT", "abort", "take_all"]);
}

#[test]
#[cfg_attr(any(no_guests, no_gdb), ignore = "needs gdb, Linux on x86-64, and ptrace")]
fn gdb_prints_the_variables_of_a_guest_at_any_moment() {
    let bank = scenario_of("bank.c", &[], &["-g"]);
    let at_failure = debug(&bank, &[], "gdb ", "print balance\\nframe function withdraw\\nprint amount\\ninfo threads");
    assert!(["$1 = -50", "$2 = 50", "  2    "].iter().all(|part| at_failure.contains(part)), "{at_failure}");
    let earlier = debug(&bank, &["--at", "5s"], "gdb ", "print balance");
    assert!(earlier.contains("$1 = 70"), "{earlier}");
    let crashed = debug(&scenario_of("bank.c", &["crash"], &["-g"]), &[], "gdb ", "print amount");
    assert!(crashed.contains("SIGSEGV") && crashed.contains("$1 = 50"), "{crashed}");
}

#[test]
#[cfg_attr(any(no_guests, no_gdb), ignore = "needs gdb, Linux on x86-64, and ptrace")]
fn gdb_opens_a_program_that_exists_only_on_its_machine_and_sleeps_to_the_end() {
    let bank = scenario_of("bank.c", &[], &["-g"]);
    let program = super::super::shell("a", "cp program copy && exec ./copy");
    bank.write("scenario.toml", &format!("claim = 'It holds.'\nrun_ms = 3_000\n{program}files = ['program']"));
    let text = debug(&bank, &["--at", "4s"], "gdb ", "print balance\\nthread apply all backtrace");
    assert!(["$1 = 90", " in serve ", " in main "].iter().all(|part| text.contains(part)), "{text}");
}

#[test]
#[cfg_attr(no_guests, ignore = "needs Linux on x86-64, and ptrace")]
fn a_core_file_needs_a_machine_on_which_a_process_runs() {
    let scenario = Scenario::of_steps(&["sleep 1000"], "on_exit = 'done'");
    let show = |machine, at| scenario.sim(&["show", "in/scenario.toml", "--core", machine, "--at", at]);
    show("b", "3s").expect(64, &["expected one of a"]);
    show("a", "1s").expect(64, &["no process runs there at 1.0"]);
    show("a", "9s").expect(64, &["no process runs there at 9.0"]);
    show("a", "3s").expect(0, &["process ", "gdb "]);
}

#[test]
#[cfg_attr(any(no_guests, no_gdb), ignore = "needs gdb, Linux on x86-64, and ptrace")]
fn the_core_file_of_a_panic_still_has_its_stack() {
    let text = debug(&Scenario::of_steps(&["panic"], ""), &[], "gdb ", "backtrace");
    assert!(text.contains("panic") && text.contains("take_all"), "{text}");
}
