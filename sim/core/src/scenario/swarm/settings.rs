//! The settings of members and of their network.
use detcd_world::seed::Draw;

use super::Election;

/// Picks the retransmission settings. The first retransmission comes soon, as usual. After that, connections either
/// retry as long as Linux does, or give up within the run.
pub fn retransmissions(draw: &mut Draw, Election(ms): Election) -> Vec<String> {
    let (retries, connect_retries) = draw.one_of(&[(15, 6), (15, 6), (7, 1)]);
    vec![
        format!("retransmission_ms = {}", ms / 5),
        format!("retransmission_ms_max = {}", draw.one_of(&[120_000, 120_000, 3 * ms])),
        format!("retries = {retries}"),
        format!("connect_retries = {connect_retries}"),
        format!("probe_ms = {}", draw.one_of(&[30_000, 30 * ms, 3 * ms])),
    ]
}

/// Options of the members that are neither limits nor timeouts.
pub struct MemberOptions {
    pub fields: Vec<String>,
    turn_us: u64,
    computation_us: u64,
}

/// The usual values of `checkpoint_bytes`.
pub const CHECKPOINT_SIZES: [u64; 4] = [512, 2_048, 8_192, 65_536];

/// Picks the members' options. The size limits are small, so that WAL segments rotate and checkpoints happen often.
pub fn member_options(draw: &mut Draw, is_quick: bool, checkpoint_sizes: &[u64]) -> MemberOptions {
    let turn_us = draw.one_of(&[0, 20, 100, 1_000]);
    let turn_us = if is_quick { 20 } else { turn_us };
    let computation_us = draw.one_of(&[0, 100, 1_000, 10_000]);
    let computation_us = if is_quick { 100 } else { computation_us };
    let fields = vec![
        format!("segment_bytes = {}", draw.one_of(&[4_096, 8_192, 65_536])),
        format!("checkpoint_bytes = {}", draw.one_of(checkpoint_sizes)),
        format!("files_kept = {}", draw.between(1, 5)),
        format!("long_reads = {}", draw.between(1, 4)),
        format!("watch_progress_ms = {}", draw.one_of(&[100, 500, 600_000])),
        format!("turn_us_mean = {turn_us}"),
        format!("computation_us = {computation_us}"),
        format!("monitored = {}", draw.chance(15) && !is_quick),
        format!("recorded_bytes = {}", if draw.chance(8) { draw.one_of(&[100, 2_000, 30_000]) } else { 0 }),
    ];
    MemberOptions { fields, turn_us, computation_us }
}

/// The members' timeouts, in the same proportion to the election timeout as by default.
pub const USUAL_TIMEOUTS: &str = "read_retry_ms = 0.5E, peer_redial_ms = 0.1E, peer_connect_timeout_ms = 1E, \
    peer_without_stream_ms = 1E, peer_read_timeout_ms = 5E, peer_healthy_after_ms = 5E, directory_conflict_ms = 1E, \
    request_timeout_ms = 5E, conf_change_timeout_ms = 30E, removed_member_linger_ms = 60E, join_timeout_ms = 30E, \
    snapshot_stall_timeout_ms = 5E, snapshot_answer_timeout_ms = 120E, checkpoint_retry_ms = 10E";

/// Picks the limits. Each of [`SMALL_LIMITS`] is lowered with the probability `small_percent`, so that even a small
/// workload hits it. `fixed` are the limits that the caller has chosen.
pub fn limits(
    draw: &mut Draw,
    fixed: String,
    log_tail_bytes: u64,
    small_percent: u64,
    calls_at_once: u64,
    options: &MemberOptions,
) -> Vec<String> {
    let mut limits = vec![format!("log_tail_bytes = {log_tail_bytes}"), fixed];
    for (name, small) in SMALL_LIMITS {
        let value = draw.one_of(&small);
        // A member that installs a snapshot may never answer a long write that the snapshot covers, and the next write
        // waits for that answer. No latency bound covers this wait. So `parallel_write_work_max` is lowered only
        // together with the longest log tail, which makes snapshots rare.
        let may_be_small = name != "parallel_write_work_max" || log_tail_bytes == LOG_TAILS[3];
        // When these two limits are low, only one write passes in each round trip. A hundred concurrent writes would
        // then exceed the latency bound, through no fault of the store.
        let overloads = ["parallel_write_work_max", "uncommitted_bytes_max"].contains(&name) && calls_at_once > 4;
        // A leader pauses for two ticks after a long write if a tick has passed during that write. With slow
        // computations this is common, and ten writes then exceed the latency bound.
        let is_too_slow = name == "parallel_write_work_max" && options.computation_us > 1_000;
        // With a low `step_work_max`, a member frees only a few compacted records in each turn. If turns are slow, a
        // physical compaction then exceeds the latency bound.
        let has_slow_turns = name == "step_work_max" && options.turn_us > 100;
        if draw.chance(small_percent) && may_be_small && !overloads && !is_too_slow && !has_slow_turns {
            limits.push(format!("{name} = {value}"));
        }
    }
    limits
}

pub const LOG_TAILS: [u64; 4] = [64, 1_024, 8_192, 1_048_576];

/// The limits that a run may lower, each with some small values. The list leaves out limits whose small values would
/// make a healthy member drop messages, or reject all writes for a long time.
pub const SMALL_LIMITS: [(&str, [u64; 3]); 16] = [
    ("step_work_max", [1, 3, 16]),
    ("parallel_write_work_max", [1, 3, 16]),
    ("pending_proposals_max", [8, 16, 64]),
    ("pending_reads_max", [8, 16, 64]),
    // The values are not lower than this, because a new member would then need longer to catch up than the faults
    // allow.
    ("append_bytes_max", [300, 1_000, 10_000]),
    ("appends_in_flight_max", [1, 2, 8]),
    ("uncommitted_bytes_max", [1, 100, 1_000]),
    // The values are not lower than this, because a follower would then take only one entry in each heartbeat interval,
    // and could not keep up with the load.
    ("pending_writes_bytes_max", [200, 500, 2_000]),
    ("pending_read_index_max", [1, 2, 4]),
    ("watch_stream_bytes_max", [1, 200, 2_000]),
    ("watch_slice_records_max", [1, 3, 20]),
    ("watch_slice_bytes_max", [1, 200, 2_000]),
    ("watch_updates_max", [1, 2, 8]),
    ("watch_updates_per_step_max", [1, 2, 8]),
    ("inline_range_keys_max", [1, 3, 5]),
    ("checkpoint_backlog_max", [1, 10, 100]),
];

/// Picks the upkeep settings. With a quota the leader always compacts, because nothing else would end the NOSPACE
/// alarm.
pub fn upkeep(draw: &mut Draw, Election(ms): Election, has_quota: bool) -> Vec<String> {
    let draw_time = |name| {
        (draw.chance(30) || has_quota && name == "retention_ms")
            .then(|| format!("{name} = {}", draw.between(2, 7) * ms))
    };
    let times: Vec<_> =
        ["retention_ms", "compare_ms", "compare_compactions_ms"].into_iter().filter_map(draw_time).collect();
    let flags = [("auto_repair", 40), ("compare_at_start", 20)]
        .map(|(name, percent)| format!("{name} = {}", draw.chance(percent)));
    let quota = has_quota.then(|| format!("quota_bytes = {}", draw.between(22_000, 24_000)));
    times.into_iter().chain(flags).chain(quota).collect()
}
