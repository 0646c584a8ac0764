//! The events of a node, with stable names.
//!
//! Checkers, triggers, metrics and logs read them. A node reports each event when it happens, so their order is the
//! order in which things happened.
//!
//! This module may use the basic types.
mod message_kind;
pub mod rare;

pub use self::message_kind::MessageKind;
use crate::{
    image,
    types::{Digest, Index, LeaseId, MemberId, PersistId, RequestId, Revision, Term, TraceId},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    Follower,
    PreCandidate,
    Candidate,
    Leader,
}

image!(enum Role { 0 => Follower, 1 => PreCandidate, 2 => Candidate, 3 => Leader });

/// The members of a cluster as of one applied index, and the ids of all members ever removed.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Members {
    pub voters: Vec<MemberId>,
    pub learners: Vec<MemberId>,
    pub removed: Vec<MemberId>,
}

/// Something that happened in a node. Large variants are boxed, because each output of the core is as large as the
/// largest variant.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum NodeEvent {
    /// The node recovered its state from disk and is about to take part in the cluster. Its log holds the entries from
    /// `before + 1` to `last`, and `entries` lists the term and the hash of each one, as in `Appended`. Its state
    /// machine has applied the log up to `applied`, and `revision`, `digest` and `members` describe the state machine
    /// at that index.
    Recovered {
        term: Term,
        vote: Option<MemberId>,
        commit: Index,
        before: Index,
        last: Index,
        entries: Box<[(Term, u64)]>,
        applied: Index,
        revision: Revision,
        digest: Digest,
        members: Box<Members>,
    },
    /// While preparing a repair of its own data, the node learned the hash of member `from`'s data up to `revision`.
    HashReceived { from: MemberId, revision: Revision, hash: u32 },
    /// The node is being repaired: before it recovers, it replaces its own snapshot with a peer's snapshot at this
    /// index and term. If its log lacks that entry, the log restarts there.
    Repairing { index: Index, term: Term },
    /// The member's role, term or known leader changed.
    RoleChanged { role: Role, term: Term, leader: Option<MemberId> },
    /// A client's request got its id and is about to be proposed.
    Proposed { trace: TraceId, request: RequestId },
    /// The member appended an entry to its log in memory. It replaces the entry at this index and removes all entries
    /// after it. `hash` covers the type and the data of the entry.
    Appended { index: Index, term: Term, hash: u64 },
    /// The entry that was just appended at this index is a conf change.
    ConfChangeAppended { index: Index },
    /// A received snapshot replaced the member's whole log in memory. The log continues after `index`.
    LogRestarted { index: Index, term: Term },
    /// The node began to write a batch to disk. `term`, `vote` and `commit` are what the disk has after the batch.
    /// `last` is the last log entry in the batch, if there is one. `snapshot` is the snapshot that replaces the log, if
    /// the batch installs one.
    PersistStarted {
        persist: PersistId,
        term: Term,
        vote: Option<MemberId>,
        commit: Index,
        last: Option<(Index, Term)>,
        snapshot: Option<(Index, Term)>,
    },
    /// This batch and all batches before it are durable.
    Persisted { persist: PersistId },
    /// The member sent a raft message. `commit` is the commit index in it, and `entries` the number of its entries.
    /// `rejects` is true if the message is a rejection.
    Sent { to: MemberId, kind: MessageKind, term: Term, index: Index, commit: Index, entries: u32, rejects: bool },
    /// The member received a raft message. `rejects` is as in `Sent`.
    Received { from: MemberId, kind: MessageKind, term: Term, index: Index, rejects: bool },
    /// The commit index advanced to `index`.
    Committed { index: Index },
    /// The state machine applied an entry. `request` is 0 if the entry is not a client's request.
    Applied { index: Index, term: Term, request: RequestId, revision: Revision, digest: Digest },
    /// The node began to apply a long-running command on another thread. The state machine applies no further entries
    /// until the result is back.
    LongCommandStarted { index: Index, work: usize },
    /// The state machine applied a conf change. `voters` and `learners` are the members from now on. An invalid change
    /// leaves them as they were.
    ConfChangeApplied { index: Index, voters: Vec<MemberId>, learners: Vec<MemberId>, valid: bool },
    /// A received snapshot replaced the state machine.
    SnapshotInstalled { index: Index, term: Term, revision: Revision, digest: Digest, members: Box<Members> },
    /// The member began to send a snapshot.
    SnapshotSent { to: MemberId, index: Index },
    /// The transfer of a snapshot ended. `delivered` tells whether the receiver confirmed it.
    SnapshotReported { to: MemberId, delivered: bool },
    /// The member received a complete and valid snapshot. It may still discard it as obsolete.
    SnapshotReceived { from: MemberId, index: Index },
    /// The member received a damaged snapshot, or could not store it.
    SnapshotRejected { reason: String },
    /// The member compacted its log in memory. The first entry is now the one after `before`.
    LogCompacted { before: Index },
    /// The node began to write a snapshot of its own state machine to disk.
    CheckpointStarted { index: Index },
    /// The checkpoint is durable. The node may delete older snapshots and log segments.
    CheckpointDone { index: Index },
    /// The checkpoint failed and will be retried.
    CheckpointFailed { index: Index, reason: String },
    /// The node deleted an obsolete segment of the write-ahead log.
    SegmentRemoved { sequence: u64 },
    /// The leader began to transfer its leadership to the member `to`.
    LeaderTransferStarted { to: MemberId },
    /// This member was removed from the cluster and stops.
    Removed,
    /// The node answers a client that its write is committed and applied.
    Acknowledged { request: RequestId, index: Index },
    /// The node answers a client that its request failed. If `definite`, the request certainly never takes effect.
    Rejected { request: RequestId, definite: bool },
    /// The leader confirmed its leadership for the reads that were waiting. They may be served once `index` is applied.
    ReadConfirmed { index: Index, term: Term },
    /// The write-ahead log continues in a new segment.
    SegmentStarted { sequence: u64, first: Index },
    /// The member opened the stream on which a peer sends its messages.
    PeerConnected { peer: MemberId },
    /// The stream on which a peer sends its messages was closed.
    PeerLost { peer: MemberId },
    /// The leader found that a lease has expired. It revokes the lease with this request.
    LeaseExpired { lease: LeaseId, request: RequestId },
    /// The leader gives up its role, because its disk did not finish a write for longer than an election timeout.
    DiskStalled { stalled_ms: u64 },
    /// The node accepts requests of clients.
    Serving,
    /// The node stopped for the given reason.
    Stopped { reason: String },
    /// While a long command is being applied, this entry was applied to the command's preview (see `long_work`). From
    /// now on clients see the entry as applied, although the state machine has not applied it yet.
    Previewed { index: Index, term: Term, request: RequestId, revision: Revision },
}

impl NodeEvent {
    /// The event's stable name. Scenarios and reports use it.
    pub fn name(&self) -> &'static str {
        match self {
            NodeEvent::Recovered { .. } => "recovered",
            NodeEvent::HashReceived { .. } => "hash_received",
            NodeEvent::Repairing { .. } => "repairing",
            NodeEvent::RoleChanged { .. } => "role_changed",
            NodeEvent::Proposed { .. } => "proposed",
            NodeEvent::Appended { .. } => "appended",
            NodeEvent::ConfChangeAppended { .. } => "conf_change_appended",
            NodeEvent::LogRestarted { .. } => "log_restarted",
            NodeEvent::PersistStarted { .. } => "persist_started",
            NodeEvent::Persisted { .. } => "persisted",
            NodeEvent::Sent { .. } => "sent",
            NodeEvent::Received { .. } => "received",
            NodeEvent::Committed { .. } => "committed",
            NodeEvent::Applied { .. } => "applied",
            NodeEvent::LongCommandStarted { .. } => "long_command_started",
            NodeEvent::Previewed { .. } => "previewed",
            NodeEvent::ConfChangeApplied { .. } => "conf_change_applied",
            NodeEvent::SnapshotInstalled { .. } => "snapshot_installed",
            NodeEvent::SnapshotSent { .. } => "snapshot_sent",
            NodeEvent::SnapshotReported { .. } => "snapshot_reported",
            NodeEvent::SnapshotReceived { .. } => "snapshot_received",
            NodeEvent::SnapshotRejected { .. } => "snapshot_rejected",
            NodeEvent::LogCompacted { .. } => "log_compacted",
            NodeEvent::CheckpointStarted { .. } => "checkpoint_started",
            NodeEvent::CheckpointDone { .. } => "checkpoint_done",
            NodeEvent::CheckpointFailed { .. } => "checkpoint_failed",
            NodeEvent::SegmentRemoved { .. } => "segment_removed",
            NodeEvent::LeaderTransferStarted { .. } => "leader_transfer_started",
            NodeEvent::Removed => "removed",
            NodeEvent::Acknowledged { .. } => "acknowledged",
            NodeEvent::Rejected { .. } => "rejected",
            NodeEvent::ReadConfirmed { .. } => "read_confirmed",
            NodeEvent::SegmentStarted { .. } => "segment_started",
            NodeEvent::PeerConnected { .. } => "peer_connected",
            NodeEvent::PeerLost { .. } => "peer_lost",
            NodeEvent::LeaseExpired { .. } => "lease_expired",
            NodeEvent::DiskStalled { .. } => "disk_stalled",
            NodeEvent::Serving => "serving",
            NodeEvent::Stopped { .. } => "stopped",
        }
    }
}
