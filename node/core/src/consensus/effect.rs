//! The effects that consensus returns for its caller to carry out: messages, disk writes and events.
use raft::eraftpb::Entry;

use super::Message;
use crate::{
    event::NodeEvent,
    format::wal::HardState,
    image,
    state_machine::membership::Configuration,
    types::{Index, PersistId, Term},
};

/// An action for the caller to carry out. The caller starts effects in order, without waiting for any of them to
/// finish.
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
    /// The hard state, which is written after the entries. `None` if it is unchanged since the previous batch.
    pub hard_state: Option<HardState>,
    /// The entries to write. They overwrite the log from the first entry's index on.
    pub entries: Vec<Entry>,
    /// The WAL record of a snapshot that was received from the leader. It is written before the entries. With this
    /// record the member adopts the snapshot, and its log continues after the snapshot's index.
    pub snapshot: Option<SnapshotRecord>,
    /// Whether the replica waits until this batch is durable.
    pub sync: bool,
}

image!(Persist { id, hard_state, entries, snapshot, sync });

/// The WAL record that says which snapshot replaces the log up to `index`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotRecord {
    pub index: Index,
    pub term: Term,
    /// The voters and learners as of `index`.
    pub configuration: Configuration,
}

image!(SnapshotRecord { index, term, configuration });
