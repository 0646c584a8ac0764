//! Defines scripts of storage operations, and the states that a correct member may recover if it crashes during a
//! script.
use std::sync::Arc;

use detcd_core::{format::wal::HardState, replica::Persist, types::Index};

use super::history::{History, hash_entry};

pub struct Script {
    pub name: String,
    pub history: Arc<History>,
    pub segment_bytes: u64,
    pub actions: Vec<Action>,
}

/// An operation of the storage. Numbers are indices of entries.
#[derive(Debug, Clone)]
pub enum Action {
    /// Appends batches to the log, with one write.
    Append(Vec<Persist>),
    /// Syncs the batches that did not have to be durable at once.
    Flush,
    /// Writes a checkpoint under a temporary name.
    WriteCheckpoint(u64),
    /// Adopts a checkpoint that has been written, so that the member recovers from it at its next start.
    AdoptCheckpoint(u64),
    /// Writes and adopts the last checkpoint before the member stops. It may have the same index as the previous one.
    Stop(u64),
    /// Receives a snapshot from the leader.
    ReceiveSnapshot(u64),
    /// Removes a received snapshot, because the member does not need it.
    DropSnapshot(u64),
}

/// The state that a member recovers from its files when it starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberState {
    pub hard_state: HardState,
    /// The index and term of the last snapshot record. The log need not have the entries up to it.
    pub start: (u64, u64),
    /// One `(index, term, hash)` for each log entry after `start`.
    pub log: Vec<(u64, u64, u64)>,
    /// The index of the snapshot in the file `db`. It may be ahead of `start`.
    pub snapshot: u64,
}

/// The states through which a member goes while it performs a script.
pub struct ExpectedStates {
    states: Vec<MemberState>,
    ends: Vec<usize>,
}

/// The states that a crash may leave, as a range of indices into the states of [`ExpectedStates`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bounds {
    /// The last state that is certainly durable.
    pub durable: usize,
    /// The last state that the script has asked the storage to write. It may not be durable yet.
    pub requested: usize,
    /// The index of the checkpoint that was being installed. The member may have its file, but not yet its snapshot
    /// record.
    pub installing: Option<u64>,
}

impl MemberState {
    pub fn last(&self) -> u64 {
        self.log.last().map_or(self.start.0, |(index, ..)| *index)
    }

    /// Returns a member that has just bootstrapped its log.
    pub fn bootstrapped(history: &History) -> MemberState {
        let bootstrap = history.bootstrap();
        let log = bootstrap.entries.iter().map(|entry| (entry.index, entry.term, hash_entry(entry))).collect();
        MemberState { hard_state: bootstrap.hard_state, start: (0, 0), log, snapshot: 0 }
    }

    fn append(&mut self, entry: (u64, u64, u64)) {
        assert!(entry.0 > self.start.0 && entry.0 <= self.last() + 1, "a correct run leaves no gap");
        self.log.retain(|(index, ..)| *index < entry.0);
        self.log.push(entry);
    }

    /// Installs the snapshot whose index and term are `record`, and drops the log up to that index. If the log has no
    /// entry with that index and term, the whole log is dropped.
    fn install_snapshot(&mut self, record: (u64, u64)) {
        let agrees = self.log.iter().any(|(index, term, _)| (*index, *term) == record);
        self.log.retain(|(index, ..)| agrees && *index > record.0);
        self.start = record;
        self.snapshot = self.snapshot.max(record.0);
    }
}

impl ExpectedStates {
    pub fn of(first: MemberState, actions: &[Action], history: &History) -> ExpectedStates {
        let mut expected = ExpectedStates { states: vec![first], ends: Vec::new() };
        // When a member starts, it raises its commit index to the index of its snapshot.
        let snapshot = Index(expected.last().snapshot);
        if expected.last().hard_state.commit < snapshot {
            expected.push(|member| member.hard_state.commit = snapshot);
        }
        for action in actions {
            expected.act(action, history);
            expected.ends.push(expected.states.len() - 1);
        }
        expected
    }

    fn act(&mut self, action: &Action, history: &History) {
        match action {
            Action::Append(batches) => batches.iter().for_each(|batch| self.append(batch)),
            Action::AdoptCheckpoint(index) | Action::Stop(index) if *index > self.last().snapshot => {
                self.push(|member| member.install_snapshot((*index, history.term(*index))));
            }
            _ => {}
        }
    }

    fn append(&mut self, batch: &Persist) {
        if let Some(record) = &batch.snapshot {
            let hard_state = batch.hard_state.expect("a snapshot comes with its hard state");
            self.push(|member| {
                member.install_snapshot((record.index.0, record.term.0));
                (member.snapshot, member.hard_state) = (record.index.0, hard_state);
            });
        }
        for entry in &batch.entries {
            self.push(|member| member.append((entry.index, entry.term, hash_entry(entry))));
        }
        if let Some(hard_state) = batch.hard_state.filter(|_| batch.snapshot.is_none()) {
            self.push(|member| member.hard_state = hard_state);
        }
    }

    fn last(&self) -> &MemberState {
        self.states.last().expect("there is at least the first state")
    }

    fn push(&mut self, change: impl FnOnce(&mut MemberState)) {
        let mut next = self.last().clone();
        change(&mut next);
        assert!(next.hard_state.commit <= Index(next.last()), "a correct run commits what it has");
        self.states.push(next);
    }

    /// Returns the range of states that a crash may leave if `completed` actions have finished and the next action has
    /// not.
    pub fn bounds(&self, actions: &[Action], completed: usize) -> Bounds {
        let end = |count: usize| if count == 0 { 0 } else { self.ends[count - 1] };
        let syncs = |action: &Action| match action {
            Action::Append(batches) => batches.iter().any(|batch| batch.sync),
            Action::Flush | Action::AdoptCheckpoint(_) | Action::Stop(_) => true,
            _ => false,
        };
        let durable = actions[..completed].iter().rposition(syncs).map_or(0, |at| end(at + 1));
        let installing = match actions.get(completed) {
            Some(Action::AdoptCheckpoint(index) | Action::Stop(index)) => Some(*index),
            _ => None,
        };
        Bounds { durable, requested: end((completed + 1).min(actions.len())), installing }
    }

    /// Fails if no crash within these bounds could leave this state. The error lists the allowed ones.
    pub fn check(&self, found: &MemberState, bounds: Bounds) -> Result<(), String> {
        let Bounds { durable, requested, installing } = bounds;
        let fits = |member: &MemberState| {
            let ahead = installing.is_some_and(|index| found.snapshot == index.max(member.snapshot));
            *found == MemberState { snapshot: if ahead { found.snapshot } else { member.snapshot }, ..member.clone() }
        };
        if self.states[durable..=requested].iter().any(fits) {
            return Ok(());
        }
        let allowed =
            self.states[durable..=requested].iter().map(|member| format!("\n      {member:?}")).collect::<String>();
        Err(format!("found {found:?}\n    which is none of{allowed}"))
    }
}
