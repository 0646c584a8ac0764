//! Tests that a scenario may have arbitrary text in its names and its claim, and that its file may be in any folder.
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use detcd_tests::support::binaries::simulator;
use serde_json::Value;

const FILE: &str = "Ann's tests/no #1 (new).toml";

/// Returns a new folder with [`FILE`], a short scenario that has one fault with this name.
fn folder_with_fault(test: &str, name: &str) -> PathBuf {
    let scenario = format!(
        "claim = 'It holds'
        run_ms = 2_000
        recovery_phase_ms = 3_000
        cluster = {{ election_ms = 100, heartbeat_ms = 20 }}
        workload = {{ ops_per_second = 300, timeout_ms = 500 }}
        faults = [{{ name = {name:?}, kind = 'kill', on = 'leader', at_ms = [1_000], duration_ms = 300 }}]"
    );
    folder_with(test, &scenario)
}

fn folder_with(test: &str, scenario: &str) -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("names").join(test);
    let _ = fs::remove_dir_all(&folder); // The folder exists only if an earlier run has left it.
    let file = folder.join(FILE);
    fs::create_dir_all(file.parent().expect("it is in a folder")).expect("it can be created");
    fs::write(file, scenario).expect("it can be written");
    folder
}

/// Runs the command, and returns its exit code and everything that it has printed.
fn output(folder: &Path, command: &mut Command) -> (Option<i32>, String) {
    // Remove `CARGO`, so that the commands that the simulator prints begin with `detcd-sim` instead of `cargo sim`.
    let output = command.current_dir(folder).env_remove("CARGO").output().expect("it starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn sim(folder: &Path, args: &[&str]) -> (Option<i32>, String) {
    output(folder, Command::new(simulator()).args(args))
}

fn summary(folder: &Path, args: &[&str]) -> Value {
    let (_, text) = sim(folder, &[&["run", "--json"], args].concat());
    serde_json::from_str(text.lines().next().unwrap_or_default()).unwrap_or_else(|_| panic!("{text}"))
}

/// Runs the replay command from a report in a shell, as if a user had pasted it.
fn paste_replay(folder: &Path, report: &str) -> (Option<i32>, String) {
    let arguments = report.lines().find_map(|line| line.strip_prefix("replay    detcd-sim "));
    let script = format!("exec \"$0\" {} --no-save", arguments.unwrap_or_else(|| panic!("{report}")));
    output(folder, Command::new("sh").args(["-c", &script]).arg(simulator()))
}

#[test]
fn a_claim_is_any_text() {
    for claim in ["'no lost writes'", "'Does it hold? It must!'", "'''\nOne.\nTwo.\n'''", "'cafe\u{301}'\nswarm = true"]
    {
        let folder = folder_with("claim", &format!("claim = {claim}"));
        let (code, text) = sim(&folder, &["run", FILE, "--dry-run"]);
        assert_eq!(code, Some(0), "{claim}: {text}");
    }
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn a_fault_of_any_name_counts_as_injected() {
    for name in ["leader dies", "kill on n1 (hard)", "split 50/50"] {
        let summary = summary(&folder_with_fault("injected", name), &[FILE, "--no-save"]);
        assert!(summary["result"] == "holds" && summary["idle_faults"] == Value::Array(Vec::new()), "{summary}");
    }
}

#[test]
fn a_printed_command_can_be_pasted() {
    let folder = folder_with_fault("pasted", "- the leader's $END");
    let without = ["--without", "- the leader's $END/1"];
    let (code, report) = sim(&folder, &[&["run", FILE, "--inject-bug", "panic", "--no-save"][..], &without].concat());
    assert_eq!(code, Some(1), "{report}");
    let (code, again) = paste_replay(&folder, &report);
    assert_eq!(code, Some(1), "{again}");
    assert_eq!(sim(&folder, &["diff", FILE, FILE]).0, Some(0), "the # is no seed");
}

/// The injected bug shows only after the second election, which only the fault causes.
#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn a_failure_is_traced_to_a_fault_of_any_name() {
    let folder = folder_with_fault("traced", "the leader's end");
    let mut seeds = (1..=30).map(|seed| seed.to_string());
    let fails = |seed: &String| {
        summary(&folder, &[FILE, "--seed", seed, "--inject-bug", "lost-proposal", "--no-save"])["result"] == "violated"
    };
    let seed = seeds.find(fails).expect("most runs fail");
    let run = [FILE, "--seed", &seed, "--inject-bug", "lost-proposal"];

    let (_, fork) = sim(&folder, &[&["show", "--at", "1.1s", "--fork", "--time", "30m"][..], &run].concat());
    assert!(fork.contains("without the leader's end/1") && !fork.contains("too seldom"), "{fork}");

    let (code, report) = sim(&folder, &[&["shrink", "--out", "my repro.toml", "--time", "3s"][..], &run].concat());
    assert_eq!(code, Some(0), "{report}");
    let repro = fs::read_to_string(folder.join("my repro.toml")).expect("it was written");
    assert!(repro.contains("the leader's end/1") && !repro.contains("idle"), "{repro}");
    let (code, again) = paste_replay(&folder, &report);
    assert_eq!(code, Some(1), "{again}");
}
