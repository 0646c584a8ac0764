//! Tests of how scenarios are read, drawn and planned.
mod mistakes;
mod reading;
mod schedule;
mod swarm;

use std::{
    fs,
    path::{Path, PathBuf},
};

use detcd_sim_core::scenario::Scenario;

fn scenarios_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios")
}

/// All scenario files, each with its path below `scenarios` and without `.toml`.
pub fn all_scenarios() -> Vec<(String, Scenario)> {
    let list = |dir: PathBuf| {
        let entries = fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths
    };
    let files = list(scenarios_dir()).into_iter().filter(|path| path.is_dir()).flat_map(list);
    let scenarios = files.map(|path| {
        let name = path.strip_prefix(scenarios_dir()).unwrap().with_extension("");
        let scenario = Scenario::load(&path).unwrap_or_else(|error| panic!("{error}"));
        (name.to_str().unwrap().to_owned(), scenario)
    });
    scenarios.collect()
}

/// The scenarios that are swept after every change.
const STANDARD: [&str; 11] = [
    "clock/drift-and-pause",
    "crash/all-lose-power",
    "crash/leader-power-loss",
    "crash/rolling-power-loss",
    "disk/slow-fsync-leader",
    "mixed/calm",
    "network/bridge",
    "network/flapping",
    "network/isolated-member-reads",
    "network/one-way-leader",
    "network/resets-and-half-open",
];
