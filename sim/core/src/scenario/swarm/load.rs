//! Picks the clients' load for a mixed run. A feature that is enabled is used often, so that its rare cases occur too.
use detcd_world::seed::Draw;

use super::Election;

/// The access control settings of a run. It is off in most runs.
#[derive(Clone, Copy, Default)]
pub struct Users {
    pub count: u64,
    pub has_jwts: bool,
    /// The weight of calls about users and roles.
    weight: u64,
}

impl Users {
    pub fn draw(draw: &mut Draw, is_quick: bool) -> Users {
        if is_quick || !draw.chance(25) {
            return Users::default();
        }
        // Each change to users or roles invalidates all JWTs. With JWTs these changes get a low weight, because logins
        // could otherwise crowd out all other calls.
        let has_jwts = draw.chance(30);
        Users { count: draw.between(1, 3), has_jwts, weight: if has_jwts { 6 } else { draw.one_of(&[6, 20, 60]) } }
    }
}

/// The properties of the rest of the scenario that its load depends on.
pub struct Load {
    pub election: Election,
    pub run_ms: u64,
    pub nodes: u64,
    pub users: Users,
    pub is_quick: bool,
    /// Whether the clients may pause their load now and then. This is allowed if the run has so many faults that some
    /// of them will occur outside the pauses.
    pub may_rest: bool,
    /// Whether there is a quota, so that the data must stay small.
    pub has_quota: bool,
    /// Whether the run has many clients that work on few keys and time out quickly. With many clients, each side of a
    /// partition has some.
    pub is_busy: bool,
    /// The kinds of requests that the faults are meant to hit.
    pub often: &'static [&'static str],
    /// The length of the longest value, if the faults or the limits need a certain one.
    pub value_bytes: Option<u64>,
}

impl Load {
    /// Picks how many calls a client may have open.
    pub fn draw_calls_at_once(&self, draw: &mut Draw) -> u64 {
        if self.is_quick { 1 } else { draw.one_of(if self.is_busy { &[20] } else { &[1, 1, 4, 20] }) }
    }

    pub fn draw(&self, draw: &mut Draw, at_once: u64) -> Vec<String> {
        let Load {
            election: Election(ms),
            run_ms,
            nodes,
            users,
            is_quick,
            may_rest,
            has_quota,
            is_busy,
            often,
            value_bytes,
        } = *self;
        let bytes = value_bytes.unwrap_or_else(|| if is_quick { 100 } else { draw.one_of(&[0, 100, 2_000, 20_000]) });
        let rests = draw.chance(20);
        let has_edges = draw.chance(60);
        let keys = match (is_busy || has_quota, has_edges) {
            (true, _) => draw.between(1, 4),
            (false, true) => draw.one_of(&[4, 7, 10, 16]),
            (false, false) => draw.one_of(&[1, 3, 6, 10, 50]),
        };
        // A run may focus on one kind of request. Such a run, like a run with users, gets the highest number of calls,
        // so that enough calls of other kinds remain for the other checkers.
        let has_focus = draw.chance(35);
        // A cluster of one or two nodes whose clients pause also gets the highest number of calls, because the cluster
        // is down for half of the time in which the clients are active.
        let calls = if has_focus || is_busy || value_bytes.is_some() || users.count > 0 || rests && nodes < 3 {
            1_000
        } else {
            draw.between(400, 600)
        };
        let often = [often, if users.count > 0 { &WITH_USERS } else { &[] }].concat();
        vec![
            // There are enough clients that some of them are connected to healthy members, even if one member has a
            // fault until the end of the run.
            format!("clients = {}", if is_busy { 14 } else { draw.between(5, 10) }),
            // Small clusters get at least three watchers, because a single watcher might only ever try spare machines.
            format!("watchers = {}", draw.between(if nodes < 3 { 3 } else { 1 }, 4)),
            format!("watches = {}", draw.between(1, 4)),
            format!("keys = {keys}, edges = {has_edges}"),
            // Shorter runs get a higher rate, so that every run has several hundred calls.
            format!("ops_per_second = {}", calls * 1_000 / run_ms),
            // This rate applies late in the recovery phase, when most clusters have already recovered. Clusters of one
            // or two nodes keep the full rate, because they may have been down for a long time.
            format!("late_rate_percent = {}", if nodes < 3 { 100 } else { 20 }),
            format!("calls_at_once = {at_once}"),
            // Busy clients time out quickly. In half of the other runs, the clients wait long enough to get the error
            // with which a member says why it cannot serve them.
            format!("timeout_ms = {}", if is_busy { 3 } else { draw.one_of(&[5, 12]) } * ms),
            format!("keep_alive_ms = {}", 10 * ms),
            format!("rest_ms = {}", if rests && may_rest { draw.between(1, 5) * ms } else { 0 }),
            format!("value_bytes_max = {bytes}"),
            format!("kept_revisions_max = {}", draw.one_of(&[8, 30, 200, 200])),
            // With a lower share of serializable reads, faults and denials could make all of them fail, and leave none
            // to check.
            format!("serializable_percent = {}", draw.between(25, 50)),
            format!("gateway_percent = {}", draw.one_of(&[0, 0, 0, 0, 10, 50])),
            format!("require_leader_percent = {}", draw.one_of(&[0, 0, 20])),
            "fragment_percent = 50".into(),
            format!("range_stream_percent = 10, users = {}", users.count),
            format!("mix = {{ auth = {}, {} }}", users.weight, mix(draw, has_focus, &often).join(", ")),
        ]
    }
}

/// The weights of the less common kinds of requests. For scale, the weights of the common kinds add up to about 100.
/// Each row is `(kind, usual weights to pick from, weight in a run that focuses on this kind)`.
const MIX: [(&str, [u64; 3], u64); 8] = [
    ("txn", [10, 20, 40], 300),
    ("delete", [5, 5, 15], 60),
    ("lease", [10, 20, 40], 300),
    ("compact", [1, 1, 4], 300),
    ("contest", [0, 0, 40], 300),
    ("maintenance", [4, 8, 16], 300),
    // This weight does not include the calls that disarm an alarm. With a higher weight, nearly every write would be
    // refused because of an alarm, and the run would prove nothing.
    ("alarm", [0, 0, 2], 20),
    ("rare", [4, 8, 20], 300),
];
/// The kinds of requests that runs with users make often, because permissions have special rules for leases,
/// transactions and deletions.
const WITH_USERS: [&str; 4] = ["txn", "delete", "lease", "rare"];

/// Picks the weight of each kind of request. The kinds in `often` get their highest usual weight.
fn mix(draw: &mut Draw, has_focus: bool, often: &[&str]) -> Vec<String> {
    let (focus, ..) = draw.one_of(&MIX);
    let weigh = |(kind, usual, focused): (&str, [u64; 3], u64)| match kind {
        _ if has_focus && kind == focus => format!("{kind} = {focused}"),
        _ if often.contains(&kind) => format!("{kind} = {}", usual[2]),
        _ => format!("{kind} = {}", draw.one_of(&usual)),
    };
    MIX.map(weigh).into()
}
