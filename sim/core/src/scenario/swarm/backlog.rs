//! Runs with values of a megabyte and a disk that hangs. A member then has more to write, to send and to apply than it
//! handles in one step, and a second fault strikes before it has caught up.
use detcd_world::seed::Seed;

use super::{Election, fault_list, scaled, settings::USUAL_TIMEOUTS};

/// The second faults. Each strikes all members, so that the one with the backlog is among them.
const DURING_BACKLOGS: [&str; 5] = [
    "kind = 'stop', duration_ms = 12E",
    "kind = 'stop', duration_ms = 12E",
    "kind = 'kill', duration_ms = 1E",
    "kind = 'power_loss', duration_ms = 1E",
    "kind = 'reset_connections', period_ms = [2, 20], duration_ms = 3E",
];

pub fn draw(seed: u64) -> String {
    let mut draw = Seed(seed).child("backlog", 0).draws();
    let on = draw.one_of(&["follower", "follower", "leader"]);
    let lines = [
        "run_ms = 22E\nrecovery_phase_ms = 25E".into(),
        format!(
            "cluster = {{ nodes = 3, heartbeat_ms = 0.2E, election_ms = 1E, segment_bytes = {}, checkpoint_bytes = {}, \
             limits = {{ {USUAL_TIMEOUTS}, log_tail_bytes = {} }} }}",
            draw.one_of(&[500_000, 64_000_000]),
            draw.one_of(&[2_000_000, 200_000_000]),
            draw.one_of(&[100_000, 8_000_000]),
        ),
        "workload = { keys = 3, watchers = 1, ops_per_second = 60, late_rate_percent = 30, calls_at_once = 4, \
         load_ms = 7E, rest_ms = 15E, value_bytes_max = 1_500_000, timeout_ms = 12E, \
         mix = { put = 100, compact = 10, lease = 25, compare_and_set = 0, txn = 5 } }"
            .into(),
        fault_list(&[
            format!("kind = 'slow_fsync', stalled = true, on = '{on}', at_ms = [3E], duration_ms = [7E, 14E]"),
            format!("{}, on = 'all', at_ms = [7E], keep_quorum = false", draw.one_of(&DURING_BACKLOGS)),
        ]),
        "expect = { acknowledged_min = 30, under_fault_min = 1, must_take_effect = [] }\n".into(),
    ];
    scaled(&lines.join("\n"), Election(200))
}
