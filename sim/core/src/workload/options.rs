//! The load of a scenario: how many clients there are, and what they call.
use std::time::Duration;

use detcd_history::{Text, WatcherId};
use detcd_node::config::KeepAlive;

use super::edges;
use crate::fields::Fields;

/// The most clients that read and write, as opposed to watch.
pub const CLIENTS_MAX: u64 = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkloadOptions {
    pub clients: u64,
    pub watchers: u64,
    pub keys: u64,
    /// The number of users apart from root. With 0, access control stays off.
    pub users: u64,
    /// The calls per second of all clients together.
    pub ops_per_second: u64,
    /// The time for which a client waits for an answer.
    pub timeout_ms: u64,
    /// The silence after which a client with an open call sends a keepalive ping to its member.
    pub keep_alive_ms: u64,
    /// Whether a client waits for the member's first bytes before it sends a call.
    pub awaits_greeting: bool,
    /// The number of calls that a client may have open at the same time, all over one connection.
    pub calls_at_once: u64,
    /// The time for which the clients pause after each `load_ms` of calls. 0 means that they never pause.
    pub rest_ms: u64,
    pub load_ms: u64,
    /// Whether keys, values, operands and permissions include edge cases: empty, equal, prefixes of each other, or one
    /// byte apart.
    pub has_edges: bool,
    /// The rate in the last two thirds of the recovery phase, as a share of `ops_per_second`.
    pub late_rate_percent: u64,
    /// The length of the longest values, in bytes.
    pub value_bytes_max: u64,
    /// A client's compaction leaves up to this many revisions.
    pub kept_revisions_max: u64,
    /// The number of watchers that share a client's stream.
    pub watches: u64,
    /// The share of gets and ranges that are serializable, not linearizable.
    pub serializable_percent: u32,
    /// The share of calls that go to the JSON gateway.
    pub gateway_percent: u64,
    /// The share of calls that a member without a leader must reject at once.
    pub require_leader_percent: u64,
    /// The share of linearizable ranges that are read with RangeStream.
    pub range_stream_percent: u64,
    /// The share of watching clients that take large revisions in fragments.
    pub fragment_percent: u64,
    pub mix: Mix,
}

/// Weights of the operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mix {
    pub put: u32,
    pub get: u32,
    pub range: u32,
    pub delete: u32,
    pub compare_and_set: u32,
    pub txn: u32,
    pub lease: u32,
    pub compact: u32,
    pub contest: u32,
    pub maintenance: u32,
    pub alarm: u32,
    pub rare: u32,
    pub auth: u32,
}

const USERS_DOC: &str = "If this is not 0, the first client adds `root` and this many other users (`u1`, `u2` and so \
    on), gives each a role with permissions for some keys, and enables authentication (RBAC). Each call is then made \
    as a random user, who logs in again if the token is refused. Tokens do not expire. A scenario with users cannot \
    have the trials `odd_requests`, `downgrade` and `recovery_drill`, because they do not log in.";
const RATE_DOC: &str = "All clients together make this many calls a second.";
const TIMEOUT_DOC: &str = "A client gives up on a call after this long without an answer.";
const KEEP_ALIVE_DOC: &str = "A waiting client pings its member after this long without any data from it. If the ping \
    gets no answer within the time set in `timeout_ms`, the client closes the connection.";
const GREETING_DOC: &str = "If true, a client sends no call on a new connection until the member's first HTTP/2 frame \
    has arrived. etcd's Go client does the same.";
const AT_ONCE_DOC: &str = "Each client can have up to this many calls in progress at the same time.";
const LATE_RATE_DOC: &str =
    "In the last two thirds of the recovery phase, the clients slow down to this share of the `ops_per_second` rate.";
const EDGES_DOC: &str = "If true, the clients favour edge cases: keys, values, operands of comparisons and ranges of \
    permissions are often empty, equal, prefixes of each other or one byte apart.";
const VALUE_DOC: &str =
    "The clients write values of up to this size. The values of one request have at most 1,500,000 bytes together.";
const KEPT_DOC: &str = "When a client compacts, it keeps up to this many revisions. With a low number, compactions \
    often overtake watches. Most reads of an old revision go back a quarter as far.";
const WATCHES_DOC: &str = "Each watching client has this many watches, which share one stream.";
const SERIALIZABLE_DOC: &str = "This share of the reads is serializable. The others are linearizable.";
const GATEWAY_DOC: &str = "This share of the calls goes to the JSON gateway instead of gRPC.";
const REQUIRE_LEADER_DOC: &str = "This share of the calls uses etcd's require-leader option, so a member that knows \
     no leader must reject them at once. A member that has just started waits for its first leader instead, \
     because etcd does not serve clients before that.";
const RANGE_STREAM_DOC: &str = "This share of the linearizable range reads uses the `RangeStream` call.";
const FRAGMENT_DOC: &str = "This share of the watching clients lets the member split a large revision into fragments.";
const MIX_DOC: &str = "This table has the weight of each kind of call: a kind with twice the weight is called twice \
    as often. Weights that you leave out keep their defaults, so `mix = { contest = 50, alarm = 1 }` changes only \
    two. Some calls are invalid on purpose or arrive during an alarm, and reports count those as \"refused by the \
    store\".";

impl WorkloadOptions {
    pub fn read(fields: &mut Fields) -> WorkloadOptions {
        let doc = "If this is not 0, the clients rest for this long after each period of calls (see `load_ms`).";
        let rest_ms = fields.number("rest_ms", doc, 0..=60_000, 0);
        let doc = "The clients make calls for this long between two rests. The default is the value of `rest_ms`.";
        let load_ms = fields.optional_number("load_ms", doc, 1..=60_000, None).unwrap_or(rest_ms);
        let options = WorkloadOptions {
            clients: fields.number("clients", "This many clients read and write.", 1..=CLIENTS_MAX, 6),
            watchers: fields.number("watchers", "This many further clients watch keys.", 0..=16, 2),
            keys: fields.number("keys", "The clients use this many different keys.", 1..=1_000, 5),
            users: fields.number("users", USERS_DOC, 0..=8, 0),
            ops_per_second: fields.number("ops_per_second", RATE_DOC, 1..=10_000, 100),
            timeout_ms: fields.number("timeout_ms", TIMEOUT_DOC, 100..=60_000, 3_000),
            keep_alive_ms: fields.number("keep_alive_ms", KEEP_ALIVE_DOC, 100..=7_200_000, 10_000),
            awaits_greeting: fields.flag("awaits_greeting", GREETING_DOC, false),
            calls_at_once: fields.number("calls_at_once", AT_ONCE_DOC, 1..=1_000, 1),
            late_rate_percent: fields.number("late_rate_percent", LATE_RATE_DOC, 1..=100, 100),
            rest_ms,
            load_ms,
            has_edges: fields.flag("edges", EDGES_DOC, false),
            value_bytes_max: fields.number("value_bytes_max", VALUE_DOC, 0..=2_000_000, 100),
            kept_revisions_max: fields.number("kept_revisions_max", KEPT_DOC, 4..=1_000_000, 200),
            watches: fields.number("watches", WATCHES_DOC, 1..=WatcherId::PER_STREAM, 2),
            serializable_percent: fields.number("serializable_percent", SERIALIZABLE_DOC, 0..=100, 20),
            gateway_percent: fields.number("gateway_percent", GATEWAY_DOC, 0..=100, 0),
            require_leader_percent: fields.number("require_leader_percent", REQUIRE_LEADER_DOC, 0..=100, 0),
            range_stream_percent: fields.number("range_stream_percent", RANGE_STREAM_DOC, 0..=100, 0),
            fragment_percent: fields.number("fragment_percent", FRAGMENT_DOC, 0..=100, 0),
            mix: fields.table("mix", MIX_DOC, Mix::read),
        };
        if options.users == 0 && options.mix.auth > 0 {
            fields.wrong("users", "mix.auth needs users; expected more than 0");
        }
        options
    }
}

impl WorkloadOptions {
    pub fn keep_alive(&self) -> KeepAlive {
        let [interval, timeout] = [self.keep_alive_ms, self.timeout_ms].map(Duration::from_millis);
        KeepAlive { interval, timeout }
    }

    /// Returns `time`, or the end of the clients' pause if `time` falls into a pause.
    pub fn skip_rest(&self, time: Duration) -> Duration {
        let [load, cycle] = [self.load_ms, self.load_ms + self.rest_ms].map(Duration::from_millis);
        let into_cycle = Duration::from_nanos((time.as_nanos() % cycle.as_nanos().max(1)) as u64);
        if into_cycle >= load { time + cycle.saturating_sub(into_cycle) } else { time }
    }

    /// The key with this number. Key 0 is the lowest, and all are below `l`.
    pub fn key(&self, number: u64) -> Text {
        let edge = edges::KEYS.get(number as usize).filter(|_| self.has_edges);
        edge.map_or_else(|| format!("k{number}").into(), |key| Text::from(*key))
    }
}

const MAINTENANCE_DOC: &str =
    "These calls ask for the status, the member list, hashes, defragmentation, backups, health and metrics.";
const RARE_DOC: &str = "These calls ask for the TTL of a lease or the list of leases, run physical compactions, and \
    use uncommon request fields and extreme values.";
const AUTH_DOC: &str = "These calls read and change users, passwords, roles and permissions, and enable and disable \
    authentication. If the weight is above 0, some calls also have a missing, forged or outdated token, and you must \
    set `workload.users`.";

impl Mix {
    fn read(fields: &mut Fields) -> Mix {
        let mut weight = |name, default, doc| fields.number(name, doc, 0..=1_000, default);
        let mix = Mix {
            put: weight("put", 35, "These calls write one key. The weight must be above 0."),
            get: weight("get", 30, "These calls read one key."),
            range: weight("range", 10, "These calls read a range of keys."),
            delete: weight("delete", 5, "These calls delete one key or a range of keys."),
            compare_and_set: weight("compare_and_set", 20, "These calls write a key if it has the expected value."),
            txn: weight("txn", 10, "These calls are random transactions."),
            compact: weight("compact", 1, "These calls compact the history of revisions."),
            lease: weight("lease", 10, "These calls grant, renew and revoke leases."),
            contest: weight("contest", 0, "These calls use the Lock and Election APIs, on one lock and one election."),
            maintenance: weight("maintenance", 0, MAINTENANCE_DOC),
            alarm: weight("alarm", 0, "These calls raise alarms, which the clients soon disarm again."),
            rare: weight("rare", 0, RARE_DOC),
            auth: weight("auth", 0, AUTH_DOC),
        };
        if mix.put == 0 {
            fields.wrong("put", "without puts there are no keys; expected more than 0");
        }
        mix
    }
}
