//! Storms: runs of the swarm in which one election follows another, and short faults hit each of them.
//!
//! Their clients do little, so that the time goes into elections. The timing checkers can judge only once the storm is
//! over.
use detcd_world::seed::Seed;

use super::{
    Election, scaled,
    settings::{CHECKPOINT_SIZES, LOG_TAILS, USUAL_TIMEOUTS, limits, member_options, retransmissions},
};

/// Faults that end a leader's term. A storm picks one of them, and injects it once every two election timeouts.
const DEPOSING: [&str; 4] =
    ["kind = 'kill'", "kind = 'power_loss'", "kind = 'power_loss', torn = false", "kind = 'stop'"];
/// Short faults. A storm picks one of them, and injects it once per election timeout.
const SHORT: [&str; 6] = [
    "kind = 'latency', extra_ms = [1, 1E]",
    "kind = 'slow_fsync', extra_ms = [1, 1E]",
    "kind = 'slow_fsync', stalled = true",
    "kind = 'pause'",
    "kind = 'partition', shape = 'one_way_in'",
    "kind = 'partition', shape = 'one_way_out'",
];

pub fn draw(seed: u64) -> String {
    let mut draw = Seed(seed).child("storm", 1).draws();
    let nodes = draw.one_of(&[3, 3, 3, 4, 5, 5]);
    let ms = draw.one_of(&[100, 100, 200, 200, 500]);
    let election = Election(ms);
    let log_tail_bytes = draw.one_of(&LOG_TAILS);
    let run_ms = draw.between(100, 160) * ms;
    let fault = |name: &str, fault: &str, on: &str, every_ms: u64| {
        let fault = scaled(fault, election);
        let times = format!("every_ms = {every_ms}, duration_ms = [{}, {}]", ms / 10, ms / 2);
        format!("  {{ name = '{name}', {fault}, on = '{on}', {times}, keep_quorum = false }},")
    };
    let options = member_options(&mut draw, false, &CHECKPOINT_SIZES);
    let lines = [
        format!("run_ms = {run_ms}\nrecovery_phase_ms = {}", 30 * ms),
        format!(
            "cluster = {{ nodes = {nodes}, heartbeat_ms = {}, election_ms = {ms}, {}, limits = {{ {} }} }}",
            ms / 5,
            options.fields.join(", "),
            limits(&mut draw, scaled(USUAL_TIMEOUTS, election), log_tail_bytes, 25, 4, &options).join(", ")
        ),
        format!("network = {{ {}, latency_us_mean = 400 }}", retransmissions(&mut draw, election).join(", ")),
        format!(
            "workload = {{ watchers = 1, ops_per_second = {}, calls_at_once = 4, timeout_ms = {}, mix = {{ lease = 25, txn = 10, compact = 1 }} }}",
            400_000 / run_ms,
            5 * ms
        ),
        "faults = [".into(),
        fault("f1", draw.one_of(&DEPOSING), "leader", 2 * ms),
        fault("f2", draw.one_of(&SHORT), "any", ms),
        "]\nexpect = { acknowledged_min = 40, under_fault_min = 1, must_take_effect = [] }\n".into(),
    ];
    lines.join("\n")
}
