//! Runs in which one incident follows another. The incidents are drawn without replacement from the tables below.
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
    settings::{CHECKPOINT_SIZES, limits, member_options, retransmissions, upkeep},
};

/// Short timeouts for the members. A fault can outlast them, and a member gives up while clients and operators are
/// still waiting. `E` is the election timeout. A request times out after `3E`, because the member adds `2E`.
const SHORT_TIMEOUTS: &str = "read_retry_ms = 0.5E, peer_redial_ms = 0.1E, peer_connect_timeout_ms = 1E, \
    peer_without_stream_ms = 1E, peer_read_timeout_ms = 5E, peer_healthy_after_ms = 2E, directory_conflict_ms = 1E, \
    request_timeout_ms = 1E, conf_change_timeout_ms = 3.4E, removed_member_linger_ms = 10E, join_timeout_ms = 30E, \
    snapshot_stall_timeout_ms = 2E, checkpoint_retry_ms = 2E";

const INCIDENTS_PER_RUN: usize = 7;
/// The election timeouts between two incidents.
const CALM: u64 = 8;

/// An incident: `(length in election timeouts, first fault, candidates for the second fault)`. One candidate is drawn.
///
/// - A prefix such as `+6E` is the delay after the first fault. Without one, the fault waits for its `when` event.
/// - An empty candidate means no second fault.
/// - A semicolon separates two faults that are both injected.
/// - The target `added` is the spare machine.
/// - An incident or a candidate that is listed twice is drawn twice as often.
type Incident = (u64, &'static str, &'static [&'static str]);

const ALONE: &[&str] = &[""];

/// Delays that end just after a timeout. The member has given up by then, and the work still succeeds. A leader gives
/// up on its disk after `1E` and `2E`, a connection attempt ends after `2E`, and a silent connection after `5E`.
const DELAYS: [Incident; 13] = [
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
    (1, "kind = 'pause', on = 'leader', duration_ms = [0.6E, 1E]", ALONE),
    (8, "kind = 'flapping', down_ms = [1.5E, 3.2E], up_ms = [0.1E, 0.8E], on = 'any', duration_ms = 8E", ALONE),
    (7, "kind = 'half_open', period_ms = [1, 3], on = 'follower', duration_ms = [5.2E, 7E]", ALONE),
];

/// What strikes the snapshot that a follower needs after an absence. Its transfer may stall for `2E`, and in some runs
/// its answer may take only `3E`.
const AGAINST_SNAPSHOTS: &[&str] = &[
    "kind = 'partition', when = 'snapshot_sent', on = 'follower', duration_ms = [2E, 3.4E]",
    "kind = 'pause', when = 'snapshot_received', duration_ms = [2E, 3.6E]",
    "kind = 'slow_fsync', stalled = true, when = 'peer_connected', duration_ms = [3E, 4E]",
    "kind = 'reset_connections', when = 'snapshot_sent', times = 2, period_ms = [1, 3], duration_ms = 4",
    "kind = 'half_open', when = 'snapshot_sent', times = 2, period_ms = [1, 3], duration_ms = 4",
    "kind = 'half_open', when = 'snapshot_received', times = 2, period_ms = 1, duration_ms = 2",
    "kind = 'power_loss', when = 'snapshot_sent', duration_ms = [0.5E, 3E]",
    "kind = 'stop', when = 'snapshot_received', duration_ms = [1E, 3E]",
    "kind = 'slow_fsync', extra_ms = [0.1E, 0.6E], when = 'recovered', duration_ms = [2E, 4E]",
    "kind = 'snapshot_corruption', when = 'snapshot_sent', on = 'all', duration_ms = [0.2E, 1E]",
    "kind = 'disk_full', files = 'snapshots', when = 'recovered', duration_ms = [1E, 2E]",
    "kind = 'power_loss', when = 'before fsync 2 after log_restarted', duration_ms = [10, 1E]",
    "kind = 'power_loss', when = 'snapshot_installed', duration_ms = [10, 1E]",
];
/// What overtakes a checkpoint whose files are slow, while the WAL is not.
const AGAINST_CHECKPOINTS: &[&str] = &[
    "+1E kind = 'reset_connections', period_ms = 2, on = 'n2', duration_ms = [1.5E, 2.5E]",
    "+1E kind = 'reset_connections', period_ms = 2, on = 'n2', duration_ms = [1.5E, 2.5E]",
    "+2E kind = 'stop', on = 'n2', duration_ms = [1E, 6E]",
    "+2E kind = 'repair', on = 'n2', duration_ms = 6E",
];
/// What strikes a change of the leader.
const AGAINST_HANDOVERS: &[&str] = &[
    "",
    "",
    "kind = 'reset_connections', when = 'leader_transfer_started', times = 2, period_ms = 10, duration_ms = 1",
    "kind = 'partition', shape = 'one_way_out', when = 'leader_transfer_started', duration_ms = [0.5E, 2E]",
    "kind = 'pause', when = 'leader_transfer_started', by = 'leader', on = 'follower', duration_ms = [0.5E, 2E]",
    "kind = 'stop', when = 'leader_transfer_started', by = 'leader', on = 'follower', duration_ms = [1E, 3E]",
];
/// What makes a conf change outlast its timeout, or lose its answer.
const AGAINST_CHANGES: &[&str] = &[
    "",
    "",
    "kind = 'stop', when = 'conf_change_appended', on = 'leader', duration_ms = [1E, 7E]",
    "kind = 'reset_connections', when = 'conf_change_appended', on = 'leader', times = 3, period_ms = 10, duration_ms = 1",
    "kind = 'reset_connections', when = 'conf_change_appended', on = 'leader', times = 3, period_ms = 10, duration_ms = 1",
    "kind = 'slow_fsync', stalled = true, when = 'conf_change_appended', duration_ms = [3E, 4E]",
    "kind = 'partition', when = 'conf_change_appended', on = 'leader', duration_ms = [3E, 4E]",
    "kind = 'pause', when = 'conf_change_applied', on = 'leader', duration_ms = [3E, 4E]",
];

/// What keeps a leader from handing over before its removal, or from telling the others that the removal is committed.
const AGAINST_OWN_REMOVALS: &[&str] = &[
    "",
    "kind = 'pause', when = 'leader_transfer_started', by = 'leader', on = 'follower', duration_ms = 1.2E; \
     kind = 'partition', when = 'conf_change_applied', on = 'leader', duration_ms = [2E, 4E]",
    "kind = 'pause', when = 'leader_transfer_started', by = 'leader', on = 'follower', duration_ms = 1.2E; \
     kind = 'power_loss', when = 'conf_change_applied', on = 'leader', duration_ms = [10, 2E]",
    "kind = 'pause', when = 'leader_transfer_started', by = 'leader', on = 'follower', duration_ms = 1.2E",
];

/// Faults for a new member that is never promoted.
const FOR_LEARNERS: &[&str] = &[
    "+9E kind = 'recovery_drill', rounds = 1, on = 'learner', duration_ms = 10",
    "+9E kind = 'recovery_drill', rounds = 1, on = 'learner', duration_ms = 10; \
     +10E kind = 'stop', on = 'leader', duration_ms = 2E",
    "+9E kind = 'power_loss', on = 'learner', duration_ms = [10, 2E]",
];

/// Faults which check that a learner does not count toward a quorum.
const BESIDE_LEARNERS: &[&str] = &[
    "+2E kind = 'refused_removal', on = 'any', duration_ms = 11E",
    "+2E kind = 'partition', shape = 'halves', on = 'leader', duration_ms = [3E, 8E]",
];
/// A restart shows what an error has left on the disk.
const RESTART: &[&str] = &["+4.1E kind = 'kill', on = 'all', duration_ms = 10"];

/// Procedures of several steps, one of which fails.
const PROCEDURES: [Incident; 24] = [
    (
        5,
        "kind = 'one_io_error', io = 'entry', files = 'snapshots', after = [1, 3], on = 'all', duration_ms = 4E",
        RESTART,
    ),
    (20, "kind = 'add_member', as = 'learner', on = 'spare', duration_ms = 20E", BESIDE_LEARNERS),
    (
        9,
        "kind = 'slow_fsync', files = 'snapshots', extra_ms = [4E, 6E], on = 'n2', duration_ms = 2E",
        AGAINST_CHECKPOINTS,
    ),
    (13, "kind = 'replace_member', as = 'learner', on = 'follower', duration_ms = 8E", FOR_LEARNERS),
    (8, "kind = 'reset_connections', period_ms = 2, on = 'follower', duration_ms = [2E, 3E]", AGAINST_SNAPSHOTS),
    (8, "kind = 'kill', on = 'follower', duration_ms = [2E, 3E]", AGAINST_SNAPSHOTS),
    (8, "kind = 'power_loss', on = 'follower', duration_ms = [2E, 3E]", AGAINST_SNAPSHOTS),
    (8, "kind = 'stop', on = 'follower', duration_ms = [2E, 3E]", AGAINST_SNAPSHOTS),
    (5, "kind = 'disk_full', files = 'snapshots', on = 'any', duration_ms = [3E, 5E]", ALONE),
    (5, "kind = 'fsync_error', files = 'snapshots', on = 'any', duration_ms = [3E, 5E]", ALONE),
    (7, "kind = 'stop', on = 'leader', duration_ms = [1E, 7E]", AGAINST_HANDOVERS),
    (7, "kind = 'stop', on = 'all', duration_ms = [1E, 7E]", AGAINST_HANDOVERS),
    (4, "kind = 'transfer_leadership', on = 'follower', duration_ms = [1E, 4E]", AGAINST_HANDOVERS),
    (14, "kind = 'replace_member', on = 'leader', duration_ms = 14E", AGAINST_HANDOVERS),
    (6, "kind = 'slow_fsync', stalled = true, on = 'leader', duration_ms = [3E, 5E]", AGAINST_HANDOVERS),
    (14, "kind = 'replace_member', asks_target = true, on = 'leader', duration_ms = 14E", AGAINST_OWN_REMOVALS),
    (14, "kind = 'replace_member', asks_target = true, keep_data = true, on = 'any', duration_ms = 14E", ALONE),
    (20, "kind = 'update_peer_urls', moves = true, on = 'any', duration_ms = 20E", ALONE),
    (12, "kind = 'unknown_address', on = 'any', duration_ms = 12E", ALONE),
    (6, "kind = 'repair', on = 'any', duration_ms = 6E", AGAINST_HANDOVERS),
    (14, "kind = 'replace_member', on = 'follower', duration_ms = 14E", AGAINST_CHANGES),
    (12, "kind = 'add_member', as = 'promoted', on = 'spare', duration_ms = 12E", AGAINST_CHANGES),
    (12, "kind = 'add_member', as = 'promoted', on = 'spare', duration_ms = 12E", AGAINST_CHANGES),
    (6, "kind = 'rival_operators', on = 'any', duration_ms = [4E, 6E]", AGAINST_CHANGES),
];

/// What an operator does in the middle of an outage.
const DURING_OUTAGES: &[&str] = &[
    "+0.5E kind = 'stop', on = 'leader', duration_ms = 7E",
    "+2E kind = 'stop', on = 'any', duration_ms = 7E",
    "+0.5E kind = 'transfer_leadership', on = 'follower', duration_ms = 5E",
    "+1E kind = 'rival_operators', on = 'any', duration_ms = 5E",
    "+6E kind = 'replace_member', on = 'any', duration_ms = 12E",
    "+6E kind = 'replace_member', on = 'follower', duration_ms = 12E",
    "+6E kind = 'add_member', as = 'voter', on = 'spare', duration_ms = 12E",
    "+1E kind = 'kill', on = 'all', duration_ms = 10",
];
/// What happens to a member that a follower does not know, because it was cut off when the member was added.
const FOR_STRANGERS: &[&str] = &["+0.1E kind = 'add_member', as = 'voter', on = 'spare', duration_ms = 26E; \
     +3E kind = 'transfer_leadership', on = 'added', duration_ms = 2E"];
/// What happens to a member that has restarted without a quorum.
const AFTER_LONELY_STARTS: &[&str] = &[
    "+0.5E kind = 'kill', on = 'n1', duration_ms = 10",
    "+0.5E kind = 'power_loss', on = 'n1', duration_ms = 10; +3E kind = 'stop', on = 'n1', duration_ms = 7E",
];
/// What strikes the election that follows the loss of the leader.
const AGAINST_ELECTIONS: &[&str] = &[
    "",
    "kind = 'power_loss', when = 'role_changed', on = 'leader', duration_ms = [10, 2E]",
    "kind = 'partition', when = 'role_changed', on = 'leader', duration_ms = [1E, 4E]",
    "kind = 'stop', when = 'recovered', duration_ms = [1E, 3E]",
];

/// Outages, during which something else happens.
const OUTAGES: [Incident; 8] = [
    (27, "kind = 'partition', on = 'follower', duration_ms = 6E", FOR_STRANGERS),
    (10, "kind = 'partition', on = 'n1', duration_ms = [8E, 10E]", AFTER_LONELY_STARTS),
    (18, "kind = 'partition', on = 'any', duration_ms = [8E, 10E]", DURING_OUTAGES),
    (18, "kind = 'partition', on = 'leader', duration_ms = [8E, 10E]", DURING_OUTAGES),
    (18, "kind = 'power_loss', on = 'any', duration_ms = [8E, 10E]", DURING_OUTAGES),
    (6, "kind = 'power_loss', on = 'leader', duration_ms = [10, 4E]", AGAINST_ELECTIONS),
    (6, "kind = 'kill', on = 'leader', duration_ms = [10, 4E]", AGAINST_ELECTIONS),
    (3, "kind = 'reset_connections', links = 'clients', period_ms = [5, 1E], on = 'all', duration_ms = 3E", ALONE),
];

pub fn draw(seed: u64) -> String {
    let mut draw = Seed(seed).child("incidents", 0).draws();
    let nodes = draw.one_of(&[3, 3, 3, 3, 4, 5]);
    let election = Election(draw.one_of(&[100, 200, 500]));
    let (faults, run_ms) = incidents(&mut draw, election);
    let faults = fault_list(&faults).replace("'added'", &format!("'n{}'", nodes + 1));
    // The load is light, so a fault finds a snapshot or a checkpoint to strike only if the members make many.
    let needs_snapshots = faults.contains("snapshot") || AGAINST_SNAPSHOTS.iter().any(|fault| faults.contains(fault));
    // Drills do not log in.
    let users = if faults.contains("drill") { Users::default() } else { Users::draw(&mut draw, false) };
    let load = Load {
        election,
        run_ms,
        nodes,
        users,
        is_quick: false,
        may_rest: false,
        has_quota: false,
        is_busy: false,
        often: &[],
        value_bytes: None,
    };
    let at_once = draw.one_of(&[1, 4]);
    let options = member_options(&mut draw, true, if needs_snapshots { &[512] } else { &CHECKPOINT_SIZES });
    let fixed_limits = format!(
        "{SHORT_TIMEOUTS}, snapshot_answer_timeout_ms = {}, deferred_proposals_max = {}",
        draw.one_of(&["3E", "120E"]),
        draw.one_of(&[4, 1_000, 1_000, 1_000, 1_000]),
    );
    let log_tail_bytes = if needs_snapshots { 64 } else { draw.one_of(&[64, 1_024, 1_048_576]) };
    // Beside a learner that stays, later incidents need room for another one.
    let learners_max = if faults.contains("'replace_member', as = 'learner'") { 2 } else { 1 };
    let lines = [
        format!("run_ms = {run_ms}\nrecovery_phase_ms = 20E"),
        format!(
            "cluster = {{ nodes = {nodes}, spares = 1, heartbeat_ms = 0.2E, election_ms = 1E, jwt = {}, {}, \
             learners_max = {learners_max}, limits = {{ {} }}, upkeep = {{ {} }} }}",
            users.has_jwts,
            options.fields.join(", "),
            limits(&mut draw, fixed_limits, log_tail_bytes, 0, at_once, &options).join(", "),
            upkeep(&mut draw, election, false).join(", "),
        ),
        format!(
            "network = {{ {}, latency_us_min = 300, latency_us_mean = {} }}",
            retransmissions(&mut draw, election).join(", "),
            draw.one_of(&[400, 1_000])
        ),
        format!("workload = {{ {} }}", load.draw(&mut draw, at_once).join(", ")),
        faults,
        "expect = { acknowledged_min = 100, under_fault_min = 1, must_take_effect = [] }\n".into(),
    ];
    scaled(&lines.join("\n"), election)
}

/// Picks the incidents of a run. Returns their faults, and the time at which the last one is over.
fn incidents(draw: &mut Draw, Election(ms): Election) -> (Vec<String>, u64) {
    let mut left: Vec<_> = DELAYS.iter().chain(&PROCEDURES).chain(&OUTAGES).collect();
    let mut faults = Vec::new();
    let mut end_ms = 0;
    for _ in 0..INCIDENTS_PER_RUN {
        let (length, first, candidates) = left.swap_remove(draw.below(left.len() as u64) as usize);
        let from_ms = end_ms + CALM * ms + draw.below(ms);
        end_ms = from_ms + length * ms;
        faults.push(format!("{first}, at_ms = [{from_ms}], keep_quorum = false"));
        for second in draw.one_of(candidates).split_terminator("; ") {
            if let Some((lag, second)) = second.strip_prefix('+').and_then(|rest| rest.split_once(' ')) {
                let lag_ms: u64 = scaled(lag, Election(ms)).parse().expect("a number of election timeouts");
                faults.push(format!("{second}, at_ms = [{}], keep_quorum = false", from_ms + lag_ms));
            } else {
                // It waits for its event from just before the first fault, which may cause that event at once.
                faults.push(format!("{second}, from_ms = {}, until_ms = {end_ms}, keep_quorum = false", from_ms - 1));
            }
        }
    }
    (faults, end_ms)
}
