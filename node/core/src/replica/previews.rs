//! Answers clients from a [`Preview`] while another thread applies a long command.
//!
//! The committed entries after the long command are applied to its preview, in order, until one needs its records. When the long command is
//! done, the state machine applies the same entries. Only then watches get their events, and leases their deadlines.
//!
//! Invariant: once a preview has included an entry, no later request sees this member in a state before that entry.
use raft::eraftpb::EntryType;

use super::{Output, Replica, apply::accept_token, long_command::PreviewedLongCommand};
use crate::{
    event::NodeEvent,
    image,
    image::image_by,
    limits::{STEP_WORK_MAX, WORK_BYTES},
    long_work::Preview,
    rare::{self, Rare},
    state_machine::StateMachine,
    types::{Index, RequestId, Revision, Term},
    watch::{Payload, Request, WatchUpdate},
};

#[derive(Clone, Default)]
pub(super) struct Previews {
    /// That of the present long command, as long as it can take further entries.
    pub open: Option<Preview>,
    /// The farthest that any has come.
    pub reach: Reach,
}

// No recording begins during a long command. A recording has `reach` by itself, because those of format 1 lack it.
image_by!(for Previews, |_, _out| (), |_bytes| Ok(Previews::default()));

/// How far a state machine or a preview has come.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Reach {
    pub index: Index,
    pub revision: Revision,
    /// Of all records and leases.
    pub bytes: u64,
}

image!(Reach { index, revision, bytes });

impl Reach {
    fn of(state: &StateMachine) -> Reach {
        let bytes = state.store.bytes() + state.leases.bytes();
        Reach { index: state.applied(), revision: state.store.revision(), bytes }
    }
}

impl Replica {
    /// How far this member has come for its clients.
    pub(crate) fn reach(&self) -> Reach {
        let is_ahead = self.previews.reach.index > self.state_machine.applied();
        if is_ahead { self.previews.reach } else { Reach::of(&self.state_machine) }
    }

    /// For a replica that was loaded from its image.
    pub(crate) fn restore_reach(&mut self, reach: Reach) {
        self.previews.reach = reach;
    }

    pub(super) fn long_command_previewed(&mut self, done: PreviewedLongCommand, out: &mut Vec<Output>) {
        let PreviewedLongCommand { preview, request, last } = done;
        // Otherwise a snapshot has replaced the state machine.
        if self.long_command == Some(last) {
            if self.extend_reach(&preview, request, out) {
                out.push(Output::Preview(preview.clone()));
            }
            self.previews.open = Some(preview);
        }
    }

    pub(super) fn can_preview(&self) -> bool {
        self.previews.open.as_ref().is_some_and(|preview| self.consensus.has_committed_after(preview.index()))
    }

    /// Applies committed entries to the preview, until the step has done its share of work.
    pub(super) fn preview_committed(&mut self, out: &mut Vec<Output>) {
        let Some(mut preview) = self.previews.open.take() else { return };
        let before = self.previews.reach.index;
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
        if self.previews.reach.index > before {
            out.push(Output::Preview(preview.clone()));
        }
        self.previews.open = is_open.then_some(preview);
    }

    /// Returns the work, or `None` if the entry must wait for the state machine.
    fn preview_next(&mut self, preview: &mut Preview, out: &mut Vec<Output>) -> Option<usize> {
        let entry = self.consensus.next_committed(preview.index());
        let entry = entry.filter(|entry| entry.entry_type == EntryType::EntryNormal)?;
        let index = Index(entry.index);
        let (content, serving, records) = self.read_entry(entry.data.clone(), preview.state()).ok()?;
        // Not the configured limit, for the same reason as in `start_long_command`.
        if records > STEP_WORK_MAX {
            return None;
        }
        let applied = preview.apply(index, Term(entry.term), content.into_decoded(), serving)?;
        if self.extend_reach(preview, applied.request, out) {
            accept_token(&applied, out);
            self.answer(index, applied, out);
        }
        Some(records + entry.data.len() / WORK_BYTES)
    }

    /// Notes the last entry of the preview. Returns false if the preview of an earlier long command has included it.
    fn extend_reach(&mut self, preview: &Preview, request: RequestId, out: &mut Vec<Output>) -> bool {
        let reach @ Reach { index, revision, .. } = Reach::of(preview.state());
        let is_new = index > self.previews.reach.index;
        if is_new {
            self.previews.reach = reach;
            let term = preview.state().applied_term();
            out.push(Output::Note(NodeEvent::Previewed { index, term, request, revision }));
        }
        is_new
    }
}

impl Reach {
    /// A watch from now on must not get the events that only the state machine still lacks.
    pub(super) fn adjust_request(self, request: &mut Request) {
        if let Request::Create(create) = request
            && create.start == Revision(0)
        {
            create.start = Revision(self.revision.0 + 1);
        }
    }

    /// While the state machine lacks revisions, all watches are behind: they get the newest revision in their headers, and no progress notifications.
    pub(super) fn adjust_update(self, update: WatchUpdate) -> Option<WatchUpdate> {
        let is_outdated = matches!(update.payload, Payload::Progress) && update.revision < self.revision;
        (!is_outdated).then_some(WatchUpdate { revision: self.revision, ..update })
    }
}
