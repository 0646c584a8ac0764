//! A preview approximates the state machine after a long command. It is available early, because it is computed without
//! writing the command's records.
//!
//! A preview has the revision that the command leads to, and the command's footprint: the keys that it may change. All
//! other keys are up to date. So a later command or read that needs no key in the footprint gets the same result from
//! the preview as from the state machine.
//!
//! A user may use a lease if the user may write all of its keys. For this check, a lease in a preview has each of its
//! real keys, or a stand-in key that the same users may write. It may also have extra keys from the footprint. So a
//! preview never permits too much, but it may wrongly deny.
//!
//! A preview is eventually discarded, and the state machine applies each entry itself. The digest and the history of a
//! preview are incomplete and must not be used.
mod attached;
mod footprint;
mod make;

use std::{collections::BTreeSet, fmt, sync::Arc};

use self::{attached::GrownLeases, footprint::Footprint};
use crate::{
    state_machine::{
        AppliedEntry, StateMachine,
        auth::Action,
        command::{Caller, Command, LoggedCommand, Op, Put, Txn},
    },
    types::{Index, LeaseId, Term},
};

/// A preview of a long command. It is cheap to clone.
#[derive(Clone)]
pub struct Preview {
    state: Arc<StateMachine>,
    footprint: Arc<Footprint>,
    /// The leases to which the long command attaches keys.
    grown: Arc<GrownLeases>,
}

impl Preview {
    /// The index of the last entry that the preview includes.
    pub fn index(&self) -> Index {
        self.state.applied()
    }

    /// The preview's state. Use it for counters and estimates only, because keys in the footprint are out of date.
    pub(crate) fn state(&self) -> &StateMachine {
        &self.state
    }

    /// Returns a state machine in which everything that `action` reads is up to date. Returns `None` if the preview
    /// lacks that data, so that the action must wait until the long command has been applied.
    pub fn view(&self, action: Action<'_>) -> Option<Arc<StateMachine>> {
        let is_right = match action {
            Action::Read(range) => !self.footprint.overlaps(range),
            Action::Txn(txn) => self.knows_keys_of(txn, &mut Vec::new()),
            Action::Inspect | Action::ReadUser(_) | Action::ReadRole(_) => true,
            Action::Propose(_) | Action::Apply(_) | Action::ReadKeys(_) | Action::Administer => false,
            // Check the permissions for a renewal against the preview, because the lease could expire if the renewal
            // waited for the state machine. The preview may wrongly deny, so the caller must not trust a denial.
            Action::RenewLease(id) if self.state.auth.is_enabled() && self.grown.contains(id) => {
                let mut state = StateMachine::clone(&self.state);
                self.grown.attach(id, &mut state.leases);
                return Some(Arc::new(state));
            }
            Action::RenewLease(_) => true,
            Action::ListLeases => !self.state.auth.is_enabled(),
        };
        is_right.then(|| self.state.clone())
    }

    /// Applies a command as [`StateMachine::apply`] does. Returns `None` if this command, and therefore all after it,
    /// must wait for the state machine.
    pub fn apply(&mut self, index: Index, term: Term, logged: LoggedCommand, serving: bool) -> Option<AppliedEntry> {
        let mut attached = Vec::new();
        if let Ok(command) = &logged.command {
            let mut puts = Vec::new();
            if !self.knows_data_of(command, &mut puts) || !self.knows_rights(&logged.header.caller, command, &puts) {
                return None;
            }
            // If a put writes a key in the footprint, attach the key to the put's lease explicitly. The preview's
            // record of that key is out of date. If it already names the same lease, applying the put would not attach
            // the key.
            let within = puts.iter().filter(|put| self.footprint.contains(&put.key));
            attached.extend(within.map(|put| (put.key.clone(), put.lease)));
        }
        let state = Arc::make_mut(&mut self.state);
        let applied = state.apply(index, term, logged, serving);
        attached.iter().for_each(|(key, lease)| state.leases.attach(key, *lease));
        Some(applied)
    }

    /// Whether the preview's permission check for this command can be trusted. It cannot if a put names a lease and the
    /// check denies the command, because such a denial may be wrong. Before the check, each lease in `puts` is given
    /// the keys that the long command attaches to it.
    fn knows_rights(&mut self, caller: &Caller, command: &Command, puts: &[&Put]) -> bool {
        let leases = BTreeSet::from_iter(puts.iter().map(|put| put.lease).filter(|lease| *lease != LeaseId(0)));
        if leases.is_empty() || !self.state.auth.is_enabled() {
            return true;
        }
        let state = Arc::make_mut(&mut self.state);
        leases.into_iter().for_each(|lease| self.grown.attach(lease, &mut state.leases));
        state.auth.permit(&state.leases, caller, Action::Apply(command)).is_ok()
    }

    /// Whether the preview has all the data that this command reads. Also collects the command's puts.
    fn knows_data_of<'a>(&self, command: &'a Command, puts: &mut Vec<&'a Put>) -> bool {
        match command {
            Command::Put(put) => self.knows_key_of(put, puts),
            Command::Range(range) => !self.footprint.overlaps(&range.range),
            Command::Delete(delete) => !self.footprint.overlaps(&delete.range),
            Command::Txn(txn) => self.knows_keys_of(txn, puts),
            Command::LeaseRevoke { id } => self.state.leases.get(*id).is_none_or(|lease| {
                !self.grown.contains(*id) && !lease.keys.iter().any(|key| self.footprint.contains(key))
            }),
            Command::LeaseGrant { .. } | Command::LeaseCheckpoint { .. } | Command::LogIn { .. } | Command::Nothing => {
                true
            }
            // These commands must wait, because other parts of the member react to them, and those parts see only the
            // state machine, not the preview.
            Command::Compact { .. }
            | Command::RaiseAlarm(_)
            | Command::DisarmAlarm(_)
            | Command::MemberAttributes { .. }
            | Command::Downgrade(_)
            | Command::ClusterVersion { .. }
            | Command::Auth(_) => false,
        }
    }

    /// Whether the preview has all the keys that either branch of the transaction reads.
    fn knows_keys_of<'a>(&self, txn: &'a Txn, puts: &mut Vec<&'a Put>) -> bool {
        let knows = |op: &'a Op| match op {
            Op::Put(put) => self.knows_key_of(put, puts),
            Op::Range(range) => !self.footprint.overlaps(&range.range),
            Op::Delete(delete) => !self.footprint.overlaps(&delete.range),
            Op::Txn(txn) => self.knows_keys_of(txn, puts),
        };
        !txn.compare.iter().any(|compare| self.footprint.overlaps(&compare.range))
            && txn.success.iter().chain(&txn.failure).all(knows)
    }

    fn knows_key_of<'a>(&self, put: &'a Put, puts: &mut Vec<&'a Put>) -> bool {
        puts.push(put);
        put.is_blind() || !self.footprint.contains(&put.key)
    }
}

impl PartialEq for Preview {
    fn eq(&self, other: &Preview) -> bool {
        (self.index(), self.state.digest()) == (other.index(), other.state.digest())
    }
}

impl fmt::Debug for Preview {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Preview({})", self.index())
    }
}

#[cfg(test)]
mod tests;
