//! A preview: the state machine after a long command, before the records of that command exist.
//!
//! It has the revision that the command leads to, and the command's footprint. All other keys are right. So later commands and reads
//! that need no key of the footprint have the same results on the preview as on the state machine.
//!
//! The rights to a lease are those to its keys. While authentication is on, a lease in a preview has each of its keys, or one that the same users
//! may write, and perhaps some more of the footprint. So what a preview permits is permitted, but its denial may be wrong.
//!
//! Nothing of a preview is kept: the state machine applies each entry itself. The digest and the history of a preview are wrong.
mod make;

use std::{fmt, sync::Arc};

use super::{
    AppliedEntry, StateMachine,
    auth::Action,
    command::{Command, LoggedCommand, Op, Put, Txn},
};
use crate::{
    mvcc::{Footprint, Record},
    types::{Index, LeaseId, Term},
};

/// Cheap to clone.
#[derive(Clone)]
pub struct Preview {
    state: Arc<StateMachine>,
    footprint: Arc<Footprint>,
    /// The leases to which the long command attaches keys, in ascending order.
    grown: Arc<[LeaseId]>,
}

impl Preview {
    /// The index of the last entry that it includes.
    pub fn index(&self) -> Index {
        self.state.applied()
    }

    /// For numbers and estimates, and not for keys.
    pub(crate) fn state(&self) -> &StateMachine {
        &self.state
    }

    /// A state that is right as far as this action reads it. `None` if the action must wait for the state machine.
    pub fn view(&self, action: Action<'_>) -> Option<Arc<StateMachine>> {
        let is_right = match action {
            Action::Read(range) => !self.footprint.overlaps(range),
            Action::Txn(txn) => self.knows_keys_of(txn, &mut Vec::new()),
            Action::Inspect | Action::ReadUser(_) | Action::ReadRole(_) => true,
            Action::Propose(_) | Action::Apply(_) | Action::ReadKeys(_) | Action::Administer => false,
            // A lease would expire while its renewal waits. The caller must not trust a denial.
            Action::RenewLease(_) => true,
            Action::ListLeases => !self.state.auth.is_enabled(),
        };
        is_right.then(|| self.state.clone())
    }

    /// As [`StateMachine::apply`]. `None` if this command, and so all after it, must wait for the state machine.
    pub fn apply(&mut self, index: Index, term: Term, logged: LoggedCommand, serving: bool) -> Option<AppliedEntry> {
        let mut attached = Vec::new();
        if let Ok(command) = &logged.command {
            let mut puts = Vec::new();
            let permit = || self.state.auth.permit(&self.state.leases, &logged.header.caller, Action::Apply(command));
            if !self.knows_data_of(command, &mut puts)
                || puts.iter().any(|put| put.lease != LeaseId(0)) && permit().is_err()
            {
                return None;
            }
            // The old record of such a key may name the same lease, and then the put would not attach it here. Nor may the put detach
            // it, because it may stand for other keys.
            for put in puts.iter().filter(|put| self.footprint.contains(&put.key)) {
                let old = self.state.store.get(&put.key).map(Record::lease);
                let old = old.filter(|old| self.grown.binary_search(old).is_ok());
                attached.extend(old.into_iter().chain([put.lease]).map(|lease| (put.key.clone(), lease)));
            }
        }
        let state = Arc::make_mut(&mut self.state);
        let applied = state.apply(index, term, logged, serving);
        attached.iter().for_each(|(key, lease)| state.leases.attach(key, *lease));
        Some(applied)
    }

    /// Also collects the puts.
    fn knows_data_of<'a>(&self, command: &'a Command, puts: &mut Vec<&'a Put>) -> bool {
        match command {
            Command::Put(put) => self.knows_key_of(put, puts),
            Command::Range(range) => !self.footprint.overlaps(&range.range),
            Command::Delete(delete) => !self.footprint.overlaps(&delete.range),
            Command::Txn(txn) => self.knows_keys_of(txn, puts),
            Command::LeaseRevoke { id } => self.state.leases.get(*id).is_none_or(|lease| {
                self.grown.binary_search(id).is_err() && !lease.keys.iter().any(|key| self.footprint.contains(key))
            }),
            Command::LeaseGrant { .. } | Command::LeaseCheckpoint { .. } | Command::LogIn { .. } | Command::Nothing => {
                true
            }
            // The rest of the member follows these, and it sees only the state machine.
            Command::Compact { .. }
            | Command::RaiseAlarm(_)
            | Command::DisarmAlarm(_)
            | Command::MemberAttributes { .. }
            | Command::Downgrade(_)
            | Command::ClusterVersion { .. }
            | Command::Auth(_) => false,
        }
    }

    /// Both branches count.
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
