//! The contract of a [`Replica`](super::Replica): its inputs, its outputs, and their order.
//!
//! A replica is one member of a cluster as a value. It does no I/O and reads no clock. Its owner, the driver, repeats
//! this loop:
//!
//! 1. Pass each new event to [`Replica::step`](super::Replica::step) as an [`Input`], and then [`Input::InboxEmpty`].
//! 2. Start every [`Output`] in order. Do not wait for any of them to finish.
//! 3. Wait for the next event, or continue if [`Replica::unfinished`](super::Replica::unfinished) returns work.
//!
//! # What the replica guarantees
//! - No output promises anything that a power failure could undo. The replica withholds an output until
//!   [`Input::Persisted`] reports the batch that it depends on. So the driver may send a message at once, even while an
//!   earlier [`Output::Persist`] is being written.
//! - Each [`Input::Propose`], [`Input::ConfChange`], [`Input::Transfer`] and [`Input::Lease`] gets exactly one
//!   [`Output::Respond`], and each [`Input::Read`] exactly one [`Output::ReadReady`]. They come when the request is
//!   done, when it times out, or when the replica ends. Timeouts are counted in [`Input::Tick`]s.
//! - The same inputs in the same order give the same outputs.
//!
//! # What the driver must do
//! - **Log.** Write the batches of [`Output::Persist`] in order. Report a batch with [`Persist::sync`] once it and all
//!   earlier ones are durable. Other batches may stay in memory until the next one with `sync`.
//! - **Messages.** Messages may be lost, duplicated and delayed. Report known losses with [`Input::Unreachable`]. Never
//!   duplicate a forwarded proposal, because it would be applied twice.
//! - **Sending a snapshot.** Answer each [`Output::SendSnapshot`] with one [`Input::SnapshotSent`], even if the
//!   transfer failed. Until then the follower receives no entries.
//! - **Receiving a snapshot.** Store it durably in a file of its own before [`Input::Snapshot`]. Then one of two
//!   outputs decides about the file. [`Output::Persist`] with a [`Persist::snapshot`] of this index makes it the
//!   member's own snapshot. [`Output::DropSnapshot`] means that it is not needed. Until then, reject other snapshots of
//!   the same index.
//! - **Previews.** A driver does not have to make previews of long commands. If it does, it must not give a reader a
//!   state that is older than the last [`Output::Preview`].
//! - **End.** After [`Output::Halt`], [`Output::Removed`] or [`Output::Stopped`] never step the replica again.
use std::sync::Arc;

use crate::{
    consensus::{LogConflict, Message, Persist},
    error::RequestError,
    event::NodeEvent,
    image,
    long_work::{AppliedLongCommand, LongCommand, Preview, PreviewedLongCommand},
    state_machine::{
        Response, Snapshot, WriteCounts,
        auth::Login,
        command::{Caller, EncodedCommand},
        membership::ConfChange,
    },
    types::{Index, LeaseId, MemberId, Millis, PersistId, Revision, StreamId, Term, Ticket, TraceId},
    watch,
};

/// A client's request about one lease.
#[derive(Debug, Clone, Copy)]
pub struct LeaseRequest {
    pub ticket: Ticket,
    pub id: LeaseId,
    /// Whether to renew the lease. Otherwise the client only asks how long it has left.
    pub renews: bool,
    /// The time at which the request arrived.
    pub received: Millis,
}

image!(LeaseRequest { ticket, id, renews, received });

/// An event that concerns the replica.
#[derive(Debug, Clone)]
pub enum Input {
    /// The time is `now`. Each such input is one raft tick, however much time has passed. Otherwise a member that was
    /// paused would conclude that its leader had been silent all that time.
    Tick { now: Millis },
    /// A message from a peer arrived.
    Message(Message),
    /// Messages to this member were lost, or it cannot be reached.
    Unreachable(MemberId),
    /// A client proposes a command.
    Propose(Proposal),
    /// An operator requests a conf change. `peers` says which members are connected now.
    ConfChange { ticket: Ticket, trace: TraceId, change: ConfChange, peers: Peers },
    /// An operator requests a leader transfer. The request completes once the member `to` is the leader.
    Transfer { ticket: Ticket, to: MemberId },
    /// A snapshot from the leader arrived and is durable. `message` is the raft message that came with it.
    Snapshot { message: Message, snapshot: Snapshot },
    /// Sending a snapshot to the member `to` has ended, successfully if `delivered` is set.
    SnapshotSent { to: MemberId, delivered: bool },
    /// A client requests a linearizable read.
    Read { ticket: Ticket },
    /// This batch and all earlier ones are durable.
    Persisted(PersistId),
    /// The preview of the command of an [`Output::Apply`] is ready. This input comes before [`Input::Applied`], or not
    /// at all.
    Previewed(PreviewedLongCommand),
    /// The command of an [`Output::Apply`] was applied.
    Applied(AppliedLongCommand),
    /// A client renews a lease, or asks how long it has left.
    Lease(LeaseRequest),
    /// A request from a client's watch stream.
    Watch { stream: StreamId, request: watch::Request },
    /// There are no more inputs for now. The replica postpones most of the work for other inputs until this one, so
    /// that a single batch of disk writes covers all of them.
    InboxEmpty,
    /// The node shuts down. A leader first transfers leadership. [`Output::Stopped`] follows within two election
    /// timeouts.
    Stop,
}

/// A command that a client wants to have replicated.
#[derive(Debug, Clone)]
pub struct Proposal {
    pub ticket: Ticket,
    pub trace: TraceId,
    pub caller: Caller,
    pub command: EncodedCommand,
}

image!(Proposal { ticket, trace, caller, command });

/// The other members that this one is connected to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Peers {
    /// All members with a connection.
    pub connected: Vec<MemberId>,
    /// Members that have been connected for at least [`PEER_HEALTHY_AFTER_MS`](crate::limits::PEER_HEALTHY_AFTER_MS).
    pub healthy: Vec<MemberId>,
}

image!(Peers { connected, healthy });

/// Something for the driver to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Output {
    /// Send this message to the member that [`Message::to`] names.
    Send(Message),
    /// Send this message and the snapshot to the member that [`Message::to`] names, over a connection of their own.
    SendSnapshot { message: Message, snapshot: Snapshot },
    /// Delete the received snapshot of this index.
    DropSnapshot { index: Index },
    /// Free this old state machine on another thread. It may be large.
    Discard(Snapshot),
    /// Write this batch to the log on disk.
    Persist(Persist),
    /// Apply this command on another thread, and pass the result back as [`Input::Applied`]. At most one is in progress
    /// at a time.
    Apply(LongCommand),
    /// Serve reads from this preview until the state machine has applied its index. Reads that the preview cannot
    /// answer must wait for the state machine.
    Preview(Preview),
    /// The store was compacted, and `previous` is the revision of the compaction before. On another thread, hash the
    /// history that this compaction covers with [`Store::hash_compaction`](crate::mvcc::Store::hash_compaction).
    Compacted { state_machine: Snapshot, previous: Revision },
    /// Accept this simple token from now on.
    LoggedIn(Arc<Login>),
    /// Answer the proposal, conf change, leader transfer or request about a lease with this ticket.
    Respond { ticket: Ticket, answer: Answer },
    /// Answer the read with this ticket. If the result is `Ok`, serve it from this member's current state.
    ReadReady { ticket: Ticket, result: Result<(), RequestError> },
    /// Send this update to its watch stream.
    Notify(watch::WatchUpdate),
    /// Report this event.
    Note(NodeEvent),
    /// This member cannot continue.
    Halt(Halt),
    /// This member was removed from the cluster for good, and the others no longer need it. A removed member gives this
    /// output once another member has shown that it knows of the removal, or at the latest after
    /// [`REMOVED_MEMBER_LINGER_MS`](crate::limits::REMOVED_MEMBER_LINGER_MS).
    Removed,
    /// This member has stopped, as [`Input::Stop`] requested.
    Stopped,
}

/// The answer to a proposal, a conf change, a leader transfer or a request about a lease.
#[derive(Debug, Clone, PartialEq)]
pub struct Answer {
    pub result: Result<Response, RequestError>,
    /// The store's revision right after the command was applied. The current revision if no command was applied.
    pub revision: Revision,
    pub term: Term,
}

/// The reason why a replica cannot continue.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Halt {
    #[error(transparent)]
    LogConflict(#[from] LogConflict),
    #[error("entry {index} of the log cannot be applied: {reason}")]
    InvalidEntry { index: Index, reason: String },
}

/// Work that a step left for the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// Entries remain to be proposed, replicated or applied. Calls wait for this work.
    Entries,
    /// Background work remains: serving watches, removing obsolete records, or assigning deadlines to leases. No call
    /// waits for this work.
    Background,
}

/// The current status of a replica, for clients, operators and metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Status {
    pub term: Term,
    pub leader: Option<MemberId>,
    pub committed: Index,
    /// The last applied index. This field, `revision` and `bytes` come from a preview if that is ahead of the state
    /// machine.
    pub applied: Index,
    pub revision: Revision,
    /// The revision of the last compaction whose obsolete records have all been removed.
    pub cleaned: Revision,
    /// The size of all records and leases, in bytes.
    pub bytes: u64,
    /// The number of watches.
    pub watches: usize,
    /// The counts of the writes that this member has applied since it started.
    pub written: WriteCounts,
    /// Whether this member is a learner, according to the entries that it has applied so far.
    pub is_learner: bool,
    /// Whether the disk records all applied conf changes as committed. While this is false, the member must not tell
    /// other nodes about these changes. Otherwise a removed member could be wiped while its removal can still be
    /// undone.
    pub conf_changes_are_durable: bool,
    /// Whether this member was removed, and no other member has yet shown that it knows the removal is committed.
    pub is_removal_unconfirmed: bool,
}
