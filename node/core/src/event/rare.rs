//! Counts how often rare code paths run: branches that are taken only at a limit, after a crash, or with unlucky
//! timing.
//!
//! A branch reports itself with [`reached`]. A sweep of simulated runs lists the branches that no run reached, because
//! the sweep proves nothing about them. The daemon logs the branches that mean a peer has hit a limit.
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

macro_rules! rare {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Rare { $($(#[$doc])* $name,)* }

        impl Rare {
            pub const ALL: &[Rare] = &[$(Rare::$name,)*];
        }
    };
}

rare! {
    /// A step reached its work limit, and left committed entries for the next step to apply.
    StepLeavesWork,
    /// A command that takes long was applied on another thread.
    CommandAppliedAside,
    /// An entry could not be applied to the preview of a long command, so it and all later entries wait for the command
    /// to finish.
    PreviewEndsEarly,
    /// A read needs data that the preview of a long command does not have.
    ReadWaitsForRecords,
    /// A long or large write had to wait until the member has answered the long or large writes that came before it.
    LongWriteWaits,
    /// A proposal was deferred, because there is no leader or the leader cannot accept proposals at the moment.
    ProposalDeferred,
    /// A deferred proposal was dropped, because too many proposals were waiting or it had waited too long.
    ProposalDropped,
    /// A follower dropped an append, because its backlog of disk writes was too large.
    AppendDropped,
    /// A read index request waits for the leader's first commit.
    ReadIndexKept,
    /// A read index request was retried, because it was not answered in time.
    ReadRoundRepeated,
    /// A batch of disk writes was split in two, so that the log on disk never holds two uncommitted conf changes.
    ConfChangesSplit,
    /// A snapshot was not sent, because the leader must first sync its own disk.
    SnapshotWithheld,
    /// A received snapshot was not needed any more.
    SnapshotObsolete,
    /// A leader that was asked to remove itself tried to transfer its leadership first.
    TransferBeforeRemoval,
    /// A watch fell behind, because too many undelivered bytes are queued on its stream.
    WatchFellBehind,
    /// A group of watches fell behind, because a change had to go to more watches than one step can serve.
    WatchGroupLeftBehind,
    /// A watch that is behind reads the store's history in several steps.
    WatchHistorySliced,
    /// The node stops reading requests from a watch stream, because too many updates are waiting to be sent on it.
    WatchRequestsWait,
    /// A message to a peer was dropped.
    PeerMessageDropped,
    /// A checkpoint was postponed, because too many committed entries were still waiting to be applied.
    CheckpointPostponed,
    /// A range was read on another thread instead of on the event loop.
    RangeReadAside,
    /// A read index request was dropped, because too many requests were already waiting for the leader's first commit.
    ReadIndexDropped,
    /// A message from a peer was dropped, because the message or one of its entries is too large or is of a kind that
    /// etcd never writes.
    PeerMessageRefused,
    /// A message to a peer was dropped, because too many bytes wait for that peer.
    PeerQueueFull,
    /// The stream to a peer was closed, because the peer had stopped reading from it.
    PeerStreamStuck,
    /// A peer's request about a lease was refused, because too many requests wait.
    PeerRequestRefused,
    /// A peer was not dialled, because the log does not list it as a member and the limit on such peers was reached.
    RemoteIgnored,
    /// A write was refused, because the entries in memory have reached their limit.
    LogFull,
    /// The driver left inputs for its next iteration, because they had too many bytes or took too long.
    InputsSliced,
    /// A leader appended its own removal, because no other member has taken over.
    LeaderRemovesItself,
    /// The result of a long command was discarded, because a snapshot had replaced the state meanwhile.
    LongCommandReplaced,
}

/// The number of times that this process has reached each rare branch.
static COUNTS: [AtomicU64; Rare::ALL.len()] = [const { AtomicU64::new(0) }; Rare::ALL.len()];

pub fn reached(branch: Rare) {
    COUNTS[branch as usize].fetch_add(1, Relaxed);
}

pub fn count(branch: Rare) -> u64 {
    COUNTS[branch as usize].load(Relaxed)
}
