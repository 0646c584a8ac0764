//! Runs in which one incident follows another, and each is of a different kind.
//!
//! An incident is a fault, often with a second one that strikes at its worst moment. A run that repeats one incident
//! would test only that one, and a sweep of a hundred seeds would miss most of them. After each incident the cluster is
//! left alone for long enough that the checkers demand full service again, so damage that lasts is noticed before a
//! restart repairs it.
use detcd_world::seed::{Draw, Seed};

use super::{
    Election, fault_list,
    load::{Load, Users},
    scaled,
    settings::{limits, member_options, retransmissions},
};

/// Timeouts that are so short that a fault outlasts them, and that clients and operators wait longer than members. A
/// request times out after `3E`, because the member adds two election timeouts.
const SHORT_TIMEOUTS: &str = "read_retry_ms = 0.5E, peer_redial_ms = 0.1E, peer_connect_timeout_ms = 1E, \
    peer_without_stream_ms = 1E, peer_read_timeout_ms = 5E, peer_healthy_after_ms = 2E, directory_conflict_ms = 1E, \
    request_timeout_ms = 1E, conf_change_timeout_ms = 3.4E, removed_member_linger_ms = 10E, join_timeout_ms = 30E, \
    snapshot_stall_timeout_ms = 2E, snapshot_answer_timeout_ms = 3E, checkpoint_retry_ms = 2E";

const INCIDENTS_PER_RUN: usize = 7;
/// The election timeouts between two incidents.
const CALM: u64 = 7;

/// The length of an incident in election timeouts, the fault that begins it, and the faults of which one strikes during
/// it. An empty text stands for no fault.
type Incident = (u64, &'static str, &'static [&'static str]);

const ALONE: &[&str] = &[""];

/// Delays that end just after a timeout. The member has given up by then, and the work still succeeds. A leader gives
/// up on its disk after `1E` and `2E`, a connection attempt ends after `2E`, and a silent connection after `5E`.
const DELAYS: [Incident; 11] = [
    (4, "kind = 'slow_fsync', stalled = true, on = 'all', duration_ms = [3E, 4E]", ALONE),
    (3, "kind = 'slow_fsync', stalled = true, on = 'leader', duration_ms = [1E, 2.6E]", ALONE),
    (4, "kind = 'slow_fsync', extra_ms = [2.8E, 3.4E], on = 'all', duration_ms = [0.2E, 1E]", ALONE),
    (4, "kind = 'partition', shape = 'one_way_in', on = 'any', duration_ms = [3E, 3.6E]", ALONE),
    (4, "kind = 'partition', shape = 'one_way_out', on = 'any', duration_ms = [3E, 3.6E]", ALONE),
    (6, "kind = 'partition', on = 'any', duration_ms = [5E, 5.6E]", ALONE),
    (6, "kind = 'pause', on = 'any', duration_ms = [5E, 5.6E]", ALONE),
    (5, "kind = 'latency', extra_ms = [1E, 1.7E], on = 'any', duration_ms = [3E, 5E]", ALONE),
    (5, "kind = 'latency', extra_ms = [0.2E, 0.6E], on = 'all', duration_ms = [3E, 5E]", ALONE),
    (2, "kind = 'reset_connections', period_ms = [1, 9], on = 'follower', duration_ms = [0.5E, 2E]", ALONE),
    (7, "kind = 'half_open', period_ms = [1, 3], on = 'follower', duration_ms = [5.2E, 7E]", ALONE),
];

/// What strikes the snapshot that a follower needs after a restart. Its transfer may stall for `2E`, and its answer may
/// take `3E`.
const AGAINST_SNAPSHOTS: &[&str] = &[
    "kind = 'partition', when = 'snapshot_sent', on = 'follower', duration_ms = [2E, 3.4E]",
    "kind = 'pause', when = 'snapshot_received', duration_ms = [2E, 3.6E]",
    "kind = 'slow_fsync', stalled = true, when = 'peer_connected', duration_ms = [3E, 4E]",
    "kind = 'reset_connections', when = 'snapshot_sent', times = 2, period_ms = [1, 3], duration_ms = 4",
    "kind = 'snapshot_corruption', when = 'snapshot_sent', on = 'all', duration_ms = [0.2E, 1E]",
    "kind = 'disk_full', files = 'snapshots', when = 'recovered', duration_ms = [1E, 2E]",
    "kind = 'power_loss', when = 'before fsync 2 after log_restarted', duration_ms = [10, 1E]",
    "kind = 'power_loss', when = 'snapshot_installed', duration_ms = [10, 1E]",
];
/// What strikes a change of the leader.
const AGAINST_HANDOVERS: &[&str] = &[
    "",
    "kind = 'reset_connections', when = 'leader_transfer_started', times = 2, period_ms = 10, duration_ms = 1",
    "kind = 'partition', shape = 'one_way_out', when = 'leader_transfer_started', duration_ms = [0.5E, 2E]",
    "kind = 'pause', when = 'leader_transfer_started', by = 'leader', on = 'follower', duration_ms = [0.5E, 2E]",
    "kind = 'stop', when = 'leader_transfer_started', by = 'leader', on = 'follower', duration_ms = [1E, 3E]",
];
/// What makes a conf change outlast its timeout, or lose its answer.
const AGAINST_CHANGES: &[&str] = &[
    "kind = 'reset_connections', when = 'conf_change_appended', on = 'leader', times = 3, period_ms = 10, duration_ms = 1",
    "kind = 'reset_connections', when = 'conf_change_appended', on = 'leader', times = 3, period_ms = 10, duration_ms = 1",
    "kind = 'slow_fsync', stalled = true, when = 'conf_change_appended', duration_ms = [3E, 4E]",
    "kind = 'partition', when = 'conf_change_appended', on = 'leader', duration_ms = [3E, 4E]",
    "kind = 'pause', when = 'conf_change_applied', on = 'leader', duration_ms = [3E, 4E]",
];

/// Procedures of several steps, one of which fails.
const PROCEDURES: [Incident; 14] = [
    (8, "kind = 'kill', on = 'follower', duration_ms = [2E, 3E]", AGAINST_SNAPSHOTS),
    (8, "kind = 'kill', on = 'follower', duration_ms = [2E, 3E]", AGAINST_SNAPSHOTS),
    (8, "kind = 'power_loss', on = 'follower', duration_ms = [2E, 3E]", AGAINST_SNAPSHOTS),
    (8, "kind = 'stop', on = 'follower', duration_ms = [2E, 3E]", AGAINST_SNAPSHOTS),
    (5, "kind = 'disk_full', files = 'snapshots', on = 'any', duration_ms = [3E, 5E]", ALONE),
    (5, "kind = 'fsync_error', files = 'snapshots', on = 'any', duration_ms = [3E, 5E]", ALONE),
    (7, "kind = 'stop', on = 'leader', duration_ms = [1E, 7E]", AGAINST_HANDOVERS),
    (7, "kind = 'stop', on = 'all', duration_ms = [1E, 7E]", AGAINST_HANDOVERS),
    (4, "kind = 'transfer_leadership', on = 'follower', duration_ms = [1E, 4E]", AGAINST_HANDOVERS),
    (14, "kind = 'replace_member', on = 'leader', duration_ms = 14E", AGAINST_HANDOVERS),
    (14, "kind = 'replace_member', on = 'follower', duration_ms = 14E", AGAINST_CHANGES),
    (12, "kind = 'add_member', as = 'promoted', on = 'spare', duration_ms = 12E", AGAINST_CHANGES),
    (12, "kind = 'add_member', as = 'promoted', on = 'spare', duration_ms = 12E", AGAINST_CHANGES),
    (6, "kind = 'rival_operators', on = 'any', duration_ms = [4E, 6E]", AGAINST_CHANGES),
];

pub fn draw(seed: u64) -> String {
    let mut draw = Seed(seed).child("incidents", 0).draws();
    let nodes = draw.one_of(&[3, 3, 3, 3, 4, 5]);
    let election = Election(draw.one_of(&[100, 200, 500]));
    let (faults, run_ms) = incidents(&mut draw, election);
    let users = Users::draw(&mut draw, false);
    let load = Load {
        election,
        run_ms,
        nodes,
        users,
        is_quick: false,
        may_rest: false,
        has_quota: false,
        is_busy: false,
        value_bytes: None,
    };
    let at_once = draw.one_of(&[1, 4]);
    let options = member_options(&mut draw, true);
    let fixed_limits = format!("{SHORT_TIMEOUTS}, deferred_proposals_max = {}", draw.one_of(&[4, 1_000, 1_000]));
    let log_tail_bytes = draw.one_of(&[64, 64, 64, 1_024]);
    let lines = [
        format!("run_ms = {run_ms}\nrecovery_phase_ms = 20E"),
        format!(
            "cluster = {{ nodes = {nodes}, spares = 1, heartbeat_ms = 0.2E, election_ms = 1E, jwt = {}, {}, \
             limits = {{ {} }} }}",
            users.has_jwts,
            options.fields.join(", "),
            limits(&mut draw, fixed_limits, log_tail_bytes, 0, at_once, options.computation_us).join(", "),
        ),
        format!(
            "network = {{ {}, latency_us_min = 300, latency_us_mean = {} }}",
            retransmissions(&mut draw, election).join(", "),
            draw.one_of(&[400, 1_000])
        ),
        format!("workload = {{ {} }}", load.draw(&mut draw, at_once).join(", ")),
        fault_list(&faults),
        "expect = { acknowledged_min = 100, under_fault_min = 1, must_take_effect = [] }\n".into(),
    ];
    scaled(&lines.join("\n"), election)
}

/// Picks the incidents of a run. Returns their faults, and the time at which the last one is over.
fn incidents(draw: &mut Draw, Election(ms): Election) -> (Vec<String>, u64) {
    let mut left: Vec<_> = DELAYS.iter().chain(&PROCEDURES).collect();
    let mut faults = Vec::new();
    let mut end_ms = 0;
    for _ in 0..INCIDENTS_PER_RUN {
        let (length, first, seconds) = left.swap_remove(draw.below(left.len() as u64) as usize);
        let from_ms = end_ms + CALM * ms + draw.below(ms);
        end_ms = from_ms + length * ms;
        faults.push(format!("{first}, at_ms = [{from_ms}], keep_quorum = false"));
        let second = draw.one_of(seconds);
        if !second.is_empty() {
            // It waits for its event from just before the first fault, which may cause that event at once.
            faults.push(format!("{second}, from_ms = {}, until_ms = {end_ms}, keep_quorum = false", from_ms - 1));
        }
    }
    (faults, end_ms)
}
