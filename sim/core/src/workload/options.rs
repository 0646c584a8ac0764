//! The load of a scenario: how many clients there are, and what they call.
use std::time::Duration;

use detcd_node::config::KeepAlive;

use super::edges;
use crate::{
    fields::Fields,
    history::{Text, WatcherId},
};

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
    /// How long a client waits for an answer.
    pub timeout_ms: u64,
    /// The silence after which a client with an open call sends a keepalive ping to its member.
    pub keep_alive_ms: u64,
    /// Whether a client waits for the member's first bytes before it sends a call.
    pub awaits_greeting: bool,
    /// How many calls a client may have open at the same time, all over one connection.
    pub calls_at_once: u64,
    /// How long the load rests after each `load_ms` of calls. 0 means that it never rests.
    pub rest_ms: u64,
    pub load_ms: u64,
    /// Whether keys, values, operands and permissions include edge cases: empty, equal, prefixes of each other, or one
    /// byte apart.
    pub has_edges: bool,
    /// The rate in the last two thirds of the recovery phase, as a share of `ops_per_second`.
    pub late_rate_percent: u64,
    /// The length of the longest values, in bytes.
    pub value_bytes_max: u64,
    /// How many watchers share a client's stream.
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

impl WorkloadOptions {
    pub fn read(fields: &mut Fields) -> WorkloadOptions {
        let rest_doc = "the load comes, and then rests for so long, again and again; 0 for no rest";
        let rest_ms = fields.number("rest_ms", rest_doc, 0..=60_000, 0);
        let load_doc = "how long the load comes between two rests; by default rest_ms";
        let load_ms = fields.optional_number("load_ms", load_doc, 1..=60_000, None).unwrap_or(rest_ms);
        let options = WorkloadOptions {
            clients: fields.number("clients", "how many clients read and write", 1..=CLIENTS_MAX, 6),
            watchers: fields.number("watchers", "how many clients watch", 0..=16, 2),
            keys: fields.number("keys", "how many keys there are", 1..=1_000, 5),
            users: fields.number("users", "how many users there are beside root; 0 for no access control", 0..=8, 0),
            ops_per_second: fields.number("ops_per_second", "calls a second of all clients together", 1..=10_000, 100),
            timeout_ms: fields.number("timeout_ms", "how long a client waits for an answer", 100..=60_000, 3_000),
            keep_alive_ms: fields.number("keep_alive_ms", KEEP_ALIVE_DOC, 100..=7_200_000, 10_000),
            awaits_greeting: fields.flag("awaits_greeting", GREETING_DOC, false),
            calls_at_once: fields.number("calls_at_once", AT_ONCE_DOC, 1..=1_000, 1),
            late_rate_percent: fields.number("late_rate_percent", LATE_RATE_DOC, 1..=100, 100),
            rest_ms,
            load_ms,
            has_edges: fields.flag("edges", EDGES_DOC, false),
            value_bytes_max: fields.number("value_bytes_max", "the length of the longest values", 0..=2_000_000, 100),
            watches: fields.number(
                "watches",
                "how many watchers share the stream of each such client",
                1..=WatcherId::PER_STREAM,
                2,
            ),
            serializable_percent: fields.number(
                "serializable_percent",
                "the share of gets and ranges that are serializable, in percent",
                0..=100,
                20,
            ),
            gateway_percent: share(fields, "gateway_percent", "the share of calls that go to the JSON gateway"),
            require_leader_percent: share(
                fields,
                "require_leader_percent",
                "the share of calls that a member without a leader is to reject at once",
            ),
            range_stream_percent: share(
                fields,
                "range_stream_percent",
                "the share of linearizable ranges that are read with RangeStream",
            ),
            fragment_percent: share(
                fields,
                "fragment_percent",
                "the share of watching clients that take large revisions in fragments",
            ),
            mix: fields.table("mix", "how often each operation is called, relative to the others", Mix::read),
        };
        if options.users == 0 && options.mix.auth > 0 {
            fields.wrong("users", "mix.auth needs users; expected more than 0");
        }
        options
    }
}

/// Reads a percentage whose default is 0.
fn share(fields: &mut Fields, name: &'static str, doc: &str) -> u64 {
    fields.number(name, doc, 0..=100, 0)
}

const GREETING_DOC: &str =
    "whether a client sends no call before the first frame of its member has arrived, as etcd's clients in Go";

const AT_ONCE_DOC: &str = "how many calls a client may have open at the same time";

const LATE_RATE_DOC: &str =
    "the rate of calls in the last two thirds of the recovery phase, in percent of `ops_per_second`";

const EDGES_DOC: &str =
    "whether keys, values, operands and rights are often empty, equal, prefixes of each other or one byte apart";

const KEEP_ALIVE_DOC: &str = "the silence after which a client that waits for something sends its member a ping; without an \
                              answer in timeout_ms it gives up the connection";

impl WorkloadOptions {
    pub fn keep_alive(&self) -> KeepAlive {
        let [interval, timeout] = [self.keep_alive_ms, self.timeout_ms].map(Duration::from_millis);
        KeepAlive { interval, timeout }
    }

    /// The first time from `time` on at which the load does not rest.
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

impl Mix {
    fn read(fields: &mut Fields) -> Mix {
        let mix = Mix {
            put: fields.number("put", "writes of a key", 0..=1_000, 35),
            get: fields.number("get", "reads of a key", 0..=1_000, 30),
            range: fields.number("range", "reads of many keys", 0..=1_000, 10),
            delete: fields.number("delete", "deletions of a key or many", 0..=1_000, 5),
            compare_and_set: fields.number(
                "compare_and_set",
                "writes of a key if it still has the expected value",
                0..=1_000,
                20,
            ),
            txn: fields.number("txn", "random transactions", 0..=1_000, 10),
            compact: fields.number("compact", "compactions", 0..=1_000, 1),
            lease: fields.number("lease", "grants, renewals and revocations of leases", 0..=1_000, 10),
            contest: fields.number("contest", "calls about a lock and an election", 0..=1_000, 0),
            maintenance: fields.number(
                "maintenance",
                "status, members, hashes, backups, health, metrics",
                0..=1_000,
                0,
            ),
            alarm: fields.number("alarm", "alarms, which clients soon disarm", 0..=1_000, 0),
            rare: fields.number("rare", "questions about leases, rare fields, values at the edges", 0..=1_000, 0),
            auth: fields.number("auth", "changes of users and roles, and questions about them", 0..=1_000, 0),
        };
        if mix.put == 0 {
            fields.wrong("put", "without puts there are no keys; expected more than 0");
        }
        mix
    }
}
