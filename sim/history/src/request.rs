//! Requests to the store, as clients make them and repro files store them.
use serde::{Deserialize, Serialize};

use super::{Auth, Concurrency, Contender, Keys, Maintenance, Text};

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A request to the store, or an operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    Put(Put),
    Range(Range),
    Delete(Delete),
    Txn(Txn),
    Grant(Grant),
    /// Revokes the lease and deletes its keys.
    Revoke(Lease),
    /// Resets the lease to its full TTL.
    Renew(Lease),
    /// Makes reads of earlier revisions fail.
    Compact(Compact),
    TimeToLive(TimeToLive),
    /// Lists the leases.
    Leases,
    #[serde(rename = "contest")]
    Concurrency(Concurrency),
    Maintenance(Maintenance),
    Auth(Auth),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Compact {
    pub revision: i64,
    /// Whether the answer waits until the old versions are removed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub physical: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimeToLive {
    pub lease: i64,
    /// Whether the answer has the keys that are attached to the lease.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keys: bool,
}

/// Creates a lease that lives for `ttl` seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    pub lease: i64,
    pub ttl: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lease {
    pub lease: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Put {
    pub key: Text,
    /// The new value. `None` keeps the key's current value, and the key must then exist.
    #[serde(default, skip_serializing_if = "is_default")]
    pub value: Option<Text>,
    /// The lease that the key is attached to; 0 for none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lease: i64,
    /// Whether the key keeps its current lease. The key must then exist.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keeps_lease: bool,
    /// Whether the answer has the previous version.
    #[serde(default, skip_serializing_if = "is_default")]
    pub previous: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Range {
    pub keys: Keys,
    /// The revision to read, or 0 for the current one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: i64,
    /// The most keys to return, or 0 for no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limit: i64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub serializable: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub keys_only: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub count_only: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub sort: Sort,
    /// The inclusive lower and upper bound on the mod revision, with 0 for no bound.
    #[serde(default, skip_serializing_if = "is_default")]
    pub modified: [i64; 2],
    /// The inclusive lower and upper bound on the create revision, with 0 for no bound.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created: [i64; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sort {
    pub by: SortBy,
    pub order: SortOrder,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SortBy {
    #[default]
    Key,
    Version,
    Created,
    Modified,
    Value,
}

/// The order of a range's keys. The default is ascending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SortOrder {
    #[default]
    Unspecified,
    Ascending,
    Descending,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delete {
    pub keys: Keys,
    /// Whether the answer has the deleted versions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub previous: bool,
}

/// Executes `success` if all compares hold, and otherwise `failure`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Txn {
    #[serde(default, skip_serializing_if = "is_default")]
    pub compares: Vec<Compare>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub success: Vec<Request>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub failure: Vec<Request>,
}

/// A condition of a transaction, such as `version > 3`. `field` holds both the field to compare and the operand. The
/// condition must hold for every key in `keys`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Compare {
    pub keys: Keys,
    pub relation: Relation,
    pub field: Field,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Relation {
    Equal,
    NotEqual,
    Less,
    Greater,
}

/// A field of a key, with the value to compare it with. For a key that does not exist, all numeric fields are 0 and
/// there is no value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Field {
    Value(Text),
    Version(i64),
    Created(i64),
    Modified(i64),
    Lease(i64),
}

impl Put {
    /// Whether the put keeps the key's value or lease, so that the key must exist.
    pub fn needs_key(&self) -> bool {
        self.value.is_none() || self.keeps_lease
    }
}

impl Range {
    /// A linearizable read of these keys at the current revision.
    pub fn new(keys: Keys) -> Range {
        Range {
            keys,
            revision: 0,
            limit: 0,
            serializable: false,
            keys_only: false,
            count_only: false,
            sort: Sort::default(),
            modified: [0; 2],
            created: [0; 2],
        }
    }

    /// Whether the request filters keys by their mod revision or create revision.
    pub fn has_bounds(&self) -> bool {
        (self.modified, self.created) != ([0; 2], [0; 2])
    }
}

impl Txn {
    /// If the key's value is `expected`, puts `new`; otherwise reads the key. If `expected` is `None`, the condition is
    /// that the key does not exist.
    pub fn compare_and_set(key: &Text, expected: Option<Text>, new: Text) -> Txn {
        let keys = || Keys { start: key.clone(), end: None };
        let field = expected.map_or(Field::Version(0), Field::Value);
        Txn {
            compares: vec![Compare { keys: keys(), relation: Relation::Equal, field }],
            success: vec![Request::Put(Put { key: key.clone(), value: Some(new), ..Put::default() })],
            failure: vec![Request::Range(Range::new(keys()))],
        }
    }

    /// If this transaction has the form that [`Txn::compare_and_set`] builds, returns the key, the expected value and
    /// the new value.
    pub fn as_compare_and_set(&self) -> Option<(&Text, Option<&Text>, &Text)> {
        let ([compare], [Request::Put(Put { key, value: Some(new), .. })]) = (&self.compares[..], &self.success[..])
        else {
            return None;
        };
        let expected = match &compare.field {
            Field::Value(value) => Some(value),
            _ => None,
        };
        (*self == Txn::compare_and_set(key, expected.cloned(), new.clone())).then_some((key, expected, new))
    }

    fn operations(&self) -> impl Iterator<Item = &Request> {
        self.success.iter().chain(&self.failure)
    }

    /// Whether the member answers from its store, without an entry in the log. As in etcd, a nested transaction always
    /// needs an entry.
    fn only_reads(&self) -> bool {
        self.operations().all(|operation| matches!(operation, Request::Range(_)))
    }
}

impl Request {
    /// Whether the request becomes exactly one log entry. A login does not count, because a member may write several
    /// entries for one login.
    pub fn writes(&self) -> bool {
        match self {
            Request::Put(_) | Request::Delete(_) | Request::Compact(_) => true,
            Request::Grant(_) | Request::Revoke(_) => true,
            Request::Range(_) | Request::Renew(_) | Request::TimeToLive(_) | Request::Leases => false,
            Request::Txn(txn) => !txn.only_reads(),
            Request::Concurrency(it) => {
                matches!(it, Concurrency::Unlock { .. } | Concurrency::Proclaim { .. } | Concurrency::Resign { .. })
            }
            Request::Maintenance(it) => matches!(it, Maintenance::Raise(_) | Maintenance::Disarm(_)),
            Request::Auth(it) => it.changes(),
        }
    }

    /// Whether the request may need more space, in either branch of a transaction.
    pub fn adds_data(&self) -> bool {
        match self {
            Request::Put(_) | Request::Grant(_) | Request::Concurrency(Concurrency::Proclaim { .. }) => true,
            Request::Txn(txn) => txn.operations().any(Request::adds_data),
            _ => self.entrant().is_some(),
        }
    }

    /// Returns the contender if this is a `Lock` or `Campaign` request. For these requests, the member writes a key on
    /// the contender's behalf.
    pub fn entrant(&self) -> Option<&Contender> {
        match self {
            Request::Concurrency(Concurrency::Lock { contender, .. } | Concurrency::Campaign { contender, .. }) => {
                Some(contender)
            }
            _ => None,
        }
    }

    /// Whether the call may block until other clients act, as `Lock`, `Campaign` and `Observe` do.
    pub fn waits(&self) -> bool {
        self.entrant().is_some() || matches!(self, Request::Concurrency(Concurrency::Observe { .. }))
    }

    /// Whether the answer includes the revision of its member's store.
    pub fn has_revision(&self) -> bool {
        self.has_header() && !matches!(self, Request::Maintenance(Maintenance::Members { .. }))
    }

    /// Whether the answer includes the member's id and term.
    pub fn has_header(&self) -> bool {
        use Maintenance::{Defragment, Page, Serving, Snapshot};
        !matches!(
            self,
            Request::Maintenance(Defragment | Snapshot | Serving | Page(_))
                | Request::Concurrency(Concurrency::Observe { .. })
        )
    }

    /// Whether the request is about a lease's timer. Only the leader can answer such a request, because only the leader
    /// keeps these timers.
    pub fn is_about_lease_time(&self) -> bool {
        matches!(self, Request::Renew(_) | Request::TimeToLive(_))
    }

    /// Whether a learner answers the request. A learner rejects every transaction, as in etcd.
    pub fn is_for_learners(&self) -> bool {
        match self {
            Request::Range(range) => range.serializable,
            Request::Maintenance(it) => {
                matches!(it, Maintenance::Status | Maintenance::Snapshot | Maintenance::Page(_))
            }
            _ => false,
        }
    }

    /// Whether a member can answer the request without contacting the leader.
    pub fn is_serializable(&self) -> bool {
        match self {
            Request::Range(range) => range.serializable,
            // A transaction without operations is serializable, too.
            Request::Txn(txn) => txn.only_reads() && txn.operations().all(Request::is_serializable),
            Request::Leases => true,
            Request::Maintenance(request) => request.is_serializable(),
            _ => false,
        }
    }

    /// Whether the request is a range, or a transaction that only has ranges.
    pub fn reads_keys(&self) -> bool {
        matches!(self, Request::Range(_) | Request::Txn(_)) && !self.writes()
    }

    /// The lowest past revision that the request asks to read, if it reads one.
    pub fn earliest_revision(&self) -> Option<i64> {
        match self {
            Request::Range(range) => Some(range.revision).filter(|revision| *revision > 0),
            Request::Txn(txn) => txn.operations().filter_map(Request::earliest_revision).min(),
            _ => None,
        }
    }

    /// The highest revision that the request asks to read; 0 if it reads only the current one.
    pub fn latest_revision(&self) -> i64 {
        match self {
            Request::Range(range) => range.revision.max(0),
            Request::Txn(txn) => txn.operations().map(Request::latest_revision).max().unwrap_or(0),
            _ => 0,
        }
    }
}
