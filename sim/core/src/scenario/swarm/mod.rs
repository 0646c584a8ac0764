//! The swarm: a scenario of which only the claim is fixed. Everything else is drawn from the seed.
//!
//! The drawn scenario is text in the format of scenario files, and is read like one. `cargo sim run
//! scenarios/mixed/swarm.toml --seed N --dry-run` prints it. Faults that destroy data are not drawn together with
//! faults that stop nodes, because no cluster survives both.
mod fast;
mod storm;

use std::fmt::Write as _;

use super::World;
use crate::world::seed::{Draw, Seed};

/// The election timeout, in milliseconds. Most other times are drawn in proportion to it, so that elections and faults are
/// as frequent as the cluster can bear.
#[derive(Clone, Copy)]
struct Election(u64);

/// Access control is off in most runs.
#[derive(Clone, Copy, Default)]
struct Users {
    count: u64,
    has_jwts: bool,
    /// The weight of calls about users and roles.
    weight: u64,
}

impl Users {
    fn draw(draw: &mut Draw, is_quick: bool) -> Users {
        if is_quick || !draw.chance(18) {
            return Users::default();
        }
        // Each change makes all JWTs old, so that log-ins could take the place of all other calls.
        let has_jwts = draw.chance(30);
        Users { count: draw.between(1, 3), has_jwts, weight: if has_jwts { 6 } else { draw.one_of(&[6, 20, 60]) } }
    }
}

/// The text of the scenario with this seed, without the claim.
pub fn draw_for(world: World, seed: u64) -> String {
    match world {
        World::Full => draw(seed),
        World::Fast => fast::draw(seed),
    }
}

fn draw(seed: u64) -> String {
    let draws = |what| Seed(seed).child(what, 0).draws();
    let mut draw = draws("cluster");
    let nodes = draw.one_of(&[1, 2, 3, 3, 3, 3, 4, 5, 5, 7]);
    let spares = draw.between(0, 2).min(7 - nodes);
    // In a quick scenario only the heartbeats are slow. A task that nothing woke waits for the next one, which exceeds the
    // latency bound.
    let is_quick = draw.chance(15);
    let election = Election(if is_quick { 500 } else { draw.one_of(&[100, 100, 200, 200, 500]) });
    if nodes >= 3 && !is_quick && draws("storm").chance(storm::PERCENT) {
        return storm::draw(seed, nodes.min(5), election);
    }
    let run = draw.between(40, 80) * election.0;
    let mut text = format!("run_ms = {run}\nrecovery_phase_ms = {}\n", 30 * election.0);
    let users = Users::draw(&mut draws("users"), is_quick);
    if nodes >= 3 && draws("recovers").chance(50) {
        text += "recovers = 'quorum'\n";
    }
    // Writing to a String cannot fail.
    let _ = writeln!(
        text,
        "cluster = {{ nodes = {nodes}, spares = {spares}, heartbeat_ms = {}, election_ms = {}, jwt = {}, {}, limits = {{ {} }}, upkeep = {{ {} }} }}",
        if is_quick { 100 } else { election.0 / draw.one_of(&[5, 5, 5, 6, 7, 10]) },
        election.0,
        users.has_jwts,
        files(&mut draws("files"), is_quick).join(", "),
        limits(&mut draws("limits"), election, is_quick).join(", "),
        upkeep(&mut draws("upkeep"), election).join(", ")
    );
    let mut draw = draws("network");
    let (latency, loss) = (draw.one_of(&[400, 1_000, 5_000]), draw.one_of(&["0", "0", "0.5", "2"]));
    let loss = if is_quick { "0" } else { loss };
    let _ = writeln!(
        text,
        "network = {{ {}, latency_us_min = 300, latency_us_mean = {}, loss_percent = {loss} }}",
        retransmissions(&mut draws("retransmissions"), election).join(", "),
        if is_quick { 400 } else { latency.min(election.0 * 10) }
    );
    let sync = draws("disk").one_of(&[400, 2_000, 10_000]).min(election.0 * 10);
    let sync = if is_quick { 400 } else { sync };
    let _ = writeln!(text, "disk = {{ sync_us_min = 150, sync_us_mean = {sync} }}");
    if is_quick {
        text += "bounds.latency_ms = 60\n";
    }
    let faults = faults(&mut draws("faults"), nodes, spares, election);
    // A few faults could all fall into the clients' rests. Such a run would prove nothing.
    let may_rest = occurrences(&faults, run) >= 10;
    let workload = workload(&mut draws("workload"), election, run, nodes, is_quick, may_rest, users);
    let _ = writeln!(text, "workload = {{ {} }}", workload.join(", "));
    let faults = [faults, trial(&mut draws("trial"), election, run, is_quick || users.count > 0)].concat();
    let _ = writeln!(text, "faults = [\n{}\n]", faults.join(",\n"));
    // How much is acknowledged under such faults is unknown, but it is something if the cluster can spare a node.
    let under_fault_min = u8::from(nodes >= 3);
    let _ = writeln!(
        text,
        "expect = {{ acknowledged_min = 100, under_fault_min = {under_fault_min}, must_take_effect = [] }}"
    );
    text
}

/// Lost bytes are soon sent again, as usual. After that connections are as patient as those of Linux, or give up within the run.
fn retransmissions(draw: &mut Draw, Election(ms): Election) -> Vec<String> {
    let (retries, connect_retries) = draw.one_of(&[(15, 6), (15, 6), (7, 1)]);
    vec![
        format!("retransmission_ms = {}", ms / 5),
        format!("retransmission_ms_max = {}", draw.one_of(&[120_000, 120_000, 3 * ms])),
        format!("retries = {retries}"),
        format!("connect_retries = {connect_retries}"),
        format!("probe_ms = {}", draw.one_of(&[30_000, 30 * ms, 3 * ms])),
    ]
}

/// Options of the members that are neither limits nor timeouts. Files are small, so that they change often.
fn files(draw: &mut Draw, is_quick: bool) -> Vec<String> {
    let (turn_us, computation_us) = (draw.one_of(&[0, 20, 100, 1_000]), draw.one_of(&[0, 100, 1_000, 10_000]));
    vec![
        format!("segment_bytes = {}", draw.one_of(&[4_096, 8_192, 65_536])),
        format!("checkpoint_bytes = {}", draw.one_of(&[512, 2_048, 8_192, 65_536])),
        format!("files_kept = {}", draw.between(1, 5)),
        format!("long_reads = {}", draw.between(1, 4)),
        format!("watch_progress_ms = {}", draw.one_of(&[100, 500, 600_000])),
        format!("turn_us_mean = {}", if is_quick { 20 } else { turn_us }),
        format!("computation_us = {}", if is_quick { 100 } else { computation_us }),
        format!("monitored = {}", draw.chance(15) && !is_quick),
        format!("recorded_bytes = {}", if draw.chance(8) { draw.one_of(&[100, 2_000, 30_000]) } else { 0 }),
    ]
}

/// Each of [`SMALL_LIMITS`] is small in some runs, so that little data reaches it. The timeouts are in the same proportion to the
/// election timeout as by default.
fn limits(draw: &mut Draw, Election(ms): Election, is_quick: bool) -> Vec<String> {
    let mut limits = vec![
        format!("log_tail_bytes = {}", draw.one_of(&[64, 1_024, 8_192, 1_048_576])),
        format!("read_retry_ms = {}", ms / 2),
        format!("peer_redial_ms = {}", ms / 10),
        format!("peer_connect_timeout_ms = {ms}"),
        format!("peer_without_stream_ms = {ms}"),
        format!("peer_read_timeout_ms = {}", 5 * ms),
        format!("peer_healthy_after_ms = {}", 5 * ms),
        format!("directory_conflict_ms = {ms}"),
        format!("request_timeout_ms = {}", 5 * ms),
        format!("conf_change_timeout_ms = {}", 30 * ms),
        format!("removed_member_linger_ms = {}", 60 * ms),
        format!("join_timeout_ms = {}", 30 * ms),
        format!("snapshot_stall_timeout_ms = {}", 5 * ms),
        format!("snapshot_answer_timeout_ms = {}", 120 * ms),
        format!("checkpoint_retry_ms = {}", 10 * ms),
    ];
    for (name, small) in SMALL_LIMITS {
        let value = draw.one_of(&small);
        if draw.chance(25) && !is_quick {
            limits.push(format!("{name} = {value}"));
        }
    }
    limits
}

/// Limits with small values. Left out are those at which requests are rejected.
const SMALL_LIMITS: [(&str, [u64; 3]); 13] = [
    ("step_work_max", [1, 8, 64]),
    // With less, a new member would need longer to catch up than faults give it.
    ("append_bytes_max", [300, 1_000, 10_000]),
    ("appends_in_flight_max", [1, 2, 8]),
    ("uncommitted_bytes_max", [1, 100, 1_000]),
    // With less, a follower would take one entry in each heartbeat interval, and the load would be too much.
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

fn workload(
    draw: &mut Draw,
    election: Election,
    run_ms: u64,
    nodes: u64,
    is_quick: bool,
    may_rest: bool,
    users: Users,
) -> Vec<String> {
    let (at_once, bytes) = (draw.one_of(&[1, 1, 4, 20]), draw.one_of(&[0, 100, 2_000, 20_000]));
    let (at_once, bytes) = if is_quick { (1, 100) } else { (at_once, bytes) };
    let rests = draw.chance(20);
    // A run with a focus, as one with users, has the most calls, so that enough are left for the other checkers.
    let has_focus = draw.chance(15);
    // So does a small cluster whose clients rest, because it is down for half of the other time.
    let calls = if has_focus || users.count > 0 || rests && nodes < 3 { 1_000 } else { draw.between(400, 600) };
    vec![
        // So many that some of them use another member than one that a fault affects to the end.
        format!("clients = {}", draw.between(5, 10)),
        // Beside few members, a single watcher may try only spare machines.
        format!("watchers = {}", draw.between(if nodes < 3 { 3 } else { 1 }, 4)),
        format!("watches = {}", draw.between(1, 4)),
        format!("keys = {}", draw.one_of(&[1, 3, 6, 10, 50])),
        // Short runs have more calls a second, so that all runs have some hundreds of them.
        format!("ops_per_second = {}", calls * 1_000 / run_ms),
        // Most clusters have recovered by then. Small ones need these calls, because they may have been down for long.
        format!("late_rate_percent = {}", if nodes < 3 { 100 } else { 20 }),
        format!("calls_at_once = {at_once}"),
        // In half of the runs the clients wait long enough to hear why a member cannot serve them.
        format!("timeout_ms = {}", draw.one_of(&[5, 12]) * election.0),
        format!("keep_alive_ms = {}", 10 * election.0),
        format!("rest_ms = {}", if rests { draw.between(1, 5) * election.0 * u64::from(may_rest) } else { 0 }),
        format!("value_bytes_max = {bytes}"),
        // With fewer, faults and denials may leave none of them to check.
        format!("serializable_percent = {}", draw.between(25, 50)),
        format!("gateway_percent = {}", draw.one_of(&[0, 0, 0, 0, 10, 50])),
        format!("require_leader_percent = {}", draw.one_of(&[0, 0, 20])),
        "fragment_percent = 50".into(),
        format!("range_stream_percent = 10, users = {}", users.count),
        format!("mix = {{ auth = {}, {} }}", users.weight, mix(draw, has_focus).join(", ")),
    ]
}

/// Weights beside those of the common requests, which are about 100 together: the usual ones of each kind, and the one in a
/// run with its focus.
const MIX: [(&str, [u64; 3], u64); 7] = [
    ("txn", [5, 10, 20], 300),
    ("lease", [10, 15, 25], 300),
    ("compact", [1, 1, 4], 300),
    ("contest", [0, 0, 25], 300),
    ("maintenance", [4, 8, 16], 300),
    // Calls that disarm come on top. With more, an alarm would refuse nearly every write, and the run would prove nothing.
    ("alarm", [0, 0, 2], 20),
    ("rare", [2, 6, 16], 300),
];

fn mix(draw: &mut Draw, has_focus: bool) -> Vec<String> {
    let (focus, ..) = draw.one_of(&MIX);
    let weigh = |(kind, usual, focused): (&str, [u64; 3], u64)| {
        format!("{kind} = {}", if has_focus && kind == focus { focused } else { draw.one_of(&usual) })
    };
    MIX.map(weigh).into()
}

fn upkeep(draw: &mut Draw, Election(ms): Election) -> Vec<String> {
    let draw_time = |name| draw.chance(25).then(|| format!("{name} = {}", draw.between(2, 7) * ms));
    let times: Vec<_> =
        ["retention_ms", "compare_ms", "compare_compactions_ms"].into_iter().filter_map(draw_time).collect();
    [times, vec![format!("auto_repair = {}", draw.chance(40))]].concat()
}

/// Faults that neither stop nodes nor destroy their data. They are drawn together with all others. `5E` stands for five
/// election timeouts.
const MILD: [&str; 8] = [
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
const STOPPING: [&str; 15] = [
    "kind = 'power_loss'",
    "kind = 'power_loss', torn = false",
    "kind = 'kill'",
    "kind = 'stop'",
    "kind = 'pause'",
    "kind = 'slow_fsync', stalled = true",
    "kind = 'partition', shape = 'isolate'",
    "kind = 'partition', shape = 'one_way_in'",
    "kind = 'partition', shape = 'one_way_out'",
    "kind = 'fsync_error', files = 'log'",
    "kind = 'fsync_error', files = 'snapshots'",
    "kind = 'disk_full', files = 'all'",
    "kind = 'io_error', io = 'write', files = 'all'",
    "kind = 'one_io_error', io = 'entry', after = [0, 20]",
    "kind = 'one_io_error', io = 'sync', after = [0, 20]",
];
/// Changes by an operator.
const OPERATOR: [&str; 9] = [
    "kind = 'repair'",
    "kind = 'replace_member'",
    "kind = 'replace_member', as = 'voter'",
    "kind = 'update_peer_urls'",
    "kind = 'update_peer_urls', moves = true",
    "kind = 'unknown_address'",
    "kind = 'rival_operators'",
    "kind = 'refused_removal'",
    "kind = 'transfer_leadership'",
];
/// Changes that need a spare machine.
const ADDING: [&str; 6] = [
    "kind = 'add_member', as = 'promoted'",
    "kind = 'add_member', as = 'voter'",
    "kind = 'add_member', as = 'learner'",
    "kind = 'add_without_start'",
    "kind = 'add_without_start', learner = true",
    "kind = 'add_with_flags_of_new_cluster'",
];
/// Faults that destroy data. They are not drawn together with faults that stop nodes, nor with changes by an operator.
const DESTRUCTIVE: [&str; 7] = [
    "kind = 'bit_rot', files = 'all', sectors = [1, 3]",
    "kind = 'bit_rot', files = 'snapshots', sectors = [1, 9]",
    "kind = 'latent_sector_errors', files = 'all', sectors = [1, 5]",
    "kind = 'disk_rollback'",
    "kind = 'reprovision'",
    "kind = 'foreign_directory'",
    "kind = 'misdirected_write'",
];
/// Kinds that take effect in nearly every run for which they are drawn. Others may find nothing to do in a whole run, such as a
/// snapshot to damage or a member to remove.
const SURE: [&str; 9] = [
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

/// Whether the fault is of such a kind, and waits for no event.
fn is_sure(fault: &str) -> bool {
    SURE.iter().any(|kind| fault.contains(kind)) && !fault.contains("when = ")
}

/// Faults that harm no member, each with the most milliseconds that it may take. They come on top of the others.
const TRIALS: [(&str, u64); 4] = [
    ("kind = 'odd_requests', requests = [5, 30]", 3_000),
    ("kind = 'recovery_drill', rounds = [1, 5]", 2_000),
    ("kind = 'takeover_drill', rounds = 1", 2_000),
    ("kind = 'downgrade'", 10_000),
];

/// Triggers of a power loss.
const TRIGGERS: [&str; 12] = [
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

fn faults(draw: &mut Draw, nodes: u64, spares: u64, election: Election) -> Vec<String> {
    let mut faults: Vec<String> = Vec::new();
    let on = |draw: &mut Draw| match nodes {
        1 => "any",
        _ => draw.one_of(&["any", "leader", "leader", "follower", "rolling"]),
    };
    // The fault lasts up to `most` election timeouts each time, with at least `pause` more between two of them.
    let timed = |draw: &mut Draw, fault: &str, on: &str, most: u64, pause: u64| {
        let every = (most + pause + draw.between(1, 5)) * election.0;
        let (fault, most) = (scaled(fault, election), most * election.0);
        format!("{fault}, on = '{on}', every_ms = {every}, duration_ms = [{}, {most}]", most / 8)
    };
    for _ in 0..draw.between(0, 2) {
        let (fault, on, most) = (draw.one_of(&MILD), on(draw), draw.between(1, 8));
        faults.push(timed(draw, fault, on, most, 0));
    }
    if nodes >= 3 && draw.chance(25) {
        let (fault, on, most) = (draw.one_of(&DESTRUCTIVE), draw.one_of(&["any", "follower"]), draw.between(12, 16));
        // A leader gets no old disk, because the other members may not have all of its data.
        let on = if fault.contains("'disk_rollback'") { "follower" } else { on };
        faults.push(timed(draw, fault, on, most, 0));
    } else {
        let stopping = draw.between(1, 3);
        let longest = if nodes < 3 { 35 / (1 + stopping) } else { 15 };
        for _ in 0..stopping {
            // Some last so long that the others must have gone on without the target.
            let (fault, on, most) = (draw.one_of(&STOPPING), on(draw), draw.one_of(&[1, 2, 3, 4, 6, 15]));
            // A cluster of one node cannot be divided.
            let fault = if nodes == 1 && fault.contains("partition") { "kind = 'kill'" } else { fault };
            let fault = if nodes < 3 { format!("{fault}, keep_quorum = false") } else { fault.to_owned() };
            // Nobody serves the clients of a small cluster meanwhile, so all of these together leave them half of the time.
            let most = most.min(longest);
            faults.push(timed(draw, &fault, on, most, if nodes < 3 { stopping * most } else { 0 }));
        }
        if draw.chance(50) {
            let (trigger, times) = (draw.one_of(&TRIGGERS), draw.between(1, 10));
            faults.push(format!(
                "kind = 'power_loss', on = 'any', when = '{trigger}', times = {times}, duration_ms = [10, {}], \
                 keep_quorum = {}",
                2 * election.0,
                nodes >= 3
            ));
        }
        if nodes >= 2 && draw.chance(50) {
            let (fault, on) = (draw.one_of(&OPERATOR), draw.one_of(&["any", "leader", "follower"]));
            let fault = if nodes < 3 { format!("{fault}, keep_quorum = false") } else { fault.to_owned() };
            faults.push(timed(draw, &fault, on, 20, 0));
        }
        if spares > 0 && draw.chance(50) {
            let fault = draw.one_of(&ADDING);
            // A voter that never starts would cost a small cluster its quorum.
            let fault = if nodes < 3 && fault == "kind = 'add_without_start'" { ADDING[0] } else { fault };
            faults.push(timed(draw, fault, "spare", 20, 0));
        }
    }
    // A run without any effect of a fault would prove nothing.
    if !faults.iter().any(|fault| is_sure(fault)) {
        faults.push(timed(draw, "kind = 'reset_connections', links = 'all', period_ms = [1E, 5E]", "any", 2, 0));
    }
    let named = faults.into_iter().enumerate();
    named.map(|(number, fault)| format!("  {{ name = 'f{}', {fault} }}", number + 1)).collect()
}

/// None or one. In a quick scenario, long requests would delay other calls beyond its bound. With users, trials would be
/// denied, because they do not log in.
fn trial(draw: &mut Draw, Election(ms): Election, run_ms: u64, is_left_out: bool) -> Vec<String> {
    if is_left_out || !draw.chance(40) {
        return Vec::new();
    }
    let fitting: Vec<_> = TRIALS.into_iter().filter(|(_, duration_ms)| ms + duration_ms <= run_ms).collect();
    let (fault, duration_ms) = draw.one_of(&fitting);
    let at_ms = draw.between(ms, run_ms - duration_ms);
    vec![format!("  {{ name = 'trial', {fault}, on = 'any', at_ms = [{at_ms}], duration_ms = {duration_ms} }}")]
}

/// How often these faults come in a run, without those that wait for an event.
fn occurrences(faults: &[String], run_ms: u64) -> u64 {
    let every_ms = |fault: &String| fault.split_once("every_ms = ")?.1.split(',').next()?.parse::<u64>().ok();
    faults.iter().filter_map(every_ms).map(|every_ms| run_ms / every_ms).sum()
}

/// Replaces `5E` by five election timeouts in milliseconds, and so on from `1E` to `9E`.
fn scaled(fault: &str, election: Election) -> String {
    (1..10).fold(fault.to_owned(), |text, count| text.replace(&format!("{count}E"), &(count * election.0).to_string()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::scenario::Scenario;

    #[test]
    fn every_drawn_scenario_is_valid() {
        let mut texts = BTreeSet::new();
        for seed in 0..2_000 {
            let text = format!("claim = \"Nothing.\"\n{}", draw(seed));
            if let Err(error) = Scenario::parse("swarm", &text) {
                panic!("seed {seed}: {error}\n{text}");
            }
            texts.insert(text);
        }
        assert_eq!(texts.len(), 2_000, "two seeds draw the same scenario");
    }

    #[test]
    fn a_single_node_gets_no_partition() {
        let single: Vec<_> = (0..2_000).map(draw).filter(|text| text.contains("{ nodes = 1,")).collect();
        assert!(single.len() > 100);
        for text in single {
            assert!(!text.contains("'partition'"), "{text}");
        }
    }

    #[test]
    fn every_run_leaves_time_for_calls() {
        for seed in 0..2_000 {
            let drawn: toml::Table = draw(seed).parse().expect("valid TOML");
            let number = |value: &toml::Value| value.as_integer().expect("an integer");
            let faults =
                drawn["faults"].as_array().expect("an array").iter().filter(|fault| fault.get("every_ms").is_some());
            let stops = |fault: &&toml::Value| {
                let kind = format!("kind = {}", fault["kind"]).replace('"', "'");
                fault.get("keep_quorum").is_some() && STOPPING.iter().any(|fault| fault.starts_with(&kind))
            };
            // In thousandths of the time, on average.
            let down = faults.clone().filter(stops).map(|fault| {
                let duration = fault["duration_ms"].as_array().expect("a range").iter().map(number).sum::<i64>() / 2;
                1_000 * duration / number(&fault["every_ms"])
            });
            let is_small = number(&drawn["cluster"]["nodes"]) < 3;
            assert!(!is_small || down.sum::<i64>() <= 500, "seed {seed}: {:#?}", drawn["faults"]);

            let occurrences = faults.map(|fault| number(&drawn["run_ms"]) / number(&fault["every_ms"]));
            let rests = drawn["workload"].get("rest_ms").is_some_and(|ms| number(ms) > 0);
            assert!(!rests || occurrences.sum::<i64>() >= 10, "seed {seed}: {:#?}", drawn["faults"]);
        }
    }

    #[test]
    fn no_scenario_has_only_faults_that_may_miss() {
        for kind in ["one_io_error", "refused_removal", "latency", "loss", "pause"] {
            assert!(!is_sure(&format!("kind = '{kind}', on = 'any'")), "{kind}");
        }
        assert!(!is_sure("kind = 'power_loss', on = 'any', when = 'recovered'"));
        for seed in (0..2_000).chain([20261228100695, 20261227101613, 20261228811742]) {
            let text = draw(seed);
            let drawn: toml::Table = text.parse().expect("valid TOML");
            let run_ms = drawn["run_ms"].as_integer().expect("an integer") as u64;
            // Only a storm repeats a fault so often. Its members have peers, and keep them busy with elections.
            let is_of_storm = |fault: &str| {
                ["'latency'", "'pause'"].iter().any(|kind| fault.contains(kind))
                    && occurrences(&[fault.to_owned()], run_ms) >= 100
            };
            let mut faults = text.lines().filter(|line| line.contains("name = 'f"));
            assert!(faults.any(|fault| is_sure(fault) || is_of_storm(fault)), "{text}");
        }
    }

    #[test]
    fn only_followers_get_an_old_disk() {
        let all: String = (0..500).map(draw).collect();
        assert!(
            all.lines().filter(|line| line.contains("'disk_rollback'")).all(|line| line.contains("on = 'follower'"))
        );
    }

    #[test]
    fn every_listed_fault_is_drawn() {
        let all: String = (0..500).map(draw).collect();
        for fault in MILD.iter().chain(&STOPPING).chain(&OPERATOR).chain(&ADDING).chain(&DESTRUCTIVE) {
            // The text up to a drawn value, or all of it.
            let end = |start: &str| format!("{start}, on = ");
            let start = fault.split_once(" = [").map_or_else(|| end(fault), |(start, _)| format!("{start} = ["));
            // Small clusters have `keep_quorum` between the fault and its target.
            let is_drawn =
                |line: &str| line.contains("every_ms") && line.replace(", keep_quorum = false", "").contains(&start);
            assert!(all.lines().any(is_drawn), "{fault} is never drawn");
        }
        for (trial, _) in TRIALS {
            assert!(all.contains(trial), "{trial} is never drawn");
        }
        for trigger in &TRIGGERS {
            assert!(all.contains(&format!("when = '{trigger}'")), "{trigger} is never drawn");
        }
    }
}
