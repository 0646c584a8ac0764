//! A very large transaction with ranges, whose answer is made after it was applied.
//!
//! Each deferred range keeps the store as it was at its place, so each write after one copies a path through both trees. With 60,000
//! pairs that takes eight times as long as the writes. So the member applies such a transaction as the others do, and then runs it once
//! more on the state before it, where no later entry waits.
use super::{
    command::Txn,
    txn::{Executor, Response},
};
use crate::{lease::Leases, mvcc::Store};

#[derive(Debug, Clone)]
pub struct DeferredTxn {
    /// Both as they were before the transaction, which has succeeded.
    pub(super) store: Store,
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
