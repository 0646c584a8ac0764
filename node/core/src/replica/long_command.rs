//! Commands that take long, such as the deletion of a million keys. Another thread applies them.
//!
//! The driver gets the command together with a clone of the state machine, which costs a few pointers. Until the result
//! is back, the state machine applies no further entries, and clients are answered from a preview (`previews.rs`).
//! Heartbeats, votes and appends go on.
//!
//! The way to the other thread and back takes time, too. So the thread also applies the commands that were committed after the long
//! one, as many as fit into a step. The more have gathered, the more go together, and a member catches up however slow the way is.
//!
//! The result is the same as if the replica had applied the commands itself. A member that crashes in between applies them
//! again after the restart.
use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};

use super::{Output, Replica, Snapshot};
use crate::{
    event::NodeEvent,
    limits::{STEP_WORK_MAX, WORK_BYTES, WRITE_WORK},
    long_work::Preview,
    rare::{self, Rare},
    state_machine::{
        AppliedEntry, StateMachine,
        command::{Command, LargeTxn, LoggedCommand},
    },
    types::{Index, LeaseId, RequestId, Term},
};

/// Committed commands, the first of which takes long, and the state machine to apply them to.
#[derive(Debug, Clone, PartialEq)]
pub struct LongCommand {
    state_machine: Snapshot,
    commands: Vec<CommittedCommand>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct CommittedCommand {
    pub index: Index,
    pub term: Term,
    pub content: Content,
    /// Whether a client of this member waits for the result.
    pub serving: bool,
    /// See [`crate::limits::STEP_WORK_MAX`].
    pub work: usize,
}

/// The other thread decodes a large transaction. If the driver did, the followers would learn of the commit only afterwards.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Content {
    Decoded(LoggedCommand),
    Encoded(LargeTxn),
}

impl Content {
    pub fn into_decoded(self) -> LoggedCommand {
        match self {
            Content::Decoded(logged) => logged,
            Content::Encoded(txn) => txn.decode(),
        }
    }
}

/// The state machine after a [`LongCommand`], and what each command did.
#[derive(Debug, Clone)]
pub struct AppliedLongCommand {
    state_machine: Snapshot,
    applied: Vec<(Index, Term, Vec<LeaseId>, AppliedEntry)>,
}

/// The preview after the first command of a [`LongCommand`].
#[derive(Debug, Clone)]
pub struct PreviewedLongCommand {
    pub(super) preview: Preview,
    pub(super) request: RequestId,
    /// See [`LongCommand::last`].
    pub(crate) last: Index,
}

impl AppliedLongCommand {
    /// The index of the last command.
    pub fn last(&self) -> Index {
        self.state_machine.0.applied()
    }
}

impl LongCommand {
    /// The index of the last command.
    pub fn last(&self) -> Index {
        self.commands.last().expect("there is the long one").index
    }

    pub fn has_preview(&self) -> bool {
        match &self.commands[0].content {
            Content::Decoded(logged) => logged.command.as_ref().is_ok_and(Preview::exists_for),
            Content::Encoded(_) => true,
        }
    }

    /// This decides the command's compares and sorts its keys, so it is work for another thread, too.
    pub fn preview(&mut self) -> Option<PreviewedLongCommand> {
        let last = self.last();
        let CommittedCommand { term, content, .. } = &mut self.commands[0];
        if let Content::Encoded(txn) = content {
            *content = Content::Decoded(txn.decode());
        }
        let Content::Decoded(LoggedCommand { header, command: Ok(command) }) = content else { return None };
        Preview::exists_for(command).then(|| PreviewedLongCommand {
            preview: Preview::new(&self.state_machine.0, *term, &header.caller, command),
            request: header.request,
            last,
        })
    }

    /// Applies the commands. This takes long.
    pub fn apply(self) -> AppliedLongCommand {
        let LongCommand { mut state_machine, commands } = self;
        let apply = |CommittedCommand { index, term, content, serving, .. }: CommittedCommand| {
            let command = content.into_decoded();
            let leases = command.leases();
            let mut applied = state_machine.0.apply(index, term, command, serving);
            // Watches read the changes from the store's history. This thread drops the list, because that may take long.
            applied.changes = Vec::new();
            (index, term, leases, applied)
        };
        let applied = commands.into_iter().map(apply).collect();
        AppliedLongCommand { state_machine, applied }
    }
}

impl Replica {
    pub(super) fn committed_command(&self, entry: Entry) -> Result<CommittedCommand, String> {
        let bytes = entry.data.len();
        let (content, serving, records) = self.read_entry(entry.data, &self.state_machine)?;
        let work = records + bytes / WORK_BYTES;
        Ok(CommittedCommand { index: Index(entry.index), term: Term(entry.term), content, serving, work })
    }

    /// The command, whether a client of this member waits for it, and its work on this state.
    pub(super) fn read_entry(&self, data: Bytes, state: &StateMachine) -> Result<(Content, bool, usize), String> {
        if let Some(large) = LargeTxn::of(&data) {
            let serving = self.proposals.is_waiting(large.header.request);
            // The work may be more, but it is a long command in any case.
            let work = WRITE_WORK * large.operations;
            return Ok((Content::Encoded(large), serving, work));
        }
        let logged = LoggedCommand::decode(data).map_err(|error| error.to_string())?;
        let serving = self.proposals.is_waiting(logged.header.request);
        let work = logged.command.as_ref().map_or(0, |command| state.work(command, serving));
        Ok((Content::Decoded(logged), serving, work))
    }

    pub(super) fn start_long_command(&mut self, first: CommittedCommand, out: &mut Vec<Output>) {
        rare::reached(Rare::CommandAppliedAside);
        out.push(Output::Note(NodeEvent::LongCommandStarted { index: first.index, work: first.work }));
        let (mut last, mut work, mut commands) = (first.index, 0, vec![first]);
        // Not the configured limit: with a small one each command would go alone, and the member could fall behind for good.
        while let Some(next) = self.command_after(last)
            && work + next.work < STEP_WORK_MAX
        {
            last = next.index;
            work += next.work + 1;
            commands.push(next);
        }
        self.long_command = Some(last);
        let state_machine = Snapshot(Box::new(self.state_machine.clone()));
        out.push(Output::Apply(LongCommand { state_machine, commands }));
    }

    /// The next entry, if it is committed and another thread may apply it. The replica itself applies conf changes, and compactions,
    /// because it needs the state right after them.
    fn command_after(&self, index: Index) -> Option<CommittedCommand> {
        let entry = self.consensus.next_committed(index).filter(|entry| entry.entry_type == EntryType::EntryNormal)?;
        let next = self.committed_command(entry).ok()?;
        let compacts =
            matches!(next.content, Content::Decoded(LoggedCommand { command: Ok(Command::Compact { .. }), .. }));
        (!compacts).then_some(next)
    }

    pub(super) fn long_command_applied(&mut self, done: AppliedLongCommand, out: &mut Vec<Output>) {
        let AppliedLongCommand { state_machine, applied } = done;
        let (index, term) = (state_machine.0.applied(), state_machine.0.applied_term());
        if self.long_command.take_if(|awaited| *awaited == index).is_none() {
            // A snapshot replaced the state machine meanwhile.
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
}
