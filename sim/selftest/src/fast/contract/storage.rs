//! Checks that batches, snapshots and messages agree with the replica's disk and with the events that it reports.
use std::collections::BTreeMap;

use detcd_core::{
    consensus::{Message, hash_entry},
    event::{MessageKind, NodeEvent, Role},
    format::wal::HardState,
    proto::raftpb,
    replica::{Input, Output, Persist, Recovered, SnapshotRecord},
    state_machine::{StateMachine, membership::Configuration},
    types::{Digest, Index, PersistId, Revision, Term},
};
use prost::Message as _;

use super::{Kept, require};

#[derive(Default)]
pub struct Storage {
    /// The hard state that the disk will hold once all batches are written.
    hard_state: HardState,
    last_entry: (Index, Term),
    last_batch: PersistId,
    /// The id of the latest batch that needs an fsync. Cleared when that batch becomes durable.
    awaited: Option<PersistId>,
    /// The event with which the replica has announced its next batch.
    announced: Option<NodeEvent>,
    /// The entries that the replica has reported as appended, but has not put into a batch yet. Maps each entry's index
    /// to `(term, hash)`.
    appended: BTreeMap<Index, (Term, u64)>,
    /// Whether the member is a pre-candidate and has not had to wait for its disk since it became one. Only in that
    /// case must its pre-vote requests match its current log. Otherwise the requests may describe an earlier state of
    /// the log.
    is_log_at_rest: bool,
    /// The state of the state machine, as the replica last reported it.
    state: State,
    configuration: Configuration,
    /// Received snapshots that have been neither written nor dropped.
    received: BTreeMap<Index, SnapshotRecord>,
}

type State = (Index, Term, Revision, Digest);

fn state_of(machine: &StateMachine) -> State {
    (machine.applied(), machine.applied_term(), machine.store.revision(), machine.digest())
}

fn last_entry(files: &Recovered) -> (Index, Term) {
    files.entries.last().map_or(files.before, |entry| (Index(entry.index), Term(entry.term)))
}

impl Storage {
    pub fn new(recovered: &Recovered) -> Storage {
        Storage {
            hard_state: recovered.hard_state,
            last_entry: last_entry(recovered),
            state: state_of(&recovered.snapshot.0),
            configuration: recovered.snapshot.0.membership.configuration(),
            ..Storage::default()
        }
    }

    pub fn input(&mut self, input: &Input) {
        match input {
            Input::Persisted(batch) => _ = self.awaited.take_if(|awaited| *awaited <= *batch),
            Input::Snapshot { snapshot, .. } => {
                let (index, term, ..) = state_of(&snapshot.0);
                let configuration = snapshot.0.membership.configuration();
                self.received.insert(index, SnapshotRecord { index, term, configuration });
            }
            _ => {}
        }
    }

    pub fn output(&mut self, output: &Output, durable: &Recovered) -> Kept {
        match output {
            Output::Note(event) => self.note(event),
            Output::Persist(batch) => self.write(batch),
            Output::Send(message) => self.send(message, durable),
            Output::SendSnapshot { snapshot, .. } => {
                let is_own =
                    state_of(&snapshot.0) == self.state && snapshot.0.membership.configuration() == self.configuration;
                require(is_own, || "sends a snapshot that is not of its state".into())
            }
            Output::DropSnapshot { index } => {
                require(self.received.remove(index).is_some(), || "drops a snapshot that it does not have".into())
            }
            _ => Ok(()),
        }
    }

    /// Checks that a checkpoint of the state machine would be valid now. This must hold after every iteration, because
    /// a driver may write the state machine to disk as its only snapshot at the end of any iteration.
    pub fn allows_checkpoint(&self, machine: &StateMachine) -> Kept {
        require(self.received.is_empty(), || "neither installs nor drops a snapshot".into())?;
        require(state_of(machine) == self.state, || "is in another state than it has reported".into())?;
        require(machine.applied() <= self.hard_state.commit, || {
            format!("applies entry {} without writing that it is committed", machine.applied())
        })
    }

    pub fn ends_as_written(&self, durable: &Recovered) -> Kept {
        require(self.awaited.is_some() || last_entry(durable) == self.last_entry, || {
            "has another log on its disk than it has written".into()
        })
    }

    fn note(&mut self, event: &NodeEvent) -> Kept {
        match *event {
            NodeEvent::RoleChanged { role, .. } => {
                self.is_log_at_rest = role == Role::PreCandidate && self.awaited.is_none();
            }
            NodeEvent::Appended { index, term, hash } => _ = self.appended.insert(index, (term, hash)),
            NodeEvent::PersistStarted { .. } => self.announced = Some(event.clone()),
            NodeEvent::Applied { index, term, revision, digest, .. } => self.state = (index, term, revision, digest),
            NodeEvent::ConfChangeApplied { ref voters, ref learners, .. } => {
                self.configuration = Configuration { voters: voters.clone(), learners: learners.clone() };
            }
            NodeEvent::SnapshotInstalled { index, term, revision, digest, ref members } => {
                require(index > self.state.0, || "installs a snapshot that is not newer than its state".into())?;
                self.state = (index, term, revision, digest);
                self.configuration =
                    Configuration { voters: members.voters.clone(), learners: members.learners.clone() };
            }
            _ => {}
        }
        Ok(())
    }

    fn write(&mut self, batch: &Persist) -> Kept {
        require(batch.id > self.last_batch, || format!("writes batch {} after {}", batch.id, self.last_batch))?;
        self.last_batch = batch.id;
        self.hard_state = batch.hard_state.unwrap_or(self.hard_state);
        let HardState { term, vote, commit } = self.hard_state;
        if let Some(record) = &batch.snapshot {
            let is_right = self.received.remove(&record.index).as_ref() == Some(record) && record.index <= commit;
            require(is_right, || "writes a snapshot that it has not received or not committed".into())?;
        }
        for entry in &batch.entries {
            let is_right = self.appended.remove(&Index(entry.index)) == Some((Term(entry.term), hash_entry(entry)));
            require(is_right, || format!("writes another entry {} than it reports", entry.index))?;
        }
        let last = batch.entries.last().map(|entry| (Index(entry.index), Term(entry.term)));
        let snapshot = batch.snapshot.as_ref().map(|record| (record.index, record.term));
        self.last_entry = last.or(snapshot).unwrap_or(self.last_entry);
        if batch.sync {
            self.awaited = Some(batch.id);
            self.is_log_at_rest = false;
        }
        let event = NodeEvent::PersistStarted { persist: batch.id, term, vote, commit, last, snapshot };
        require(self.announced.as_ref() == Some(&event), || format!("writes another batch than it reports ({event:?})"))
    }

    fn send(&self, message: &Message, durable: &Recovered) -> Kept {
        let index = message.index();
        match message.kind() {
            MessageKind::PreVote if self.is_log_at_rest => {
                let mut bytes = Vec::new();
                message.encode(&mut bytes);
                let term = Term(raftpb::Message::decode(&bytes[..]).expect("it was just encoded").log_term());
                require((index, term) == self.last_entry, || format!("wrongly claims a log up to {index}/{term}"))
            }
            // The acknowledgement is checked only if the disk has no later term, because a later leader may have
            // replaced the entry.
            MessageKind::AppendResponse if !message.rejects() && durable.hard_state.term <= message.term() => {
                require(index <= durable.last(), || format!("accepts entry {index} before it is on its disk"))
            }
            _ => Ok(()),
        }
    }
}
