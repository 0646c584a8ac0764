//! Makes the preview of a command. All later entries wait for this.
use std::{collections::BTreeSet, sync::Arc};

use super::Preview;
use crate::{
    mvcc::{Footprint, KeyList, Write, WrittenKeys},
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

/// Keys that a transaction attaches, and the lease of each.
#[derive(Default)]
struct Attached {
    keys: KeyList,
    leases: Vec<LeaseId>,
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
                self.store.footprint(&written, || true)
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
        let mut state = self.clone();
        let mut attached = Attached::default();
        let footprint = if self.decide(caller, txn) { self.footprint_of(txn, &mut attached) } else { None };
        let Attached { keys, mut leases } = attached;
        if footprint.is_some() && self.auth.is_enabled() && !leases.is_empty() {
            let borders = self.auth.write_borders();
            let mut represented = BTreeSet::new();
            for (at, lease) in (0..).zip(&leases) {
                let key = keys.get(at);
                if represented.insert((*lease, borders.partition_point(|border| *border <= key))) {
                    state.leases.attach(key, *lease);
                }
            }
        }
        leases.sort_unstable();
        leases.dedup();
        Preview { grown: leases.into(), ..state.into_preview(index, term, footprint) }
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

    /// `None` if the transaction fails or changes no key.
    fn footprint_of(&self, txn: &PlainTxn, attached: &mut Attached) -> Option<Footprint> {
        let writes = |op: &Op| !matches!(op, Op::Range(_));
        let mut written = WrittenKeys::default();
        let mut is_valid = true;
        txn.for_each_chosen_op(|op| {
            is_valid &= check_without_keys(&self.store, &self.leases, &op).is_ok();
            let Some(write) = writes(&op).then(|| as_write(&op)) else { return };
            written.add(write);
            if let Write::Put { key, lease: Some(lease), .. } = write
                && lease != LeaseId(0)
            {
                attached.keys.push(key);
                attached.leases.push(lease);
            }
        });
        let can_write = || {
            let mut ops = Vec::new();
            txn.for_each_chosen_op(|op| ops.extend(Some(op).filter(writes)));
            self.store.can_write(&Vec::from_iter(ops.iter().map(as_write)))
        };
        if is_valid { self.store.footprint(&written, can_write) } else { None }
    }
}
