//! Defines the requests and answers that etcd's robustness tests record, and how they are displayed.
use std::{
    fmt::{self, Display, Formatter},
    sync::Arc,
};

use crate::models::Answer;

pub type Key = Arc<str>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    Text(Arc<str>),
    /// The hash of a long value. etcd's tests record only the hash of such a value.
    Hash(u32),
    /// Stands for any value that no client has seen. Puts of such values to the same key thus count as equal
    /// operations.
    Unread,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdOp {
    pub request: Request,
    pub reply: Answer<Reply>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// A read. A `revision` of 0 or less means the current revision.
    Range {
        range: Range,
        revision: i64,
    },
    /// The tests also record a put or a delete as a transaction.
    Txn {
        conditions: Vec<(Key, Condition)>,
        success: Vec<Action>,
        failure: Vec<Action>,
    },
    Grant(i64),
    Revoke(i64),
    Compact(i64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    pub start: Key,
    /// The end of the range, or empty for a single key.
    pub end: Key,
    /// 0 for no limit.
    pub limit: usize,
    pub keys_only: bool,
}

/// A condition of a transaction. For a key that does not exist, the mod revision and the version are both 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Modified(i64),
    Version(i64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Range(Range),
    /// A put. If `lease` is 0, the key gets no lease.
    Put {
        key: Key,
        value: Value,
        lease: i64,
    },
    Delete(Key),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// An answer with its revision. For a range request, `results` has one element. For a transaction, it has one
    /// element for each action of the executed branch. For a lease call, it is empty.
    At {
        revision: i64,
        failed: bool,
        results: Vec<Found>,
    },
    /// The answer to a compaction. Its revision is not linearizable.
    Compacted,
    AlreadyCompacted,
    FutureRevision,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Found {
    pub keys: Vec<KeyValue>,
    pub count: usize,
    pub deleted: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    pub key: Key,
    /// `None` if the range asks only for keys.
    pub value: Option<Value>,
    pub modified: i64,
    /// 0 in reports that have no versions.
    pub version: i64,
}

/// A change of one key: a put of this value or, with `None`, a deletion.
pub type Change = (Key, Option<Value>);

impl EtcdOp {
    pub fn revision(&self) -> Option<i64> {
        match self.reply {
            Some(Reply::At { revision, .. }) => Some(revision),
            _ => None,
        }
    }

    /// Returns the store's revision just before this operation. This is the revision in its answer, minus 1 if the
    /// operation changed a key.
    pub fn revision_before(&self) -> Option<i64> {
        Some(self.revision()? - i64::from(self.changes().next().is_some()))
    }

    /// Returns the actions of both branches of a transaction.
    pub fn actions(&self) -> impl Iterator<Item = &Action> {
        let branches: [&[Action]; 2] = match &self.request {
            Request::Txn { success, failure, .. } => [success, failure],
            _ => [&[], &[]],
        };
        branches.into_iter().flatten()
    }

    /// Returns the changes that a transaction has made, judging by its answer.
    pub fn changes(&self) -> impl Iterator<Item = Change> {
        let (branch, results): (&[Action], &[Found]) = match (&self.request, &self.reply) {
            (Request::Txn { failure, .. }, Some(Reply::At { failed: true, results, .. })) => (failure, results),
            (Request::Txn { success, .. }, Some(Reply::At { results, .. })) => (success, results),
            _ => (&[], &[]),
        };
        branch.iter().zip(results).filter_map(|(action, found)| action.change(|_| found.deleted > 0))
    }

    /// Returns the keys in the answer.
    pub fn found(&self) -> impl Iterator<Item = &KeyValue> {
        let results: &[Found] = if let Some(Reply::At { results, .. }) = &self.reply { results } else { &[] };
        results.iter().flat_map(|found| &found.keys)
    }

    /// Returns whether this is a read at a past revision, that is, below the current revision that its answer reports.
    pub fn reads_the_past(&self) -> bool {
        let asked = if let Request::Range { revision, .. } = self.request { revision } else { 0 };
        self.revision().is_some_and(|present| (1..present).contains(&asked))
    }
}

impl Action {
    pub fn change(&self, exists: impl Fn(&Key) -> bool) -> Option<Change> {
        match self {
            Action::Range(_) => None,
            Action::Put { key, value, .. } => Some((key.clone(), Some(value.clone()))),
            Action::Delete(key) => exists(key).then(|| (key.clone(), None)),
        }
    }
}

fn list(things: impl IntoIterator<Item: Display>, between: &str) -> String {
    things.into_iter().map(|thing| thing.to_string()).collect::<Vec<_>>().join(between)
}

impl Display for EtcdOp {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        match &self.reply {
            Some(reply) => write!(f, "{} -> {reply}", self.request),
            None => write!(f, "{} -> unknown", self.request),
        }
    }
}

impl Display for Request {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        match self {
            Request::Range { range, revision: ..=0 } => write!(f, "{range}"),
            Request::Range { range, revision } => write!(f, "{range} as of revision {revision}"),
            Request::Txn { conditions, success, .. } if conditions.is_empty() => f.write_str(&list(success, ", ")),
            Request::Txn { conditions, success, failure } => {
                let conditions = conditions.iter().map(|(key, condition)| match condition {
                    Condition::Modified(revision) => format!("{key:?} was modified at {revision}"),
                    Condition::Version(version) => format!("{key:?} has version {version}"),
                });
                write!(
                    f,
                    "if {} then [{}] else [{}]",
                    list(conditions, " and "),
                    list(success, ", "),
                    list(failure, ", ")
                )
            }
            Request::Grant(lease) => write!(f, "grant lease {lease}"),
            Request::Revoke(lease) => write!(f, "revoke lease {lease}"),
            Request::Compact(revision) => write!(f, "compact at {revision}"),
        }
    }
}

impl Display for Range {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        write!(f, "get {:?}", self.start)?;
        if !self.end.is_empty() {
            write!(f, " to {:?}", self.end)?;
        }
        if self.limit > 0 { write!(f, " (limit {})", self.limit) } else { Ok(()) }
    }
}

impl Display for Action {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        match self {
            Action::Range(range) => write!(f, "{range}"),
            Action::Put { key, value, lease: 0 } => write!(f, "put {key:?} {value}"),
            Action::Put { key, value, lease } => write!(f, "put {key:?} {value} with lease {lease}"),
            Action::Delete(key) => write!(f, "delete {key:?}"),
        }
    }
}

impl Display for Value {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        match self {
            Value::Text(text) => write!(f, "{text:?}"),
            Value::Hash(hash) => write!(f, "(a value with the hash {hash})"),
            Value::Unread => f.write_str("(a value that no client has seen)"),
        }
    }
}

impl Display for Reply {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        match self {
            Reply::At { revision, failed, results } => {
                let branch = if *failed { "else " } else { "" };
                write!(f, "{branch}[{}] at revision {revision}", list(results, "; "))
            }
            Reply::Compacted => f.write_str("done"),
            Reply::AlreadyCompacted => f.write_str("an error, as the revision is compacted"),
            Reply::FutureRevision => f.write_str("an error, as the revision is in the future"),
        }
    }
}

impl Display for Found {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        let keys = self.keys.iter().map(|KeyValue { key, value, modified, version }| {
            let value = value.as_ref().map_or_else(String::new, |value| format!(" = {value}"));
            let version = if *version > 0 { format!(", version {version}") } else { String::new() };
            format!("{key:?}{value} (modified {modified}{version})")
        });
        let count = (self.count != self.keys.len()).then(|| format!("{} in all", self.count));
        let deleted = (self.deleted > 0).then(|| format!("{} deleted", self.deleted));
        f.write_str(&list(keys.chain(count).chain(deleted), ", "))
    }
}
