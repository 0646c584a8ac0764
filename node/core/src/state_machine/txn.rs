//! Executes transactions in three steps: choose the branches, check every operation, and then write. etcd's steps are
//! `compareToPath`, `checkTxn` and `executeTxn` in `server/etcdserver/txn/txn.go`.
//!
//! Every member runs the operations one after another, by the same code. The member that answers also keeps their
//! results.
use std::sync::Arc;

use super::{
    alarms::Alarm,
    auth::Login,
    command::{Delete, Op, Put, Range, Txn},
    compares::Compares,
    deferred_range::DeferredRange,
    membership::Membership,
};
use crate::{
    error::RequestError,
    lease::Leases,
    limits::APPLIED_RANGE_WORK_MAX,
    mvcc::{RangeResult, Record, Store, Writer},
    types::{LeaseId, Revision},
};

/// The result of one operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Put {
        previous: Option<Record>,
    },
    Range {
        result: RangeResult,
        keys_only: bool,
    },
    DeferredRange(Box<DeferredRange>),
    /// The result of a whole transaction, which will be computed later. This variant never occurs for an operation
    /// inside a transaction.
    DeferredTxn(Box<DeferredTxn>),
    Delete {
        deleted: i64,
        previous: Vec<Record>,
    },
    Txn {
        succeeded: bool,
        responses: Vec<OpResponse>,
    },
    LeaseGrant {
        id: LeaseId,
        ttl: i64,
    },
    /// The answer to a request about a lease. `ttl` is the granted TTL in seconds, and `left_ms` is the time remaining.
    LeaseTime {
        ttl: i64,
        left_ms: u64,
    },
    /// The alarms that a request raised, or disarmed.
    Alarms(Vec<Alarm>),
    LoggedIn(Arc<Login>),
    /// The membership after a conf change.
    Members(Arc<Membership>),
    /// The operation succeeded and has no result.
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpResponse {
    /// The revision of the store after the operation.
    pub revision: Revision,
    pub response: Response,
}

/// A very large transaction with range reads, whose response is computed only after the transaction has been applied.
///
/// Each [`DeferredRange`] keeps a clone of the store, which makes the next write slow. So the member first applies such
/// a transaction without its reads. It then runs the transaction again on the earlier state to get the answer, which
/// holds up no later entry.
#[derive(Debug, Clone)]
pub struct DeferredTxn {
    /// The store as it was before the transaction. The transaction is known to have succeeded.
    pub(super) store: Store,
    /// The leases as they were before the transaction.
    pub(super) leases: Leases,
    pub(super) txn: Txn,
}

impl DeferredTxn {
    pub fn answer(mut self) -> Response {
        let mut executor = Executor { writer: self.store.write(), leases: &mut self.leases, serving: true };
        executor.txn(&self.txn).expect("it has succeeded on the same state")
    }
}

impl PartialEq for DeferredTxn {
    fn eq(&self, other: &DeferredTxn) -> bool {
        self.clone().answer() == other.clone().answer()
    }
}

impl Eq for DeferredTxn {}

/// Executes the writes of one command on the store and the leases.
pub(super) struct Executor<'a> {
    pub writer: Writer<'a>,
    pub leases: &'a mut Leases,
    /// Whether this member answers the client. The others do not collect the results of reads and transactions.
    pub serving: bool,
}

/// A transaction whose compares have been evaluated. It holds the operations of the branch that they chose.
pub(crate) struct ChosenTxn<'a> {
    succeeded: bool,
    ops: &'a [Op],
    /// The chosen branch of each transaction in `ops`.
    nested: Vec<ChosenTxn<'a>>,
}

/// Evaluates the compares of the transaction and of the nested transactions in the chosen branches. All of them see the
/// store as it was before the transaction.
fn choose<'a>(compares: &mut Compares<'_>, txn: &'a Txn) -> ChosenTxn<'a> {
    let succeeded = compares.hold(txn);
    let ops = if succeeded { &txn.success } else { &txn.failure };
    let nested = ops.iter().filter_map(|op| if let Op::Txn(txn) = op { Some(choose(compares, txn)) } else { None });
    ChosenTxn { succeeded, ops, nested: nested.collect() }
}

impl<'a> ChosenTxn<'a> {
    /// Chooses the branches. Checks each of their operations against the store as it is before the transaction, as etcd
    /// does.
    pub fn of(store: &Store, leases: &Leases, txn: &'a Txn) -> Result<ChosenTxn<'a>, RequestError> {
        let chosen = choose(&mut Compares::of(store, txn), txn);
        let mut result = Ok(());
        chosen.for_each(&mut |op| result = result.and_then(|()| check(store, leases, op)));
        result.map(|()| chosen)
    }

    /// Visits the operations of the chosen branch in order. In place of a nested transaction, it visits the operations
    /// of that transaction's chosen branch.
    pub fn for_each(&self, visit: &mut impl FnMut(&'a Op)) {
        let mut nested = self.nested.iter();
        for op in self.ops {
            match op {
                Op::Txn(_) => nested.next().expect("each was chosen").for_each(visit),
                op => visit(op),
            }
        }
    }
}

fn check(store: &Store, leases: &Leases, op: &Op) -> Result<(), RequestError> {
    match op {
        Op::Range(range) => check_range(store, range),
        Op::Put(put) if put.keeps_something() && store.get(&put.key).is_none() => Err(RequestError::KeyNotFound),
        Op::Put(put) => leases.check(put.lease),
        Op::Delete(_) | Op::Txn(_) => Ok(()),
    }
}

/// Checks the revision of a range request. Inside a replicated transaction, etcd also rejects a negative revision if it
/// is below the compacted revision, so this function does too.
fn check_range(store: &Store, range: &Range) -> Result<(), RequestError> {
    let revision = range.options.revision;
    if revision > store.revision() {
        Err(RequestError::FutureRevision)
    } else if revision.0 != 0 && revision < store.compacted() {
        Err(RequestError::Compacted)
    } else {
        Ok(())
    }
}

impl Executor<'_> {
    /// Runs a transaction. One error can occur after some writes have already been made: a put with `ignore_value` or
    /// `ignore_lease` refers to a key that the same transaction has deleted. (etcd crashes in that case.) All other
    /// errors leave the state unchanged.
    pub fn txn(&mut self, txn: &Txn) -> Result<Response, RequestError> {
        let chosen = ChosenTxn::of(self.writer.store(), self.leases, txn)?;
        self.run(&chosen)
    }

    fn run(&mut self, chosen: &ChosenTxn<'_>) -> Result<Response, RequestError> {
        let mut nested = chosen.nested.iter();
        let mut responses = Vec::with_capacity(if self.serving { chosen.ops.len() } else { 0 });
        for op in chosen.ops {
            let response = match op {
                Op::Txn(_) => self.run(nested.next().expect("each was chosen"))?,
                Op::Put(put) => self.write(put)?,
                Op::Range(range) => self.range(range).expect("`check` accepted the range"),
                Op::Delete(delete) => self.delete(delete),
            };
            if self.serving {
                responses.push(OpResponse { revision: self.writer.revision(), response });
            }
        }
        Ok(Response::Txn { succeeded: chosen.succeeded, responses })
    }

    pub fn put(&mut self, put: &Put) -> Result<Response, RequestError> {
        self.leases.check(put.lease)?;
        self.write(put)
    }

    fn write(&mut self, put: &Put) -> Result<Response, RequestError> {
        let find = || self.writer.store().get(&put.key).cloned().ok_or(RequestError::KeyNotFound);
        let old = put.keeps_something().then(find).transpose()?;
        let lease = old.as_ref().filter(|_| put.ignore_lease).map_or(put.lease, Record::lease);
        let previous = match old.filter(|_| put.ignore_value) {
            Some(old) => self.writer.put_again(&old, lease),
            None => self.writer.put(&put.key, &put.value, lease),
        };
        self.leases.move_key(&put.key, previous.as_ref().map_or(LeaseId(0), Record::lease), lease);
        Ok(Response::Put { previous: previous.filter(|_| put.previous) })
    }

    pub fn delete(&mut self, delete: &Delete) -> Response {
        let mut needed = Vec::new();
        let deleted = self.writer.delete_chosen(&delete.range, |record| {
            if delete.previous || record.lease() != LeaseId(0) {
                needed.push(record.clone());
            }
            true
        });
        self.leases.detach(needed.iter().map(|record| (record.lease(), record.key())));
        Response::Delete { deleted: deleted as i64, previous: if delete.previous { needed } else { Vec::new() } }
    }

    pub fn range(&mut self, range: &Range) -> Result<Response, RequestError> {
        let store = self.writer.store();
        store.check_revision(range.options.revision)?;
        if self.serving && store.range_cost(&range.range, &range.options) > APPLIED_RANGE_WORK_MAX {
            return Ok(Response::DeferredRange(Box::new(DeferredRange::new(store, range))));
        }
        let result = if self.serving { store.range(&range.range, &range.options)? } else { RangeResult::default() };
        Ok(Response::Range { result, keys_only: range.keys_only })
    }
}
