//! Makes the preview of a command. All later entries wait for this.
use std::{collections::BTreeSet, mem::take, sync::Arc};

use super::Preview;
use crate::{
    mvcc::{Footprint, KeyList, Write, WrittenKeys},
    state_machine::{
        StateMachine,
        command::{Caller, Command, Op, PlainTxn, Txn},
        compares::CompareList,
        txn::{as_write, check_without_keys},
    },
    types::{Index, LeaseId, Term},
};

/// The compares or operations of a transaction whose rights are checked together.
const CHECKED_TOGETHER: usize = 4_096;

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
    /// The preview after the next entry, if that has one.
    pub fn preview(&self, index: Index, term: Term, caller: &Caller, command: &Command) -> Option<Preview> {
        let mut state = self.clone();
        let footprint = match command {
            Command::Txn(txn) => return Some(self.preview_txn(index, term, caller, &PlainTxn::of(txn.clone())?)),
            _ if command.has_preview() && self.check(caller, command).is_err() => None,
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

    /// The same for a transaction that is not decoded.
    pub fn preview_txn(&self, index: Index, term: Term, caller: &Caller, txn: &PlainTxn) -> Preview {
        let mut state = self.clone();
        let mut attached = Attached::default();
        let footprint = if self.allows(caller, txn) { self.footprint_of(txn, &mut attached) } else { None };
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

    /// Whether [`StateMachine::check`] accepts the transaction. It does if it accepts all its compares and operations.
    fn allows(&self, caller: &Caller, txn: &PlainTxn) -> bool {
        if !self.auth.is_enabled() && self.alarms.iter().next().is_none() {
            return true;
        }
        let mut is_allowed = true;
        let mut check_if_longer = |part: &mut Txn, len_min| {
            if part.compare.len() + part.success.len() >= len_min {
                is_allowed &= self.check(caller, &Command::Txn(take(part))).is_ok();
            }
        };
        let mut part = Txn::default();
        txn.for_each_compare(|_, compare| {
            part.compare.push(compare);
            check_if_longer(&mut part, CHECKED_TOGETHER);
        });
        let both_branches = |_| None;
        txn.for_each_op(both_branches, |op| {
            part.success.push(op);
            check_if_longer(&mut part, CHECKED_TOGETHER);
        });
        check_if_longer(&mut part, 0);
        is_allowed
    }

    /// `None` if the transaction fails or changes no key.
    fn footprint_of(&self, txn: &PlainTxn, attached: &mut Attached) -> Option<Footprint> {
        let mut compares = CompareList::default();
        txn.for_each_compare(|id, compare| compares.push(id, &compare));
        let mut has_failed = vec![false; txn.ids()];
        compares.decide(&self.store, |id| has_failed[id as usize] = true);
        let succeeds = |id| Some(!has_failed[id as usize]);
        let writes = |op: &Op| !matches!(op, Op::Range(_));
        let mut written = WrittenKeys::default();
        let mut is_valid = true;
        txn.for_each_op(succeeds, |op| {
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
            txn.for_each_op(succeeds, |op| ops.extend(Some(op).filter(writes)));
            self.store.can_write(&Vec::from_iter(ops.iter().map(as_write)))
        };
        if is_valid { self.store.footprint(&written, can_write) } else { None }
    }
}
