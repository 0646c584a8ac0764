//! The replicated commands. `entry.rs` encodes them as log entries, and `convert.rs` converts them to and from protobuf
//! messages.
mod auth;
mod convert;
mod entry;
mod error;
mod plain_txn;

use bytes::Bytes;

pub use self::auth::AuthChange;
pub use self::entry::{Caller, EncodedCommand, Header, LargeTxn, LeaseFields, LoggedCommand};
pub use self::error::CommandError;
pub use self::plain_txn::{count_operations, has_only_ranges};
use crate::{
    mvcc::{KeyRange, RangeEnd, RangeOptions},
    state_machine::{Downgrade, alarms::Alarm},
    types::{LeaseId, MemberId, Revision},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Put {
    pub key: Bytes,
    pub value: Bytes,
    pub lease: LeaseId,
    pub previous: bool,
    pub ignore_value: bool,
    pub ignore_lease: bool,
}

impl Put {
    /// The size of the put's key and value.
    fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }

    /// Whether the put keeps the key's current value or lease.
    pub(crate) fn keeps_something(&self) -> bool {
        self.ignore_value || self.ignore_lease
    }

    /// Whether the put needs nothing from the stored key, either for the write or for its result.
    pub(crate) fn is_blind(&self) -> bool {
        !self.previous && !self.keeps_something()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Range {
    pub range: KeyRange,
    pub options: RangeOptions,
    pub keys_only: bool,
    /// The read may be stale: the member answers from its own state without asking the leader.
    pub serializable: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delete {
    pub range: KeyRange,
    pub previous: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// A range read. It is boxed, because it would otherwise make every operation nearly twice as large.
    Range(Box<Range>),
    Put(Put),
    Delete(Delete),
    Txn(Txn),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    Equal,
    Greater,
    Less,
    NotEqual,
    /// A relation that this version does not know. It always holds, as in etcd.
    Unknown,
}

/// The field of a key to compare, and the value to compare it with. For a key that does not exist, all numeric fields
/// count as 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    Version(i64),
    Created(i64),
    Modified(i64),
    Lease(i64),
    /// Compares the key's value. The compare fails if the key does not exist.
    Value(Bytes),
    /// A field that this version does not know. It compares as equal to everything, as in etcd.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compare {
    pub range: KeyRange,
    pub relation: Relation,
    pub target: Target,
}

impl Compare {
    /// Whether the compare may cover several keys.
    pub(crate) fn is_of_range(&self) -> bool {
        self.range.end != RangeEnd::Single && !self.range.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Txn {
    pub compare: Vec<Compare>,
    pub success: Vec<Op>,
    pub failure: Vec<Op>,
}

impl Txn {
    /// Whether the transaction reads a range, in either branch or in a nested transaction.
    pub(crate) fn has_range(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            Op::Range(_) => true,
            Op::Txn(txn) => txn.has_range(),
            Op::Put(_) | Op::Delete(_) => false,
        })
    }

    /// The number of all compares and operations, in both branches and in nested transactions.
    pub fn operations(&self) -> usize {
        let nested = self.success.iter().chain(&self.failure).map(|op| match op {
            Op::Txn(txn) => 1 + txn.operations(),
            Op::Put(_) | Op::Range(_) | Op::Delete(_) => 1,
        });
        self.compare.len() + nested.sum::<usize>()
    }

    /// The size of all keys and values, in both branches and in nested transactions.
    fn bytes(&self) -> usize {
        let compares = self.compare.iter().map(|compare| match &compare.target {
            Target::Value(value) => compare.range.bytes() + value.len(),
            _ => compare.range.bytes(),
        });
        let ops = self.success.iter().chain(&self.failure).map(|op| match op {
            Op::Put(put) => put.bytes(),
            Op::Txn(txn) => txn.bytes(),
            Op::Range(range) => range.range.bytes(),
            Op::Delete(delete) => delete.range.bytes(),
        });
        compares.chain(ops).sum()
    }

    /// The compares that may concern several keys, in both branches and in nested transactions.
    pub(crate) fn range_compares(&self) -> Vec<&Compare> {
        let mut compares = Vec::new();
        self.for_each_txn(&mut |txn| compares.extend(txn.compare.iter().filter(|compare| compare.is_of_range())));
        compares
    }

    /// Visits this transaction, and then those that are nested in its two branches, in order.
    pub fn for_each_txn<'a>(&'a self, visit: &mut impl FnMut(&'a Txn)) {
        visit(self);
        for op in self.success.iter().chain(&self.failure) {
            if let Op::Txn(nested) = op {
                nested.for_each_txn(visit);
            }
        }
    }

    /// Whether any put satisfies `is_such`, in either branch or in a nested transaction.
    pub(crate) fn any_put(&self, is_such: fn(&Put) -> bool) -> bool {
        self.success.iter().chain(&self.failure).any(|op| match op {
            Op::Put(put) => is_such(put),
            Op::Txn(txn) => txn.any_put(is_such),
            Op::Range(_) | Op::Delete(_) => false,
        })
    }
}

/// A replicated command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Put(Put),
    /// A range request that went through the log. It changes nothing, and reads the store as of its position in the
    /// log.
    Range(Range),
    Delete(Delete),
    Txn(Txn),
    Compact {
        revision: Revision,
    },
    LeaseGrant {
        id: LeaseId,
        ttl: i64,
        /// The shortest TTL that the proposing member grants, in seconds. `None` in entries written by etcd or by
        /// earlier releases of detcd.
        ttl_min: Option<i64>,
    },
    LeaseRevoke {
        id: LeaseId,
    },
    /// Records how many seconds each listed lease had left when the leader proposed this command. 0 means the full TTL.
    LeaseCheckpoint {
        remaining: Vec<(LeaseId, i64)>,
    },
    RaiseAlarm(Alarm),
    DisarmAlarm(Alarm),
    MemberAttributes {
        member: MemberId,
        name: String,
        client_urls: Vec<String>,
    },
    /// Begins or ends a downgrade.
    Downgrade(Downgrade),
    ClusterVersion {
        version: String,
    },
    Auth(AuthChange),
    /// Gives a user a simple token. `secret` is the token's random part.
    LogIn {
        user: String,
        secret: String,
    },
    /// A request without any effect on the state machine.
    Nothing,
}

impl Command {
    /// The size of the keys and values in the command.
    pub fn bytes(&self) -> usize {
        match self {
            Command::Put(put) => put.bytes(),
            Command::Txn(txn) => txn.bytes(),
            Command::Range(Range { range, .. }) | Command::Delete(Delete { range, .. }) => range.bytes(),
            Command::Auth(change) => change.bytes(),
            _ => 0,
        }
    }

    /// The number of operations: see [`Txn::operations`].
    pub fn operations(&self) -> usize {
        if let Command::Txn(txn) = self { txn.operations() } else { 1 }
    }

    /// The leases that the command grants, revokes or checkpoints.
    pub fn leases(&self) -> Vec<LeaseId> {
        match self {
            Command::LeaseGrant { id, .. } | Command::LeaseRevoke { id } => vec![*id],
            Command::LeaseCheckpoint { remaining } => remaining.iter().map(|(id, _)| *id).collect(),
            _ => Vec::new(),
        }
    }

    /// Whether the command may write new data.
    pub fn adds_data(&self) -> bool {
        match self {
            Command::Put(_) | Command::LeaseGrant { .. } => true,
            Command::Txn(txn) => txn.any_put(|_| true),
            _ => false,
        }
    }

    /// Whether this is a client's request about keys or leases. Such requests are refused while the alarm CORRUPT is
    /// raised.
    pub(crate) fn uses_store(&self) -> bool {
        use Command::*;
        matches!(self, Put(_) | Range(_) | Delete(_) | Txn(_) | Compact { .. } | LeaseGrant { .. } | LeaseRevoke { .. })
    }
}
