//! The fast world finds every injected bug that lies in the core or in its storage.
use std::process::Command;

use clap::ValueEnum;
use detcd_sim_core::injected_bugs::{InjectedBug, InjectedBug::*};

const SCENARIOS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../scenarios");
const SEEDS: &str = "1..200";

/// The scenario that finds it. `None` if it is a bug of the network, of the driver, of a service, or of the simulator.
fn scenario(bug: InjectedBug) -> Option<&'static str> {
    match bug {
        DeafMember | SecondCluster | IgnoredPreview | WrongPreview => None,
        MissingMore | MissingKey | IgnoredOrder | WrongCount | EarlyLock | UncompactedHash => None,
        UncheckedNestedTxn | UncheckedSerializableRead | UncheckedWatch | UncheckedLeaseKeys | EternalToken => None,
        // One watchdog finds the first two in both worlds, and takes long for it. The others need two runs.
        Hang | MemoryLeak | GlobalCounter | AddressOrder => None,
        BlockingCommand => Some("fast/long-commands"),
        LostSnapshotReport => Some("fast/lost-snapshots"),
        AbruptStop => Some("fast/leader-stops"),
        _ => Some("fast/swarm"),
    }
}

#[test]
fn the_fast_world_finds_every_injected_bug_of_the_core() {
    for bug in InjectedBug::value_variants() {
        let Some(scenario) = scenario(*bug) else { continue };
        let mut command = Command::new(env!("CARGO_BIN_EXE_detcd-sim"));
        command.args(["sweep", &format!("{SCENARIOS}/{scenario}.toml"), "--seeds", SEEDS]);
        command.args(["--fail-fast", "--jobs", "1", "--inject-bug", &bug.to_string()]);
        let output = command.current_dir(env!("CARGO_TARGET_TMPDIR")).output().expect("it starts");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.code() == Some(1) && text.contains("VIOLATED"), "{bug}: {text}");
    }
}
