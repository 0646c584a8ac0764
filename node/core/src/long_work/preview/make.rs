//! Makes the preview of a long command. All later log entries wait until the preview exists.
//!
//! The state machine's own code checks the command and chooses its branches. Only the writes are left out.
use std::sync::Arc;

use super::{
    Preview,
    attached::AttachedKeys,
    footprint::{Footprint, WrittenKeys},
};
use crate::{
    state_machine::{
        ChosenTxn, StateMachine,
        command::{Caller, Command, Op},
    },
    types::{Index, LeaseId, Term},
};

impl Preview {
    /// Whether a preview can be made for this kind of command. Only the kinds that may change many keys have previews.
    pub fn exists_for(command: &Command) -> bool {
        matches!(command, Command::Delete(_) | Command::Txn(_) | Command::LeaseRevoke { .. })
    }

    /// Makes the preview of `command`, which must be the next entry that `before` would apply.
    ///
    /// # Panics
    /// Panics if [`Preview::exists_for`] is false for the command.
    pub fn new(before: &StateMachine, term: Term, caller: &Caller, command: &Command) -> Preview {
        let mut state = before.clone();
        state.skip_entry(Index(before.applied().0 + 1), term);
        let mut attached = AttachedKeys::default();
        let Some(footprint) = footprint_of(&mut state, caller, command, &mut attached) else {
            return Preview { state: Arc::new(state), footprint: Arc::default(), grown: Arc::default() };
        };
        state.store.skip_revision();
        let grown = Arc::new(attached.by_lease(&state.auth));
        Preview { state: Arc::new(state), footprint: Arc::new(footprint), grown }
    }
}

/// The footprint of a command, or `None` if it fails or changes no key. For a revocation this also removes the lease
/// from `state`.
fn footprint_of(
    state: &mut StateMachine,
    caller: &Caller,
    command: &Command,
    attached: &mut AttachedKeys,
) -> Option<Footprint> {
    state.check(caller, command).ok()?;
    let mut written = WrittenKeys::default();
    match command {
        Command::LeaseRevoke { id } => {
            let keys = state.leases.revoke(*id).ok()?;
            let deletes = keys.iter().any(|key| state.store.get(key).is_some());
            return deletes.then(|| Footprint::of_revocation(keys));
        }
        Command::Delete(delete) => written.delete(&delete.range),
        Command::Txn(txn) => ChosenTxn::of(&state.store, &state.leases, txn).ok()?.for_each(&mut |op| match op {
            Op::Put(put) => {
                written.put(&put.key, put.keeps_something());
                if put.lease != LeaseId(0) && !put.ignore_lease {
                    attached.push(&put.key, put.lease);
                }
            }
            Op::Delete(delete) => written.delete(&delete.range),
            Op::Range(_) | Op::Txn(_) => {}
        }),
        _ => unreachable!("this command has no preview"),
    }
    state.store.footprint(&written)
}
