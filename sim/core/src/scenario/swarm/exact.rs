//! Runs that are held to `bounds.exact`. All delays are constant, and a message between members takes much longer than
//! a member's own work, so the checker can count the round trips of each call. Heartbeats are so rare that a call which
//! waits for one is late.
//!
//! The cluster is quiet before and after a single incident.
use detcd_world::seed::Seed;

use super::{
    Election, fault_list, scaled,
    settings::{CHECKPOINT_SIZES, member_options},
};

/// The incidents, each with the fewest members that it needs.
const INCIDENTS: [(u64, &[&str]); 12] = [
    (1, &["kind = 'stop', on = 'any', at_ms = [25E], duration_ms = 4E, keep_quorum = false"]),
    (2, &["kind = 'stop', on = 'leader', at_ms = [25E], duration_ms = 4E, keep_quorum = false"]),
    (1, &["kind = 'kill', on = 'any', at_ms = [25E], duration_ms = [0.1E, 4E], keep_quorum = false"]),
    (2, &["kind = 'transfer_leadership', on = 'follower', at_ms = [25E], duration_ms = 3E"]),
    (2, &["kind = 'reset_connections', on = 'any', period_ms = 1E, at_ms = [25E], duration_ms = 1E"]),
    (3, &["kind = 'stop', on = 'follower', at_ms = [25E], duration_ms = 25E"]),
    (3, &["kind = 'partition', on = 'any', at_ms = [25E], duration_ms = [1E, 7E]"]),
    (3, &["kind = 'replace_member', on = 'leader', at_ms = [20E], duration_ms = 20E"]),
    (3, &["kind = 'replace_member', asks_target = true, on = 'any', at_ms = [20E], duration_ms = 20E"]),
    (3, &["kind = 'stop', on = 'leader', at_ms = [15E, 35E], duration_ms = 4E"]),
    // A leader must not hand over to a member that has died, however recently.
    (
        3,
        &[
            "kind = 'kill', on = 'follower', at_ms = [25E], duration_ms = 8E",
            "kind = 'stop', on = 'leader', at_ms = [25.1E], duration_ms = 4E, keep_quorum = false",
        ],
    ),
    (
        3,
        &[
            "kind = 'pause', on = 'follower', at_ms = [22E], duration_ms = 10E",
            "kind = 'stop', on = 'leader', at_ms = [25E], duration_ms = 4E, keep_quorum = false",
        ],
    ),
];

pub fn draw(seed: u64) -> String {
    let mut draw = Seed(seed).child("exact", 0).draws();
    let nodes = draw.one_of(&[1, 2, 3, 3, 3, 4, 5, 5]);
    let latency_ms = draw.one_of(&[5, 10]);
    let heartbeat_ms = 40 * latency_ms;
    let election = Election(draw.one_of(&[5, 5, 6, 10]) * heartbeat_ms);
    let incidents: Vec<_> = INCIDENTS.iter().filter(|(nodes_min, _)| nodes >= *nodes_min).collect();
    let (_, faults) = draw.one_of(&incidents);
    let faults: Vec<_> = faults.iter().map(|fault| (*fault).to_owned()).collect();
    let delay = |us: u64| format!("latency_us_min = {us}, latency_us_mean = {us}");
    let lines = [
        "run_ms = 55E\nrecovery_phase_ms = 20E".into(),
        format!(
            "cluster = {{ nodes = {nodes}, heartbeat_ms = {heartbeat_ms}, election_ms = 1E, pre_vote = {}, {} }}",
            draw.chance(85),
            member_options(&mut draw, true, &CHECKPOINT_SIZES).fields.join(", "),
        ),
        format!("network = {{ {}, clients = {{ {} }} }}", delay(1_000 * latency_ms), delay(draw.one_of(&[300, 5_000]))),
        "disk = { sync_us_min = 150, sync_us_mean = 150 }".into(),
        format!(
            "workload = {{ clients = {}, calls_at_once = {}, ops_per_second = {}, timeout_ms = 12E, \
             keep_alive_ms = 10E, edges = {}, gateway_percent = {}, range_stream_percent = 10, \
             mix = {{ txn = 20, lease = {}, contest = {}, compact = 1, maintenance = 4, rare = 4 }} }}",
            draw.between(5, 8),
            draw.one_of(&[1, 1, 4]),
            12_000 / election.0 + 1,
            draw.chance(50),
            draw.one_of(&[0, 0, 20]),
            draw.one_of(&[0, 10, 40]),
            draw.one_of(&[0, 40]),
        ),
        fault_list(&faults),
        format!("bounds = {{ exact = true, latency_ms = {} }}", 30 * latency_ms),
        "expect = { acknowledged_min = 100, under_fault_min = 0, must_take_effect = [] }\n".into(),
    ];
    scaled(&lines.join("\n"), election)
}
