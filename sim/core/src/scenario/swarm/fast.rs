//! The swarm of the fast world. Its runs are longer, and have more faults.
use detcd_world::seed::{Draw, Seed};

use super::{
    Election, scaled,
    settings::{LOG_TAILS, SMALL_LIMITS},
};

const FAULTS: [&str; 18] = [
    "kind = 'power_loss'",
    "kind = 'power_loss', torn = false",
    "kind = 'kill'",
    "kind = 'stop'",
    "kind = 'pause'",
    "kind = 'partition', shape = 'isolate'",
    "kind = 'partition', shape = 'halves'",
    "kind = 'partition', shape = 'one_way_in'",
    "kind = 'partition', shape = 'one_way_out'",
    "kind = 'partition', shape = 'bridge'",
    "kind = 'latency', extra_ms = [1, 1E]",
    "kind = 'loss', percent = [1, 40]",
    "kind = 'slow_fsync', extra_ms = [1, 1E]",
    "kind = 'slow_fsync', stalled = true",
    "kind = 'clock_drift', ppm = [-100_000, 100_000]",
    "kind = 'transfer_leadership'",
    "kind = 'replace_member'",
    "kind = 'replace_member', as = 'voter'",
];

pub fn draw(seed: u64) -> String {
    let mut draw = Seed(seed).child("fast swarm", 0).draws();
    let nodes = draw.one_of(&[3, 3, 3, 4, 5, 5, 7]);
    // As in the swarm of the full world, everything in a "quick" scenario is fast except the heartbeats. A call that
    // has to wait for a heartbeat then exceeds the latency bound.
    let is_quick = draw.chance(15);
    let ms = if is_quick { 500 } else { draw.one_of(&[100, 200, 500]) };
    let heartbeat_ms = if is_quick { 100 } else { ms / draw.one_of(&[5, 5, 10]) };
    let run_ms = draw.between(100, 300) * ms;
    let mut time_us = |all: &[u64]| if is_quick { 400 } else { draw.one_of(all).min(ms * 10) };
    let (latency_us, sync_us, turn_us) =
        (time_us(&[400, 1_000, 5_000]), time_us(&[400, 2_000, 10_000]), time_us(&[0, 100, 1_000]));
    let lines = [
        format!("world = 'fast'\nrun_ms = {run_ms}\nrecovery_phase_ms = {}", 30 * ms),
        format!(
            "cluster = {{ nodes = {nodes}, heartbeat_ms = {heartbeat_ms}, election_ms = {ms}, turn_us_mean = {turn_us}, \
             checkpoint_bytes = {}, watch_progress_ms = {}, limits = {{ {} }} }}",
            draw.one_of(&[512, 8_192, 65_536]),
            draw.one_of(&[100, 500, 600_000]),
            limits(&mut draw, ms, is_quick).join(", ")
        ),
        format!(
            "network = {{ latency_us_min = 300, latency_us_mean = {latency_us}, doubled_percent = {} }}",
            draw.one_of(&[0, 2, 20])
        ),
        format!("disk = {{ sync_us_min = 150, sync_us_mean = {sync_us} }}"),
        format!("bounds.latency_ms = {}", if is_quick { 60 } else { 500 }),
        workload(&mut draw, ms, run_ms),
        format!("faults = [\n{}]", faults(&mut draw, ms)),
        "expect = { acknowledged_min = 100, under_fault_min = 1, must_take_effect = [] }\n".into(),
    ];
    lines.join("\n")
}

fn limits(draw: &mut Draw, ms: u64, is_quick: bool) -> Vec<String> {
    let mut limits = vec![
        format!("log_tail_bytes = {}", draw.one_of(&LOG_TAILS)),
        format!("read_retry_ms = {}", ms / 2),
        format!("request_timeout_ms = {}", 5 * ms),
        format!("conf_change_timeout_ms = {}", 30 * ms),
        format!("removed_member_linger_ms = {}", 60 * ms),
    ];
    for (name, small) in SMALL_LIMITS {
        if draw.chance(25) && !is_quick {
            limits.push(format!("{name} = {}", draw.one_of(&small)));
        }
    }
    limits
}

fn workload(draw: &mut Draw, ms: u64, run_ms: u64) -> String {
    let fields = [
        format!(
            "clients = {}, watchers = {}, watches = {}",
            draw.between(5, 10),
            draw.between(1, 3),
            draw.between(1, 2)
        ),
        format!("keys = {}", draw.one_of(&[1, 3, 6, 10, 50])),
        format!("ops_per_second = {}", draw.between(1_000, 2_000) * 1_000 / run_ms),
        format!("calls_at_once = {}", draw.one_of(&[1, 4, 20])),
        format!("timeout_ms = {}", draw.one_of(&[5, 12]) * ms),
        format!("value_bytes_max = {}", draw.one_of(&[0, 100, 2_000])),
        format!("mix = {{ txn = {}, lease = {}, compact = 1 }}", draw.one_of(&[5, 20]), draw.one_of(&[10, 25])),
    ];
    format!("workload = {{ {} }}", fields.join(", "))
}

/// Picks the faults. The first one forces new elections, because most injected bugs become active only after a second
/// election.
fn faults(draw: &mut Draw, ms: u64) -> String {
    let count = draw.between(1, 5);
    let fault = |number: u64| {
        let (fault, on) = match number {
            1 => (draw.one_of(&FAULTS[..6]), "leader"),
            _ => (draw.one_of(&FAULTS), draw.one_of(&["any", "leader", "follower", "rolling"])),
        };
        let most_ms = draw.one_of(&[1, 3, 3, 6, 15]) * ms;
        let every_ms = most_ms + draw.one_of(&[1, 5, 20, 40]) * ms;
        let fault = scaled(fault, Election(ms));
        format!(
            "  {{ name = 'f{number}', {fault}, on = '{on}', every_ms = {every_ms}, duration_ms = [{}, {most_ms}] }},\n",
            most_ms / 8
        )
    };
    (1..=count).map(fault).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_is_drawn() {
        let all: String = (0..500).map(draw).collect();
        assert!(FAULTS.iter().all(|fault| all.contains(&(scaled(fault, Election(100)) + ", on ="))));
    }
}
