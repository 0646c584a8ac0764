//! Runs that consist almost entirely of scripts. The cluster is a single idle member, which is cheap to simulate, so a
//! run can play many scripts.
use detcd_world::seed::Seed;

use super::fault_list;

/// One `(fault in TOML, time limit in milliseconds)` per drill.
const DRILLS: [(&str, u64); 5] = [
    ("kind = 'rehearsal', scripts = 60", 150_000),
    ("kind = 'rehearsal', scripts = 60", 150_000),
    ("kind = 'rehearsal', scripts = 60", 150_000),
    ("kind = 'odd_requests'", 20_000),
    ("kind = 'takeover_drill', rounds = 8", 20_000),
];

pub fn draw(seed: u64) -> String {
    let (drill, duration_ms) = Seed(seed).child("drill", 0).draws().one_of(&DRILLS);
    let lines = [
        format!("run_ms = {}\nrecovery_phase_ms = 6_000\ncluster.nodes = 1", duration_ms + 2_000),
        "workload = { ops_per_second = 2, watchers = 0, serializable_percent = 0, mix = { lease = 0 } }".into(),
        fault_list(&[format!("{drill}, on = 'any', at_ms = [2_000], duration_ms = {duration_ms}")]),
    ];
    lines.join("\n") + "\n"
}
