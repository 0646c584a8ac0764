//! Commands that take long, such as the deletion of a million keys. Another thread applies them.
//!
//! The driver gets the command together with a clone of the state machine, which costs a few pointers. Until the result
//! is back, the state machine applies no further entries, and clients are answered from a preview.
//! Heartbeats, votes and appends go on.
//!
//! Handing work to the other thread and back takes time too. So the other thread also applies the commands that were
//! committed after the long one, up to the work limit of one step. The more commands have piled up, the more are handed
//! over together, so a member catches up no matter how slow the handover is.
//!
//! The result is the same as if the replica had applied the commands itself. A member that crashes in between applies
//! them again after the restart.
use bytes::Bytes;
use raft::eraftpb::Entry;

use super::{estimate, preview::Preview};
use crate::{
    limits::{PARALLEL_WRITE_WORK_MAX, STEP_WORK_MAX},
    state_machine::{
        AppliedEntry, Snapshot, StateMachine,
        command::{Command, CommandError, LargeTxn, LoggedCommand},
    },
    types::{Index, LeaseId, RequestId, Term},
};

/// A batch of committed commands that starts with a long-running one, and the state machine to apply the batch to.
#[derive(Debug, Clone, PartialEq)]
pub struct LongCommand {
    state_machine: Snapshot,
    commands: Vec<CommittedCommand>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct CommittedCommand {
    pub index: Index,
    pub term: Term,
    pub content: Content,
    /// Whether a client of this member is waiting for the command's result.
    pub serving: bool,
    /// The work of reading and writing records, without the work for the entry's bytes. See [`Content::work`].
    pub record_work: usize,
    /// `record_work` plus the work for the bytes of the entry.
    pub work: usize,
}

impl CommittedCommand {
    /// Decodes a normal entry, and estimates the work of applying it to `state`. `is_waiting` tells whether a client of
    /// this member waits for a given request.
    pub fn read(
        entry: Entry,
        state: &StateMachine,
        is_waiting: impl FnOnce(RequestId) -> bool,
    ) -> Result<CommittedCommand, CommandError> {
        let bytes = entry.data.len();
        let content = Content::read(entry.data)?;
        let serving = is_waiting(content.request());
        let record_work = content.work(state, serving).unwrap_or(0);
        let work = record_work + estimate::of_bytes(bytes);
        Ok(CommittedCommand { index: Index(entry.index), term: Term(entry.term), content, serving, record_work, work })
    }

    fn is_compaction(&self) -> bool {
        matches!(self.content, Content::Decoded(LoggedCommand { command: Ok(Command::Compact { .. }), .. }))
    }
}

/// A command that is either decoded or still encoded. A large transaction stays encoded until it reaches the thread
/// that applies long commands. If the driver decoded it, followers would not learn of the commit until that was done.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Content {
    Decoded(LoggedCommand),
    Encoded(LargeTxn),
}

impl Content {
    /// Decodes a command, but leaves a transaction encoded if the number of its operations alone makes it a long
    /// command, regardless of the configured limits.
    pub fn read(data: Bytes) -> Result<Content, CommandError> {
        match LargeTxn::of(&data) {
            Some(txn) if estimate::of_operations(txn.operations) > PARALLEL_WRITE_WORK_MAX => Ok(Content::Encoded(txn)),
            _ => LoggedCommand::decode(data).map(Content::Decoded),
        }
    }

    /// Estimates the work of applying the command; see [`StateMachine::work`]. Returns `None` if the command is
    /// invalid, so that every member rejects it.
    pub fn work(&self, state: &StateMachine, serving: bool) -> Option<usize> {
        match self {
            Content::Decoded(logged) => logged.command.as_ref().ok().map(|command| state.work(command, serving)),
            Content::Encoded(txn) => Some(estimate::of_operations(txn.operations)),
        }
    }

    fn request(&self) -> RequestId {
        match self {
            Content::Decoded(logged) => logged.header.request,
            Content::Encoded(txn) => txn.header.request,
        }
    }

    pub fn into_decoded(self) -> LoggedCommand {
        match self {
            Content::Decoded(logged) => logged,
            Content::Encoded(txn) => txn.decode(),
        }
    }
}

/// The result of applying a [`LongCommand`]: the new state machine, and the outcome of each command in the batch.
#[derive(Debug, Clone)]
pub struct AppliedLongCommand {
    pub(crate) state_machine: Snapshot,
    pub(crate) applied: Vec<(Index, Term, Vec<LeaseId>, AppliedEntry)>,
}

/// A preview of the state after the first command in a [`LongCommand`] batch.
#[derive(Debug, Clone)]
pub struct PreviewedLongCommand {
    pub preview: Preview,
    pub(crate) request: RequestId,
    /// The index of the last entry in the long command. See [`LongCommand::last`].
    pub(crate) last: Index,
}

impl AppliedLongCommand {
    /// Returns the index of the last log entry that was applied as part of this long command.
    pub fn last(&self) -> Index {
        self.state_machine.0.applied()
    }
}

impl LongCommand {
    /// Builds a batch from `first` and the commands that follow it, up to the work limit of one step. `after(index)`
    /// must return the committed command that follows `index`. The batch stops before a compaction. The replica applies
    /// compactions itself, because it needs the state immediately after each one.
    pub(crate) fn gather(
        state: &StateMachine,
        first: CommittedCommand,
        after: impl Fn(Index) -> Option<CommittedCommand>,
    ) -> LongCommand {
        let mut long = LongCommand { state_machine: Snapshot(Box::new(state.clone())), commands: vec![first] };
        let mut work = 0;
        // Use the default work limit here, not the configured one. A small configured limit would make each command go
        // to the other thread alone, and the member might never catch up.
        while let Some(next) = after(long.last())
            && !next.is_compaction()
            && work + next.work < STEP_WORK_MAX
        {
            work += next.work + 1;
            long.commands.push(next);
        }
        long
    }

    /// Returns the log index of the last command in this batch.
    pub fn last(&self) -> Index {
        self.commands.last().expect("there is the long one").index
    }

    pub fn has_preview(&self) -> bool {
        match &self.commands[0].content {
            Content::Decoded(logged) => logged.command.as_ref().is_ok_and(Preview::exists_for),
            Content::Encoded(_) => true,
        }
    }

    /// Makes the preview of the first command, if that kind of command has previews. Call it on another thread, as with
    /// `apply`, because it evaluates the command's compares and sorts its keys.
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
            // Drop the list of changes on this thread, because freeing it may take long. Watches do not need it: they
            // read the changes from the store's history.
            applied.changes = Vec::new();
            (index, term, leases, applied)
        };
        let applied = commands.into_iter().map(apply).collect();
        AppliedLongCommand { state_machine, applied }
    }
}
