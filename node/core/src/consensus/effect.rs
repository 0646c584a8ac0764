//! What consensus asks its caller to do.
use raft::eraftpb::Entry;

use super::Message;
use crate::{
    event::NodeEvent,
    format::wal::HardState,
    image,
    state_machine::membership::Configuration,
    types::{Index, PersistId, Term},
};

/// One thing for the caller to do. The caller starts effects in the order in which they come and waits for none.
#[derive(Debug, Clone)]
pub enum Effect {
    /// Send this message to the member that [`Message::to`] names.
    Send(Message),
    /// Write this batch to the log on disk.
    Persist(Persist),
    /// Report this event.
    Note(NodeEvent),
}

/// One batch for the log on disk.
#[derive(Debug, Clone, PartialEq)]
pub struct Persist {
    /// Batches are numbered in the order in which they must become durable.
    pub id: PersistId,
    /// Written after the entries. `None` if it is as in the batch before.
    pub hard_state: Option<HardState>,
    /// These replace everything that the log holds from the first one's index on.
    pub entries: Vec<Entry>,
    /// Written before the entries. The received snapshot of this index becomes the member's own, and the log continues
    /// after it.
    pub snapshot: Option<SnapshotRecord>,
    /// Whether the replica waits until this batch is durable.
    pub sync: bool,
}

image!(Persist { id, hard_state, entries, snapshot, sync });

/// The line in the write-ahead log that says which snapshot replaces the log up to `index`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotRecord {
    pub index: Index,
    pub term: Term,
    /// The voters and learners at that index.
    pub configuration: Configuration,
}

image!(SnapshotRecord { index, term, configuration });
