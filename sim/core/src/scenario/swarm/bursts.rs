//! Runs whose load comes in bursts, with a fault at a chosen moment of each burst. A steady, moderate load hides two
//! kinds of bugs: races whose window is so short that few calls hit it, and stalls that go unnoticed because the next
//! call unblocks the member.
use detcd_world::seed::{Draw, Seed};

use super::{
    Election, fault_list, scaled,
    settings::{CHECKPOINT_SIZES, LOG_TAILS, USUAL_TIMEOUTS, limits, member_options},
};

/// Faults that lose the messages that are in flight when the load ends.
const LOSING: [&str; 5] = [
    "kind = 'reset_connections', period_ms = [1, 3]",
    "kind = 'reset_connections', period_ms = [1, 3]",
    "kind = 'half_open', period_ms = [1, 5]",
    "kind = 'power_loss'",
    "kind = 'kill'",
];

/// Generates a scenario that stops members gracefully under a load of hundreds of calls per second. No call may fail.
pub fn orderly(seed: u64) -> String {
    let mut draw = Seed(seed).child("orderly", 0).draws();
    let election = Election(draw.one_of(&[100, 200]));
    let Election(ms) = election;
    let load_ms = 200;
    let cycle_ms = 10 * ms;
    let bursts = 7;
    let starts = (1..bursts).map(|burst| burst * cycle_ms + draw.between(20, load_ms - 50)).collect::<Vec<_>>();
    let on = draw.one_of(&["leader", "rolling"]);
    // In a run with users, each client makes one call at a time. If a client's many concurrent calls were all told to
    // log in, the `failed_calls` checker would take it to be locked out.
    let clients = if draw.chance(25) { "clients = 30, users = 2" } else { "clients = 10, calls_at_once = 20" };
    let is_slow = draw.chance(40);
    let lines = [
        frame(&mut draw, election, bursts * cycle_ms, &[3, 3, 4, 5, 5], is_slow),
        format!(
            "workload = {{ {clients}, awaits_greeting = true, ops_per_second = {}, load_ms = {load_ms}, rest_ms = {}, \
             late_rate_percent = 10, timeout_ms = {}, mix = {{ rare = 5, contest = {} }} }}",
            draw.between(400, 900),
            cycle_ms - load_ms,
            12 * ms,
            draw.one_of(&[0, 10]),
        ),
        fault_list(&[format!("kind = 'stop', on = '{on}', at_ms = {starts:?}, duration_ms = {}", 5 * ms)]),
        "bounds.failed_calls = 0\nexpect = { acknowledged_min = 100, under_fault_min = 1 }\n".into(),
    ];
    lines.join("\n")
}

/// Generates a scenario that loses the last messages of a few calls. The clients then stay idle for longer than the
/// members may take to converge. The scenario has no leases, because their expiry would cause further writes.
pub fn quiet(seed: u64) -> String {
    let mut draw = Seed(seed).child("quiet", 0).draws();
    let election = Election(100);
    let load_ms = 200;
    let cycle_ms = 28 * election.0;
    let bursts = 6;
    let ends = Vec::from_iter((1..bursts).map(|burst| burst * cycle_ms + load_ms));
    let faults = if draw.chance(25) { replaced_tails(&ends) } else { lost_messages(&mut draw, &ends) };
    let lines = [
        frame(&mut draw, election, bursts * cycle_ms, &[2, 3, 3, 3, 4, 5], false),
        format!(
            "workload = {{ calls_at_once = 4, ops_per_second = 400, load_ms = {load_ms}, rest_ms = {}, timeout_ms = 1_200, edges = true, \
             mix = {{ lease = 0, txn = 30 }} }}",
            cycle_ms - load_ms
        ),
        scaled(&fault_list(&faults), election),
        "expect = { acknowledged_min = 100, under_fault_min = 0 }\n".into(),
    ];
    lines.join("\n")
}

/// Returns a fault that strikes just before each burst ends. `ends` are the times at which the bursts end.
fn lost_messages(draw: &mut Draw, ends: &[u64]) -> Vec<String> {
    let starts = Vec::from_iter(ends.iter().map(|end| end - draw.between(0, 12)));
    let fault = draw.one_of(&LOSING);
    let on = draw.one_of(&["leader", "leader", "follower"]);
    vec![format!("{fault}, on = '{on}', at_ms = {starts:?}, duration_ms = [15, 40], keep_quorum = false")]
}

/// Returns faults that leave a leader with many uncommitted entries, which the next leader replaces with few. All
/// members then restart, before further entries can cover up what is left of the old ones.
fn replaced_tails(ends: &[u64]) -> Vec<String> {
    let cuts = Vec::from_iter(ends.iter().map(|end| end - 50));
    let restarts = Vec::from_iter(ends.iter().map(|end| end + 1_200));
    vec![
        format!("kind = 'partition', on = 'leader', at_ms = {cuts:?}, duration_ms = 4E, keep_quorum = false"),
        format!("kind = 'kill', on = 'all', at_ms = {restarts:?}, duration_ms = 10, keep_quorum = false"),
    ]
}

/// Generates the scenario lines for the run's duration, the cluster and the network. The cluster size is picked from
/// `nodes`. The members' limits are not lowered, because a burst would then exceed the latency bound. If `is_slow`, a
/// round trip takes almost a heartbeat interval, and a write takes longer than one.
pub fn frame(draw: &mut Draw, election: Election, run_ms: u64, nodes: &[u64], is_slow: bool) -> String {
    let Election(ms) = election;
    let log_tail_bytes = draw.one_of(&LOG_TAILS[2..]);
    let nodes = draw.one_of(nodes);
    let options = member_options(draw, true, &CHECKPOINT_SIZES);
    let latency = if is_slow {
        format!("latency_us_min = {us}, latency_us_mean = {us}", us = 90 * ms)
    } else {
        format!("latency_us_mean = {}", draw.one_of(&[400, 1_000, 20 * ms]))
    };
    format!(
        "run_ms = {run_ms}\nrecovery_phase_ms = {}\n\
         cluster = {{ nodes = {nodes}, heartbeat_ms = {}, election_ms = {ms}, {}, limits = {{ {} }} }}\n\
         network = {{ retransmission_ms = {}, {latency} }}",
        30 * ms,
        ms / 5,
        options.fields.join(", "),
        limits(draw, scaled(USUAL_TIMEOUTS, election), log_tail_bytes, 0, 20, &options).join(", "),
        ms / 5,
    )
}
