//! The outcomes of calls, as clients see them.
use super::{Alarm, Contender, Content, KeyValue, Permission, RaftStatus, Text};

/// A successful response: the id of the member that responded, its store's revision, its term, and the result. Fields
/// that the response lacks are 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub member: u64,
    pub revision: i64,
    pub term: u64,
    pub body: Body,
}

/// The result in a successful response. Lists that etcd returns in no particular order are sorted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    Put {
        previous: Option<KeyValue>,
    },
    Range {
        kvs: Vec<KeyValue>,
        count: i64,
        more: bool,
    },
    Delete {
        deleted: i64,
        previous: Vec<KeyValue>,
    },
    /// `responses` has the answers to the operations that were executed.
    Txn {
        succeeded: bool,
        responses: Vec<OperationAnswer>,
    },
    Grant {
        lease: i64,
        ttl: i64,
    },
    Revoke,
    Compact,
    /// The answer to a lease renewal. `ttl` is 0 if there is no such lease.
    Renew {
        ttl: i64,
    },
    /// `granted` is the lease's full TTL and `left` its remaining TTL, both in seconds. If there is no such lease, they
    /// are 0 and -1.
    TimeToLive {
        granted: i64,
        left: i64,
        keys: Vec<Text>,
    },
    Leases(Vec<i64>),
    /// The client holds the lock.
    Lock {
        key: Text,
    },
    /// The client has won the election.
    Campaign {
        contender: Contender,
        key: Text,
        created: i64,
    },
    Leader(KeyValue),
    /// The responses to `Observe`. Each is a pair of the revision in its header and the leader's key.
    Observed(Vec<(i64, KeyValue)>),
    Status {
        raft: RaftStatus,
        is_learner: bool,
        errors: Vec<String>,
    },
    Members {
        voters: Vec<u64>,
        learners: Vec<u64>,
    },
    Alarms(Vec<Alarm>),
    HashKv {
        hash: u32,
        compacted: i64,
        revision: i64,
    },
    /// The content of a backup. `leases` has one `(id, TTL)` per lease.
    Snapshot {
        revision: i64,
        content: Content,
        leases: Vec<(i64, i64)>,
        alarms: Vec<Alarm>,
    },
    Page {
        status: u16,
        lines: Vec<String>,
    },
    AuthStatus {
        is_enabled: bool,
        revision: u64,
    },
    /// The answer to a login.
    Token(Text),
    /// The names of users or roles.
    Names(Vec<Text>),
    Permissions(Vec<Permission>),
    /// A successful response with no result to check.
    Done,
    /// A response that no correct member would send. The string says what is wrong with it.
    Malformed(String),
}

impl Body {
    pub fn page(status: u16, text: &str) -> Body {
        let mut lines: Vec<_> = text.trim_end().lines().map(str::to_owned).collect();
        lines.sort();
        Body::Page { status, lines }
    }
}

/// The answer to one operation of a transaction, with the revision of the store after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperationAnswer {
    pub revision: i64,
    pub body: Body,
}

/// The error that a client records when it stops waiting for the answer to a call.
pub const NO_ANSWER: &str = "no answer in time";
/// The prefix of the error that a call gets when its client stops waiting for a lock or an election.
pub const WAITED_ENOUGH: &str = "DeadlineExceeded";
/// The prefix of the error of a call that was not sent, because the client could not connect.
pub const NO_CONNECTION: &str = "no connection";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Ok(Answer),
    /// The request certainly never takes effect: it was rejected before it was proposed, or when it was applied.
    Failed(String),
    /// The request may have taken effect, or may still do so, because the call timed out or the connection broke.
    Unknown(String),
}

/// Whether this is an error that a client reports for calls over a broken connection.
pub fn is_broken_connection(error: &str) -> bool {
    ["connection error", "channel closed", "operation was canceled", "error reading a body from connection"]
        .iter()
        .any(|text| error.contains(text))
}

impl Outcome {
    /// Returns the error if the call failed or has an unknown outcome.
    pub fn trouble(&self) -> Option<&str> {
        match self {
            Outcome::Ok(_) => None,
            Outcome::Failed(why) | Outcome::Unknown(why) => Some(why),
        }
    }
}
