//! Applies committed entries and received snapshots to the state machine, and answers the clients that wait for them.
use raft::eraftpb::{Entry, EntryType};

use super::{
    Output, Replica, Snapshot, conf_change_entry,
    conf_changes::AppliedConfChange,
    io::{Answer, Halt},
    start::members_of,
};
use crate::{
    event::NodeEvent,
    limits::STEP_WORK_MAX,
    long_work::CommittedCommand,
    rare::{self, Rare},
    state_machine::{
        AppliedEntry, Response, StateMachine,
        command::LoggedCommand,
        membership::{ConfChange, ConfChangeError, Configuration},
    },
    types::{Index, LeaseId, RequestId, Term},
};

const JOINT: &str = "it is a joint conf change, which etcd never writes";

impl Replica {
    /// Applies committed entries in order, until the step's work limit is reached. Halts the replica if an entry cannot
    /// be applied.
    pub(super) fn apply_committed(&mut self, out: &mut Vec<Output>) {
        let (before, mut work) = (self.state_machine.applied(), 0);
        while self.can_apply() {
            if work >= self.config.limits.step_work_max {
                rare::reached(Rare::StepLeavesWork);
                break;
            }
            let entry = self.consensus.next_committed(self.state_machine.applied()).expect("`can_apply` found it");
            let (index, outputs) = (Index(entry.index), out.len());
            match self.apply_entry(entry, out) {
                Ok(records) => work += records + out.len() - outputs,
                Err(reason) => return self.halt(Halt::InvalidEntry { index, reason }, out),
            }
        }
        if self.state_machine.applied() > before {
            self.consensus.set_applied(self.state_machine.applied(), self.state_machine.applied_term());
        }
    }

    /// Whether the next entry is committed, and no long command is being applied.
    pub(super) fn can_apply(&self) -> bool {
        self.long_command.is_none() && self.consensus.has_committed_after(self.state_machine.applied())
    }

    /// Applies an entry, or starts applying it on another thread. Returns the work done.
    fn apply_entry(&mut self, entry: Entry, out: &mut Vec<Output>) -> Result<usize, String> {
        match entry.entry_type {
            EntryType::EntryNormal => self.apply_command(entry, out),
            EntryType::EntryConfChange => self.apply_conf_change(entry, out).map(|()| 1),
            EntryType::EntryConfChangeV2 => Err(JOINT.to_owned()),
        }
    }

    fn apply_command(&mut self, entry: Entry, out: &mut Vec<Output>) -> Result<usize, String> {
        let next = CommittedCommand::read(entry, &self.state_machine, |request| self.proposals.is_waiting(request))
            .map_err(|error| error.to_string())?;
        if next.work > self.config.limits.step_work_max {
            self.start_long_command(next, out);
            return Ok(0);
        }
        let CommittedCommand { index, term, content, serving, mut work, .. } = next;
        let command = content.into_decoded();
        let leases = command.leases();
        let (term_before, previous) = (self.state_machine.applied_term(), self.state_machine.store.compacted());
        let mut applied = self.state_machine.apply(index, term, command, serving);
        if self.state_machine.store.compacted() > previous {
            let state_machine = Snapshot(Box::new(self.state_machine.clone()));
            out.push(Output::Compacted { state_machine, previous });
        }
        let changes = std::mem::take(&mut applied.changes);
        self.entry_applied(index, term, term_before, applied, leases, out);
        if !changes.is_empty() {
            work += self.watch_hub.applied(&changes, &self.state_machine.store, &mut self.buffers.watch_updates);
            self.emit_watch_updates(out);
        }
        Ok(work)
    }

    /// Does the follow-up work after a command was applied, such as answering the client if it waits at this member.
    /// `term_before` is the term of the previous entry, and `leases` are the leases that the command grants, revokes or
    /// checkpoints.
    pub(super) fn entry_applied(
        &mut self,
        index: Index,
        term: Term,
        term_before: Term,
        applied: AppliedEntry,
        leases: Vec<LeaseId>,
        out: &mut Vec<Output>,
    ) {
        let AppliedEntry { request, revision, digest, written, .. } = applied;
        self.written += written;
        let granted = matches!(applied.result, Ok(Response::LeaseGrant { .. }));
        out.push(Output::Note(NodeEvent::Applied { index, term, request, revision, digest }));
        let previewed = self.previews.frontier;
        assert!(index != previewed.index || revision == previewed.revision, "the preview of {index} was wrong");
        if index > previewed.index {
            accept_token(&applied, out);
        }
        self.answer(index, applied, out);
        if term > term_before {
            self.proposals.expect_losses(term, self.ticks);
        }
        leases.into_iter().for_each(|id| self.lease_applied(id, request, granted, out));
    }

    pub(super) fn answer(&mut self, index: Index, applied: AppliedEntry, out: &mut Vec<Output>) {
        let AppliedEntry { request, result, revision, .. } = applied;
        if let Some(ticket) = self.proposals.complete(request) {
            out.push(Output::Note(NodeEvent::Acknowledged { request, index }));
            out.push(Output::Respond { ticket, answer: Answer { result, revision, term: self.consensus.term() } });
        }
    }

    fn apply_conf_change(&mut self, entry: Entry, out: &mut Vec<Output>) -> Result<(), String> {
        let index = Index(entry.index);
        let note = |event| out.push(Output::Note(event));
        let (request, change, result) =
            change_members(&mut self.state_machine, &entry, self.config.learners_max, note)?;
        // A change that the state machine rejects has no effect on raft either. Every member rejects the same changes.
        self.consensus.apply_conf_change(index, result.is_ok().then_some(&change));
        let revision = self.state_machine.store.revision();
        let membership = &self.state_machine.membership;
        if membership.is_removed(self.config.id) {
            self.shutdown.removed(self.ticks);
        }
        let result = result.map(|()| membership.clone());
        self.applied_conf_changes.push(AppliedConfChange { request, index, result, revision });
        Ok(())
    }

    /// Replaces the state machine by a received snapshot that is durable.
    pub(super) fn install(&mut self, snapshot: Snapshot, out: &mut Vec<Output>) {
        self.long_command = None;
        self.previews.open = None;
        let old = std::mem::replace(&mut self.state_machine, *snapshot.0);
        self.state_machine.leases.set_ttl_min(self.config.lease_ttl_min());
        let (index, term) = (self.state_machine.applied(), self.state_machine.applied_term());
        assert!(index > old.applied(), "a snapshot of {index} for a state machine at {}", old.applied());
        self.consensus.set_applied(index, term);
        self.watch_hub.changed_since(old.store.revision());
        let (revision, digest) = (self.state_machine.store.revision(), self.state_machine.digest());
        let members = members_of(&self.state_machine);
        out.push(Output::Note(NodeEvent::SnapshotInstalled { index, term, revision, digest, members }));
        out.push(Output::Discard(Snapshot(Box::new(old))));
        self.proposals.expect_losses(term, self.ticks);
    }
}

/// Applies a committed entry during startup, before the replica exists, so no client, watch or peer waits for it. If
/// the entry is a compaction, the obsolete records are freed at once.
pub fn apply_recovered(
    state: &mut StateMachine,
    entry: Entry,
    learners_max: usize,
    mut note: impl FnMut(NodeEvent),
) -> Result<(), Halt> {
    let index = Index(entry.index);
    let term = Term(entry.term);
    let invalid = |reason| Halt::InvalidEntry { index, reason };
    match entry.entry_type {
        EntryType::EntryNormal => {
            let command = LoggedCommand::decode(entry.data).map_err(|error| invalid(error.to_string()))?;
            let AppliedEntry { request, revision, digest, .. } = state.apply(index, term, command, false);
            note(NodeEvent::Applied { index, term, request, revision, digest });
            while state.store.has_obsolete() {
                state.store.remove_obsolete(STEP_WORK_MAX);
            }
            Ok(())
        }
        EntryType::EntryConfChange => change_members(state, &entry, learners_max, note).map(drop).map_err(invalid),
        EntryType::EntryConfChangeV2 => Err(invalid(JOINT.to_owned())),
    }
}

/// Applies a conf change to the state machine. Returns the request id, the decoded change, and whether the change was
/// valid.
fn change_members(
    state: &mut StateMachine,
    entry: &Entry,
    learners_max: usize,
    mut note: impl FnMut(NodeEvent),
) -> Result<(RequestId, ConfChange, Result<(), ConfChangeError>), String> {
    let index = Index(entry.index);
    let term = Term(entry.term);
    let (request, change) = conf_change_entry::decode(&entry.data)?;
    let learners_max = conf_change_entry::learners_max(&entry.data).unwrap_or(learners_max);
    let result = state.apply_conf_change(index, term, change.clone(), learners_max);
    if state.membership.voters().next().is_none() {
        return Err("no voter was added before it".to_owned());
    }
    note(NodeEvent::Applied { index, term, request, revision: state.store.revision(), digest: state.digest() });
    let Configuration { voters, learners } = state.membership.configuration();
    note(NodeEvent::ConfChangeApplied { index, voters, learners, valid: result.is_ok() });
    Ok((request, change, result))
}

pub(super) fn accept_token(applied: &AppliedEntry, out: &mut Vec<Output>) {
    if let Ok(Response::LoggedIn(login)) = &applied.result {
        out.push(Output::LoggedIn(login.clone()));
    }
}
