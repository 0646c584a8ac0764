//! Connects the replica with `long_work`: queues long writes, hands long commands to the driver, and answers clients
//! from their previews.
//!
//! The committed entries after a long command are applied to the command's preview, in order, until an entry needs
//! records that the command changes. When the long command is done, the state machine applies the same entries again.
//! Only then are watch events sent and lease deadlines updated.
//!
//! Invariant: once a preview has included an entry, no later request sees this member in a state before that entry.
use raft::eraftpb::{Entry, EntryType};

use super::{Output, Replica, apply::accept_token, conf_change_entry, proposals::FORWARDING_TICKS};
use crate::{
    event::{NodeEvent, Role},
    image::image_by,
    limits::STEP_WORK_MAX,
    long_work::{AppliedLongCommand, CommittedCommand, Content, Frontier, LongCommand, Preview, PreviewedLongCommand},
    rare::{self, Rare},
    state_machine::{Snapshot, StateMachine},
    types::{Index, RequestId},
};

#[derive(Clone, Default)]
pub(super) struct Previews {
    /// The preview of the current long command. `None` once no further entries can be applied to it.
    pub open: Option<Preview>,
    /// The furthest point that any preview has reached.
    pub frontier: Frontier,
}

// Nothing of `Previews` is saved in a replica's image. `open` need not be saved, because a flight recording never
// begins during a long command. `frontier` is saved separately, because recordings of format 1 lack it.
image_by!(for Previews, |_, _out| (), |_bytes| Ok(Previews::default()));

impl Replica {
    /// Proposes the entries that a peer has forwarded. On a leader, long writes go to its queue first. Entries that
    /// cannot be applied are dropped, because once committed they would halt every member permanently.
    pub(super) fn pass_forwarded(&mut self, mut entries: Vec<Entry>) {
        entries.retain(|entry| self.entry_work(entry).is_some_and(|work| !self.queue_if_long(entry, work)));
        self.consensus.propose(entries);
    }

    /// Proposes this member's own entries. On a leader, long writes go to its queue first.
    pub(super) fn pass_own(&mut self, mut entries: Vec<Entry>) {
        if self.consensus.role() == Role::Leader {
            entries.retain(|entry| !self.queue_if_long(entry, self.entry_work(entry).unwrap_or(0)));
        }
        self.consensus.propose(entries);
    }

    /// The work of an entry if it were applied now, or `None` if members cannot apply it.
    fn entry_work(&self, entry: &Entry) -> Option<usize> {
        match entry.entry_type {
            EntryType::EntryNormal => Content::read(entry.data.clone()).ok()?.work(&self.state_machine, false),
            EntryType::EntryConfChange => conf_change_entry::decode(&entry.data).ok().map(|_| 0),
            EntryType::EntryConfChangeV2 => None,
        }
    }

    /// Puts the entry into the leader's queue if it is a long write that must wait. Returns whether it did.
    fn queue_if_long(&mut self, entry: &Entry, work: usize) -> bool {
        let limits = &self.config.limits;
        let has_led_long = self.consensus.role() == Role::Leader && self.ticks > self.leader_since + FORWARDING_TICKS;
        let waits = work > limits.parallel_write_work_max && has_led_long;
        if waits {
            let deadline = self.ticks + self.config.request_ticks();
            self.leader_queue.push(entry.clone(), deadline, limits.deferred_proposals_max);
        }
        waits
    }

    pub(super) fn start_long_command(&mut self, first: CommittedCommand, out: &mut Vec<Output>) {
        rare::reached(Rare::CommandAppliedAside);
        out.push(Output::Note(NodeEvent::LongCommandStarted { index: first.index, work: first.work }));
        let state = &self.state_machine;
        let command = LongCommand::gather(state, first, |index| self.command_after(index, state));
        self.long_command = Some(command.last());
        out.push(Output::Apply(command));
    }

    /// Reads the command that follows `index` in the log, and estimates the work of applying it to `state`. Returns
    /// `None` if the entry is not committed, is a conf change, or cannot be decoded.
    fn command_after(&self, index: Index, state: &StateMachine) -> Option<CommittedCommand> {
        let entry = self.committed_after(index).filter(|entry| entry.entry_type == EntryType::EntryNormal)?;
        CommittedCommand::read(entry, state, |request| self.proposals.is_waiting(request)).ok()
    }

    pub(super) fn long_command_applied(&mut self, done: AppliedLongCommand, out: &mut Vec<Output>) {
        let AppliedLongCommand { state_machine, applied } = done;
        let (index, term) = (state_machine.0.applied(), state_machine.0.applied_term());
        if self.long_command.take_if(|awaited| *awaited == index).is_none() {
            // Discard the result, because a snapshot replaced the state machine while the command was being applied.
            rare::reached(Rare::LongCommandReplaced);
            return out.push(Output::Discard(state_machine));
        }
        self.previews.open = None;
        let old = std::mem::replace(&mut self.state_machine, *state_machine.0);
        if self.state_machine.store.revision() > old.store.revision() {
            self.watch_hub.changed_since(old.store.revision());
        }
        self.consensus.set_applied(index, term);
        let mut term_before = old.applied_term();
        for (index, term, leases, applied) in applied {
            self.entry_applied(index, term, term_before, applied, leases, out);
            term_before = term;
        }
        out.push(Output::Discard(Snapshot(Box::new(old))));
    }

    /// This member's progress as its clients see it, which includes previews.
    pub(crate) fn frontier(&self) -> Frontier {
        let is_ahead = self.previews.frontier.index > self.state_machine.applied();
        if is_ahead { self.previews.frontier } else { Frontier::of(&self.state_machine) }
    }

    /// Sets the frontier of a replica that was loaded from its image.
    pub(crate) fn restore_frontier(&mut self, frontier: Frontier) {
        self.previews.frontier = frontier;
    }

    pub(super) fn long_command_previewed(&mut self, done: PreviewedLongCommand, out: &mut Vec<Output>) {
        let PreviewedLongCommand { preview, request, last } = done;
        // The preview is of no use if a snapshot has replaced the state machine.
        if self.long_command == Some(last) {
            if self.extend_frontier(&preview, request, out) {
                out.push(Output::Preview(preview.clone()));
            }
            self.previews.open = Some(preview);
        }
    }

    pub(super) fn can_preview(&self) -> bool {
        self.previews.open.as_ref().is_some_and(|preview| self.consensus.has_committed_after(preview.index()))
    }

    /// Applies committed entries to the preview, until the step's work limit is reached.
    pub(super) fn preview_committed(&mut self, out: &mut Vec<Output>) {
        let Some(mut preview) = self.previews.open.take() else { return };
        let before = self.previews.frontier.index;
        let mut work = 0;
        let is_open = loop {
            if work >= self.config.limits.step_work_max || !self.consensus.has_committed_after(preview.index()) {
                break true;
            }
            let outputs = out.len();
            let Some(records) = self.preview_next(&mut preview, out) else {
                rare::reached(Rare::PreviewEndsEarly);
                break false;
            };
            work += records + out.len() - outputs;
        };
        if self.previews.frontier.index > before {
            out.push(Output::Preview(preview.clone()));
        }
        self.previews.open = is_open.then_some(preview);
    }

    /// Applies the next entry to the preview. Returns the work done, or `None` if the entry must wait for the state
    /// machine.
    fn preview_next(&mut self, preview: &mut Preview, out: &mut Vec<Output>) -> Option<usize> {
        // Use the default work limit here, not the configured one, so that a small configured limit does not hold up
        // every command. See also `LongCommand::gather`.
        let next =
            self.command_after(preview.index(), preview.state()).filter(|next| next.record_work <= STEP_WORK_MAX)?;
        let applied = preview.apply(next.index, next.term, next.content.into_decoded(), next.serving)?;
        if self.extend_frontier(preview, applied.request, out) {
            accept_token(&applied, out);
            self.answer(next.index, applied, out);
        }
        Some(next.work)
    }

    /// Moves the frontier to the preview's last entry. Returns false if the preview of an earlier long command already
    /// included that entry.
    fn extend_frontier(&mut self, preview: &Preview, request: RequestId, out: &mut Vec<Output>) -> bool {
        let frontier @ Frontier { index, revision, .. } = Frontier::of(preview.state());
        let is_new = index > self.previews.frontier.index;
        if is_new {
            self.previews.frontier = frontier;
            let term = preview.state().applied_term();
            out.push(Output::Note(NodeEvent::Previewed { index, term, request, revision }));
        }
        is_new
    }
}
