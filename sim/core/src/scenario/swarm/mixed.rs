//! Generates mixed runs, in which the settings and the load are chosen at random.
use detcd_world::seed::{Draw, Seed};

use super::{
    Election, fault_list, faults,
    load::{Load, Users},
    scaled,
    settings::{CHECKPOINT_SIZES, LOG_TAILS, USUAL_TIMEOUTS, limits, member_options, retransmissions, upkeep},
    themes::Theme,
};

/// Generates the text of a mixed scenario. Its faults come from `theme` if there is one, and from all faults otherwise.
pub fn draw(seed: u64, theme: Option<&Theme>) -> String {
    let draws = |what| Seed(seed).child(what, 0).draws();
    let mut draw = draws("cluster");
    let nodes = draw.one_of(theme.map_or(&[1, 2, 3, 3, 3, 3, 4, 5, 5, 7], |theme| theme.nodes));
    let spares = theme.map_or_else(|| draw.between(0, 2), |theme| theme.spares).min(7 - nodes);
    let own_limits = theme.and_then(|theme| theme.limits);
    // In a "quick" scenario everything is fast except the heartbeats. A task that misses a wake-up then waits for the
    // next heartbeat, which exceeds the latency bound and so reveals the bug.
    let is_quick = draw.chance(if theme.is_some() { 8 } else { 20 }) && own_limits.is_none();
    let election = Election(if is_quick { 500 } else { draw.one_of(&[100, 100, 200, 200, 500]) });
    let run_ms = draw.between(40, 80) * election.0;
    let users = Users::draw(&mut draws("users"), is_quick);
    let value_bytes = theme.and_then(|theme| theme.value_bytes);
    let has_quota = users.count == 0 && value_bytes.is_none() && draw.chance(14);
    // With a quota, values of 1,000 bytes fill it between two compactions.
    let value_bytes = value_bytes.or(has_quota.then_some(1_000));
    let log_tail_bytes = draw.one_of(theme.map_or(&LOG_TAILS, |theme| theme.log_tails));
    let small_percent = if is_quick || own_limits.is_some() { 0 } else { draw.one_of(&[15, 30, 30, 90]) };
    let mut faults = match theme {
        Some(theme) => theme.draw(&mut draws("faults"), election),
        None => faults::draw(&mut draws("faults"), nodes, spares, election),
    };
    // The clients may pause only if there are many faults. A few faults could all fall into the pauses, and such a run
    // would prove nothing.
    let may_rest = faults::occurrences(&faults, run_ms) >= 10;
    let is_busy = theme.is_some_and(|theme| theme.is_busy);
    let often = theme.map_or(&[][..], |theme| theme.often);
    let load = Load { election, run_ms, nodes, users, is_quick, may_rest, has_quota, is_busy, often, value_bytes };
    let mut workload = draws("workload");
    let at_once = load.draw_calls_at_once(&mut workload);
    let may_try = !is_quick && users.count == 0 && !has_quota;
    match theme.and_then(|theme| theme.trial) {
        Some(trial) => faults.extend(may_try.then(|| scaled(trial, election))),
        None => faults.extend(faults::trial(&mut draws("trial"), election, run_ms, !may_try)),
    }
    let options = member_options(&mut draws("files"), is_quick, &CHECKPOINT_SIZES);
    let timeouts = scaled(USUAL_TIMEOUTS, election);
    let fixed_limits = match own_limits {
        Some(own) => format!("{timeouts}, {own}"),
        None => timeouts,
    };
    let lines = [
        format!("run_ms = {run_ms}\nrecovery_phase_ms = {}", 30 * election.0),
        format!("recovers = '{}'", if nodes >= 3 && draw.chance(50) { "quorum" } else { "all" }),
        format!(
            "cluster = {{ nodes = {nodes}, spares = {spares}, heartbeat_ms = {}, election_ms = {}, jwt = {}, {}, {}, limits = {{ {} }}, upkeep = {{ {} }} }}",
            if is_quick { 100 } else { election.0 / draw.one_of(&[5, 5, 5, 6, 7, 10]) },
            election.0,
            users.has_jwts,
            raft_options(&mut draws("raft"), &faults),
            options.fields.join(", "),
            limits(&mut draws("limits"), fixed_limits, log_tail_bytes, small_percent, at_once, &options).join(", "),
            upkeep(&mut draws("upkeep"), election, has_quota).join(", ")
        ),
        speeds(&mut draws("speeds"), election, is_quick),
        format!("workload = {{ {} }}", load.draw(&mut workload, at_once).join(", ")),
        fault_list(&faults),
        // With random faults, the number of calls that succeed during a fault cannot be predicted. At least one must
        // succeed if the cluster can tolerate the loss of a node.
        format!(
            "expect = {{ acknowledged_min = 100, under_fault_min = {}, must_take_effect = [] }}\n",
            u8::from(nodes >= 3)
        ),
    ];
    lines.join("\n")
}

/// Picks the options of Raft. A rare value comes only with the faults that test it.
fn raft_options(draw: &mut Draw, faults: &[String]) -> String {
    let has_any = |kinds: &[&str]| faults.iter().any(|fault| kinds.iter().any(|kind| fault.contains(kind)));
    let isolates = has_any(&["'partition'", "'flapping'", "'pause'"]);
    let pre_vote = !(isolates && draw.chance(20));
    let adds_learners = has_any(&["'add_member'", "'add_without_start'", "'replace_member'"]);
    let learners_max = if adds_learners && draw.chance(50) { 2 } else { 1 };
    format!("pre_vote = {pre_vote}, learners_max = {learners_max}, vary_flags = {}", draw.chance(40))
}

/// Picks the speeds of the network and of the disks.
fn speeds(draw: &mut Draw, election: Election, is_quick: bool) -> String {
    let retransmissions = retransmissions(draw, election).join(", ");
    let latency = if is_quick { 400 } else { draw.one_of(&[400, 1_000, 5_000]).min(election.0 * 10) };
    let loss = if is_quick { "0" } else { draw.one_of(&["0", "0", "0.5", "2"]) };
    let sync = if is_quick { 400 } else { draw.one_of(&[400, 2_000, 10_000]).min(election.0 * 10) };
    format!(
        "network = {{ {retransmissions}, latency_us_min = 300, latency_us_mean = {latency}, loss_percent = {loss} }}\n\
         disk = {{ sync_us_min = 150, sync_us_mean = {sync} }}{}",
        if is_quick { "\nbounds.latency_ms = 60" } else { "" }
    )
}
