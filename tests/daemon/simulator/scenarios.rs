//! Tests `cargo sim real`, which runs scenarios against real processes.
use detcd_tests::support::binaries::{detcd, simulator};
use serde_json::Value;
use std::{fs, os::unix::fs::PermissionsExt, process::Command};

const LOAD: &str = "claim = 'Nothing is lost.'\nrun_ms = 12_000\nrecovery_phase_ms = 10_000\n\
    workload = { ops_per_second = 30, timeout_ms = 2_000 }\nexpect = { acknowledged_min = 20, under_fault_min = 1 }\n";

/// Runs a scenario in which each member executes `script` before it starts. Returns the exit code and the summary.
fn run(scenario: &str, script: &str) -> (i32, Value) {
    let dir = tempfile::tempdir().unwrap();
    let member = dir.path().join("member");
    fs::write(dir.path().join("scenario.toml"), format!("{LOAD}{scenario}")).unwrap();
    fs::write(&member, format!("#!/bin/sh\n{script}\nexec '{}' \"$@\"\n", detcd().display())).unwrap();
    fs::set_permissions(&member, fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = Command::new(simulator());
    command.args(["real", "scenario.toml", "--binary", "member", "--json"]);
    let output = command.current_dir(&dir).env("TMPDIR", dir.path()).output().unwrap();
    let summary = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    (output.status.code().unwrap(), summary)
}

#[test]
fn exact_bounds_are_rejected_for_real_members() {
    let mut command = Command::new(simulator());
    command.args(["real", "mixed/exact", "--binary"]).arg(detcd());
    let output = command.output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains("only simulated members have bounds.exact"), "{message}");
    assert_eq!(output.status.code(), Some(64));
}

#[test]
#[cfg_attr(any(no_namespaces, no_veth), ignore = "needs user namespaces, and ip with veth")]
fn real_members_hold_under_each_kind_of_fault() {
    let scenario = "faults = [\n\
        { kind = 'kill', on = 'n1', at_ms = [3_000], duration_ms = 500, keep_quorum = false },\n\
        { kind = 'pause', on = 'n2', at_ms = [5_000], duration_ms = 500, keep_quorum = false },\n\
        { kind = 'partition', on = 'n3', links = 'nodes', at_ms = [6_000], duration_ms = 2_500, keep_quorum = false },\n\
        { kind = 'disk_full', on = 'n1', at_ms = [9_000], duration_ms = 1_000, keep_quorum = false },\n\
        { kind = 'stop', on = 'n2', at_ms = [11_000], duration_ms = 500, keep_quorum = false }]";
    let (code, summary) = run(scenario, "");
    assert_eq!(code, 0, "{summary}");
}

#[test]
#[cfg_attr(any(quick, no_namespaces, no_veth), ignore = "takes long; needs user namespaces, and ip with veth")]
fn a_real_member_that_fails_at_sigterm_is_found() {
    let scenario = "cluster.nodes = 1\n\
        faults = [{ kind = 'stop', on = 'n1', at_ms = [3_000], duration_ms = 5_000, keep_quorum = false }]";
    let script = "trap 'echo panic: at the end; exit 2' TERM; sleep 100 & wait";
    let (code, summary) = run(scenario, script);
    assert!(code == 1 && summary.to_string().contains("panic: at the end"), "{summary}");
}

#[test]
#[cfg_attr(any(quick, no_namespaces, no_veth), ignore = "takes long; needs user namespaces, and ip with veth")]
fn a_real_member_that_forgets_its_data_is_found() {
    let scenario = "cluster.nodes = 1\n\
        faults = [{ kind = 'kill', on = 'n1', at_ms = [9_000], duration_ms = 500, keep_quorum = false }]";
    let (code, summary) = run(scenario, "rm -rf \"$TMPDIR\"/detcd-real-*/n1");
    assert!(code == 1 && summary["why"].to_string().contains("revision"), "{summary}");
}
