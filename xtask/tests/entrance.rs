//! Tests `cargo xtask` in the way that a contributor calls it.
use std::process::{Command, Output};

const XTASK: &str = env!("CARGO_BIN_EXE_xtask");

/// Runs `xtask` with no programs in `PATH`, so that a task that starts by mistake fails at once.
fn without_programs(arguments: &[&str]) -> Output {
    Command::new(XTASK).args(arguments).env("PATH", "/nowhere").output().unwrap()
}

#[track_caller]
fn help(arguments: &[&str]) -> String {
    let output = without_programs(arguments);
    assert!(output.status.success() && output.stderr.is_empty(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn assert_error(output: Output, code: i32, text: &str) {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
}

#[test]
fn help_describes_each_task_and_starts_none() {
    let overview = help(&["--help"]);
    assert_eq!(overview, help(&[]));
    let words = overview.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    assert!(names.contains(&"ci"), "{overview}");
    for name in names {
        let text = help(&[name, "--help"]);
        assert!(text.contains(&format!("cargo xtask {name}")), "the head comment lacks the command:\n{text}");
        assert_eq!(text, help(&[name, "argument", "-h"]));
        assert_eq!(text, help(&["help", name]));
    }
}

#[test]
fn a_mistyped_task_gets_the_names_of_all() {
    assert_error(without_programs(&["tset"]), 64, "there is no task 'tset'; use --help, or one of ci, everything, ");
}

#[test]
fn all_missing_programs_are_named() {
    assert_error(without_programs(&["test"]), 69, "test needs programs that are not in PATH; install go, python3\n");
}
