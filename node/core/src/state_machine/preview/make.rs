//! Makes the preview of a command. All later entries wait for this.
use std::sync::Arc;

use super::{Preview, attached::AttachedKeys};
use crate::{
    mvcc::{Footprint, Write, WrittenKeys},
    state_machine::{
        StateMachine,
        command::{Caller, Command, Op, PlainTxn},
        compares::CompareList,
        txn::{as_write, check_without_keys},
    },
    types::{Index, LeaseId, Term},
};

impl Command {
    /// Whether it may change many keys.
    pub fn has_preview(&self) -> bool {
        matches!(self, Command::Delete(_) | Command::Txn(_) | Command::LeaseRevoke { .. })
    }
}

impl StateMachine {
    /// The preview after the next entry, if that is a deletion or a revocation.
    pub fn preview(&self, index: Index, term: Term, caller: &Caller, command: &Command) -> Option<Preview> {
        let mut state = self.clone();
        let footprint = match command {
            Command::Delete(_) | Command::LeaseRevoke { .. } if self.check(caller, command).is_err() => None,
            Command::Delete(delete) => {
                let mut written = WrittenKeys::default();
                written.add(Write::Delete(&delete.range));
                self.store.footprint(&written)
            }
            Command::LeaseRevoke { id } => {
                let keys = state.leases.revoke(*id).unwrap_or_default();
                let deletes = keys.iter().any(|key| self.store.get(key).is_some());
                deletes.then(|| Footprint::of_revocation(keys))
            }
            _ => return None,
        };
        Some(state.into_preview(index, term, footprint))
    }

    /// The same for a transaction. If it may run, it keeps the results of its compares, so apply it only to this state.
    pub fn preview_txn(&self, index: Index, term: Term, caller: &Caller, txn: &mut PlainTxn) -> Preview {
        let mut attached = AttachedKeys::default();
        let footprint = if self.decide(caller, txn) { self.footprint_of(txn, &mut attached) } else { None };
        let grown = Arc::new(attached.by_lease(&self.auth));
        match footprint.filter(|_| grown.all_exist(&self.leases)) {
            None => self.clone().into_preview(index, term, None),
            footprint => Preview { grown, ..self.clone().into_preview(index, term, footprint) },
        }
    }

    /// `footprint` is `None` if the command changes no key.
    fn into_preview(mut self, index: Index, term: Term, footprint: Option<Footprint>) -> Preview {
        self.begin_entry(index, term);
        if footprint.is_some() {
            self.store.skip_revision();
        }
        Preview { state: Arc::new(self), footprint: Arc::new(footprint.unwrap_or_default()), grown: Arc::default() }
    }

    /// Returns whether [`StateMachine::check`] accepts the transaction, and decides its compares if so.
    fn decide(&self, caller: &Caller, txn: &mut PlainTxn) -> bool {
        let has_put = || {
            let mut has_put = false;
            txn.for_each_op(|op| has_put |= matches!(op, Op::Put(_)));
            has_put
        };
        let mut compares = CompareList::with_capacity(txn.operations());
        let is_accepted = self.check_alarms(true, has_put).is_ok()
            && self.auth.permits_plain(&self.leases, caller, txn, |id, compare| compares.push(id, compare));
        if is_accepted {
            txn.decide(&compares.decide(&self.store));
        }
        is_accepted
    }

    /// `None` if the transaction fails or changes no key. The caller checks that the leases in `attached` exist.
    fn footprint_of(&self, txn: &PlainTxn, attached: &mut AttachedKeys) -> Option<Footprint> {
        let mut written = WrittenKeys::default();
        let mut is_valid = true;
        txn.for_each_chosen_op(|op| {
            match &op {
                Op::Put(put) if put.lease != LeaseId(0) && !put.ignore_lease => attached.push(&put.key, put.lease),
                op => is_valid &= check_without_keys(&self.store, &self.leases, op).is_ok(),
            }
            if !matches!(op, Op::Range(_)) {
                written.add(as_write(&op));
            }
        });
        if is_valid { self.store.footprint(&written) } else { None }
    }
}
