//! Picks any combination of faults that a cluster must survive.
use detcd_world::seed::Draw;

use super::{Election, scaled};

/// Faults that neither stop nodes nor destroy their data. They are combined with all others. `5E` stands for five
/// election timeouts.
pub const MILD: [&str; 8] = [
    "kind = 'latency', extra_ms = [1, 1E]",
    "kind = 'loss', percent = [1, 20]",
    "kind = 'slow_fsync', extra_ms = [1, 1E]",
    "kind = 'clock_drift', ppm = [-100_000, 100_000]",
    "kind = 'clock_jump', ms = [-3_600_000, 3_600_000]",
    "kind = 'reset_connections', links = 'all', period_ms = [1E, 5E]",
    "kind = 'half_open', period_ms = [1E, 9E]",
    "kind = 'snapshot_corruption'",
];
/// Faults that stop or isolate nodes.
pub const STOPPING: [&str; 19] = [
    "kind = 'power_loss'",
    "kind = 'power_loss', torn = false",
    "kind = 'kill'",
    "kind = 'stop'",
    "kind = 'pause'",
    "kind = 'slow_fsync', stalled = true",
    "kind = 'partition', shape = 'isolate'",
    "kind = 'partition', shape = 'one_way_in'",
    "kind = 'partition', shape = 'one_way_out'",
    "kind = 'partition', shape = 'halves'",
    "kind = 'flapping', down_ms = [10, 2E], up_ms = [10, 2E]",
    "kind = 'one_io_error', io = 'write', after = [0, 20]",
    "kind = 'disk_full', files = 'snapshots'",
    "kind = 'fsync_error', files = 'log'",
    "kind = 'fsync_error', files = 'snapshots'",
    "kind = 'disk_full', files = 'all'",
    "kind = 'io_error', io = 'write', files = 'all'",
    "kind = 'one_io_error', io = 'entry', after = [0, 20]",
    "kind = 'one_io_error', io = 'sync', after = [0, 20]",
];
/// Changes by an operator.
pub const OPERATOR: [&str; 11] = [
    "kind = 'repair'",
    "kind = 'repair', without_quorum = true",
    "kind = 'replace_member'",
    "kind = 'replace_member', keep_data = true",
    "kind = 'replace_member', as = 'voter'",
    "kind = 'update_peer_urls'",
    "kind = 'update_peer_urls', moves = true",
    "kind = 'unknown_address'",
    "kind = 'rival_operators'",
    "kind = 'refused_removal'",
    "kind = 'transfer_leadership'",
];
/// Changes that need a spare machine.
pub const ADDING: [&str; 6] = [
    "kind = 'add_member', as = 'promoted'",
    "kind = 'add_member', as = 'voter'",
    "kind = 'add_member', as = 'learner'",
    "kind = 'add_without_start'",
    "kind = 'add_without_start', learner = true",
    "kind = 'add_with_flags_of_new_cluster'",
];
/// Faults that destroy data. They are not combined with faults that stop nodes, nor with changes by an operator.
pub const DESTRUCTIVE: [&str; 8] = [
    "kind = 'bit_rot', files = 'all', sectors = [1, 3]",
    "kind = 'bit_rot', files = 'snapshots', sectors = [1, 9]",
    "kind = 'latent_sector_errors', files = 'all', sectors = [1, 5]",
    "kind = 'disk_rollback'",
    "kind = 'disk_rollback', restarts = true",
    "kind = 'reprovision'",
    "kind = 'foreign_directory'",
    "kind = 'misdirected_write'",
];
/// The kinds of faults that have an effect in nearly every run. Other kinds may have none in a whole run, for example
/// because there is no snapshot to damage or no member to remove.
pub const SURE: [&str; 9] = [
    "'power_loss'",
    "'kill'",
    "'partition'",
    "'slow_fsync'",
    "'io_error'",
    "'clock_drift'",
    "'reset_connections'",
    "'disk_rollback'",
    "'reprovision'",
];

/// Whether the fault's kind is in `SURE`, and the fault waits for no event.
pub fn is_sure(fault: &str) -> bool {
    SURE.iter().any(|kind| fault.contains(kind)) && !fault.contains("when = ")
}

/// Faults that harm no member, each with its maximum duration in milliseconds. A run gets these in addition to its
/// other faults.
pub const TRIALS: [(&str, u64); 4] = [
    ("kind = 'odd_requests', requests = [5, 30]", 3_000),
    ("kind = 'recovery_drill', rounds = [1, 5]", 2_000),
    ("kind = 'takeover_drill', rounds = 1", 2_000),
    ("kind = 'downgrade'", 10_000),
];

/// Triggers of a power loss.
pub const TRIGGERS: [&str; 12] = [
    "recovered",
    "before fsync 2 after recovered",
    "before fsync after log_restarted",
    "snapshot_received after checkpoint_started",
    "before fsync after conf_change_appended",
    "before fsync after role_changed",
    "before fsync 2 after segment_started",
    "before fsync after snapshot_received",
    "conf_change_applied 2",
    "checkpoint_started",
    "checkpoint_done",
    "snapshot_installed",
];

pub fn draw(draw: &mut Draw, nodes: u64, spares: u64, election: Election) -> Vec<String> {
    let mut faults: Vec<String> = Vec::new();
    // Formats a recurring fault. `most` is its longest duration and `pause` its least gap, in election timeouts.
    let timed = |draw: &mut Draw, fault: &str, on: &str, most: u64, pause: u64| {
        let every = (most + pause + draw.between(1, 5)) * election.0;
        let fault = scaled(fault, election);
        let most = most * election.0;
        format!("{fault}, on = '{on}', every_ms = {every}, duration_ms = [{}, {most}]", most / 8)
    };
    for _ in 0..draw.between(0, 2) {
        let fault = draw.one_of(&MILD);
        let on = target(draw, nodes);
        let most = draw.between(1, 8);
        faults.push(timed(draw, fault, on, most, 0));
    }
    if nodes >= 3 && draw.chance(25) {
        let fault = draw.one_of(&DESTRUCTIVE);
        let on = draw.one_of(&["any", "follower"]);
        let most = draw.between(12, 16);
        // An undetectable disk rollback never targets the leader, because others may lack some of the leader's data.
        let on = if fault.ends_with("'disk_rollback'") { "follower" } else { on };
        faults.push(timed(draw, fault, on, most, 0));
    } else {
        let stopping = draw.between(1, 3);
        let longest = if nodes < 3 { 35 / (1 + stopping) } else { 15 };
        for _ in 0..stopping {
            // Some of these faults last so long that the other members must carry on without the target.
            let fault = draw.one_of(&STOPPING);
            let on = target(draw, nodes);
            let most = draw.one_of(&[1, 2, 3, 4, 6, 15]);
            // A cluster of one node cannot be divided.
            let fault = if nodes == 1 && (fault.contains("partition") || fault.contains("flapping")) {
                "kind = 'kill'"
            } else {
                fault
            };
            let fault = if nodes < 3 { format!("{fault}, keep_quorum = false") } else { fault.to_owned() };
            // These faults take a cluster of one or two nodes down, so they may last at most half the run.
            let most = most.min(longest);
            faults.push(timed(draw, &fault, on, most, if nodes < 3 { stopping * most } else { 0 }));
        }
        if draw.chance(50) {
            let trigger = draw.one_of(&TRIGGERS);
            let times = draw.between(1, 10);
            faults.push(format!(
                "kind = 'power_loss', on = 'any', when = '{trigger}', times = {times}, duration_ms = [10, {}], \
                 keep_quorum = {}",
                2 * election.0,
                nodes >= 3
            ));
        }
        if nodes >= 2 && draw.chance(50) {
            let fault = draw.one_of(&OPERATOR);
            let on = draw.one_of(&["any", "leader", "follower"]);
            let fault = if nodes < 3 { format!("{fault}, keep_quorum = false") } else { fault.to_owned() };
            faults.push(timed(draw, &fault, on, 20, 0));
        }
        if spares > 0 && draw.chance(50) {
            let fault = draw.one_of(&ADDING);
            // In a cluster of one or two nodes, adding a voter that never starts would destroy the quorum.
            let fault = if nodes < 3 && fault == "kind = 'add_without_start'" { ADDING[0] } else { fault };
            faults.push(timed(draw, fault, "spare", 20, 0));
        }
    }
    with_sure_fault(faults, election)
}

/// Adds a fault that is sure to have an effect, if there is none. A run in which no fault has an effect proves nothing.
pub fn with_sure_fault(mut faults: Vec<String>, election: Election) -> Vec<String> {
    const RESETS: &str = "kind = 'reset_connections', links = 'all', period_ms = [1E, 5E], on = 'any', every_ms = 7E, \
                          duration_ms = [0.2E, 2E]";
    if !faults.iter().any(|fault| is_sure(fault)) {
        faults.push(scaled(RESETS, election));
    }
    faults
}

fn target(draw: &mut Draw, nodes: u64) -> &'static str {
    match nodes {
        1 => "any",
        _ => draw.one_of(&["any", "leader", "leader", "follower", "rolling"]),
    }
}

/// Picks at most one trial, which is a fault that must not harm the cluster. `is_left_out` rules it out. That is needed
/// in a scenario with a tight latency bound, because a trial's long requests would delay other calls beyond the bound.
/// It is also needed in a run with users, because trials do not log in and would be denied.
pub fn trial(draw: &mut Draw, Election(ms): Election, run_ms: u64, is_left_out: bool) -> Vec<String> {
    if is_left_out || !draw.chance(40) {
        return Vec::new();
    }
    let fitting: Vec<_> = TRIALS.into_iter().filter(|(_, duration_ms)| ms + duration_ms <= run_ms).collect();
    let (fault, duration_ms) = draw.one_of(&fitting);
    let at_ms = draw.between(ms, run_ms - duration_ms);
    vec![format!("{fault}, on = 'any', at_ms = [{at_ms}], duration_ms = {duration_ms}")]
}

/// Returns how often these faults occur in a run. Faults that wait for an event are not counted.
pub fn occurrences(faults: &[String], run_ms: u64) -> u64 {
    let every_ms = |fault: &String| fault.split_once("every_ms = ")?.1.split(',').next()?.parse::<u64>().ok();
    faults.iter().filter_map(every_ms).map(|every_ms| run_ms / every_ms).sum()
}
