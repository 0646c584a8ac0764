//! Turns raft-rs's pending output (a "ready") into effects, in a safe order. Messages that depend on a batch of disk
//! writes are held back until that batch is durable.
use std::mem::take;

use raft::eraftpb::{self, MessageType, SnapshotMetadata};

use super::{
    Consensus, Effect, Entry, Message, Persist, SnapshotRecord, appends,
    conf_state::configuration,
    log::entry_bytes,
    proposals::is_conf_change,
    reads::{parse_id, remove_sequence},
};
use crate::{
    event::{NodeEvent, Role},
    format::wal::HardState,
    image,
    rare::{self, Rare},
    state_machine::hash_bytes,
    types::{Index, MemberId, PersistId, Term},
};

/// Messages that are held back until a batch of disk writes is durable. They all come from one raft ready.
#[derive(Clone)]
pub(super) struct HeldReady {
    /// The batch that the messages wait for.
    pub until: PersistId,
    /// The index of the ready's snapshot, if it has one.
    snapshot: Option<u64>,
    /// The index and term of the ready's last entry, if it has entries.
    last_entry: Option<(u64, u64)>,
    messages: Vec<eraftpb::Message>,
}

image!(HeldReady { until, snapshot, last_entry, messages });

/// A batch with `sync` that is not durable yet.
#[derive(Clone)]
pub(super) struct PendingSync {
    pub id: PersistId,
    pub since_tick: u64,
    /// `Consensus::written_bytes` right after this batch.
    written_bytes: u64,
}

image!(PendingSync { id, since_tick, written_bytes });

/// This member's role and known leader in a term. Unlike the hard state, they need not be durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SoftState {
    pub role: Role,
    pub term: Term,
    pub leader: Option<MemberId>,
}

image!(SoftState { role, term, leader });

#[derive(Clone, Copy)]
pub(super) enum PendingEvent {
    Changed(SoftState),
    TransferStarted(MemberId),
}

image!(enum PendingEvent { 0 => Changed(state), 1 => TransferStarted(to) });

/// The part of a raft ready that needs the state machine: confirmed reads, and snapshots to send. The rest of the ready
/// is returned as [`Effect`]s.
///
/// Committed entries are not included. The replica takes them from [`Consensus::next_committed`] at its own pace.
#[derive(Default)]
pub struct ReadyWork {
    /// One `(id, index)` per confirmed read index request. `id` was passed to [`Consensus::read_index`]. The reads may
    /// be served once `index` is applied.
    pub reads: Vec<(u64, Index)>,
    /// Snapshot messages for followers that need compacted entries. Each must be sent with a snapshot of the state
    /// machine as it is now.
    pub snapshots: Vec<Message>,
}

impl Consensus {
    /// Records that batch `id` and all earlier batches are durable, and sends the messages that were waiting for them.
    pub fn persisted(&mut self, id: PersistId, effects: &mut Vec<Effect>) {
        assert!(id > self.durable_batch && id <= self.last_batch, "batch {id} was never started, or reported twice");
        self.durable_batch = id;
        while let Some(sync) = self.pending_syncs.pop_front_if(|sync| sync.id <= id) {
            self.durable_bytes = sync.written_bytes;
        }
        self.snapshot_batch.take_if(|batch| *batch <= id);
        self.release_held(effects);
        self.report_applied();
    }

    /// Whether this member can accept more entries, because the bytes that wait for its disk are below the limit.
    /// Entries that raft-rs has not handed over yet count as waiting.
    pub(super) fn has_room_for_appends(&self) -> bool {
        let unstable = self.raft.raft_log.unstable.entries_size as u64;
        self.written_bytes - self.durable_bytes + unstable < self.limits.pending_writes_bytes_max
    }

    /// Sends the held messages whose batch is durable.
    fn release_held(&mut self, effects: &mut Vec<Effect>) {
        let (mut snapshot, mut last_entry) = (None, None);
        while let Some(held) = self.held.pop_front_if(|held| held.until <= self.durable_batch) {
            last_entry = held.last_entry.or(last_entry.filter(|_| held.snapshot.is_none()));
            snapshot = held.snapshot.or(snapshot);
            self.send(held.messages, effects);
        }
        if let Some(index) = snapshot {
            self.raft.on_persist_snap(index);
        }
        if let Some((index, term)) = last_entry {
            self.raft.on_persist_entries(index, term);
            self.note_own_commit();
        }
    }

    /// Takes the next ready out of raft-rs. `None` if there is nothing to do.
    pub fn next_ready(&mut self, effects: &mut Vec<Effect>) -> Option<ReadyWork> {
        self.step_pending_read_index();
        self.retry_deferred();
        if !self.raft.has_news() && self.pending_events.is_empty() && self.newly_settled().is_none() {
            return None;
        }
        self.make_room();
        let reads = self.raft.read_states.drain(..);
        let reads = reads.filter_map(|read| Some((parse_id(&read.request_ctx)?, Index(read.index)))).collect();
        let messages = self.raft.take_messages();
        let (snapshots, mut messages) = self.split_snapshots(messages);
        let sends_first = self.can_send_before_sync();
        if sends_first {
            self.send(take(&mut messages), effects);
        }
        let (metadata, entries) = self.raft.take_unstable();
        let snapshot = metadata.as_ref().map(|metadata| metadata.index);
        let last_entry = entries.last().map(|entry| (entry.index, entry.term));
        self.persist(metadata, entries, effects);
        if self.durable_batch >= self.vote_batch {
            let (free, held) = messages.into_iter().partition(promises_no_entry);
            self.send(free, effects);
            messages = held;
        }
        let until = self.pending_syncs.back().map_or(PersistId(0), |sync| sync.id);
        self.held.push_back(HeldReady { until, snapshot, last_entry, messages });
        // If messages must wait for a sync, drop the snapshot messages and report them to raft-rs as lost. raft-rs
        // tries again when the follower next answers.
        let (snapshots, unsent) = if sends_first { (snapshots, Vec::new()) } else { (Vec::new(), snapshots) };
        for message in unsent {
            rare::reached(Rare::SnapshotWithheld);
            self.report_snapshot(message.to(), false);
        }
        self.note_events(effects);
        self.release_held(effects);
        Some(ReadyWork { reads, snapshots })
    }

    /// Whether the messages of a ready may be sent before its batch is durable.
    ///
    /// A leader's messages may, because an append does not promise that the leader itself has the entries. There are
    /// two exceptions:
    /// - The term or the vote is not durable yet. A sole voter becomes leader without waiting for its disk, and its
    ///   learners must not learn of a term that a power failure can undo.
    /// - The messages say that a conf change is committed, and this is not durable yet. A member that learns of its
    ///   removal may be shut down and wiped, so the leader must not forget that the removal was committed.
    fn can_send_before_sync(&self) -> bool {
        let new_vote = (self.term(), self.vote()) != self.written_vote;
        let is_durable = self.durable_batch >= self.vote_batch.max(self.conf_change_batch);
        self.role() == Role::Leader && is_durable && !new_vote && !self.commits_conf_change()
    }

    /// Whether a conf change lies between the commit index that was last written to disk and the current commit index.
    fn commits_conf_change(&self) -> bool {
        self.raft.store().has_conf_change(self.written_state.commit.0, self.committed().0)
    }

    /// Separates snapshot messages from the other messages, and updates the snapshots' metadata to the current applied
    /// index. The applied index may have advanced since raft-rs created the messages.
    fn split_snapshots(&self, messages: Vec<eraftpb::Message>) -> (Vec<Message>, Vec<eraftpb::Message>) {
        let is_snapshot = |message: &eraftpb::Message| message.msg_type == MessageType::MsgSnapshot;
        let (mut snapshots, messages): (Vec<_>, Vec<_>) = messages.into_iter().partition(is_snapshot);
        let log = self.raft.store();
        for message in &mut snapshots {
            let metadata = message.mut_snapshot().mut_metadata();
            (metadata.index, metadata.term) = log.applied;
            metadata.set_conf_state(log.conf_state.clone());
        }
        (snapshots.into_iter().map(Message).collect(), messages)
    }

    /// Writes a ready's snapshot record, entries and hard state to disk. Also updates the in-memory log, which raft-rs
    /// reads from.
    fn persist(&mut self, snapshot: Option<SnapshotMetadata>, mut entries: Vec<Entry>, effects: &mut Vec<Effect>) {
        let new = self.raft.hard_state();
        let log = self.raft.mut_store();
        if let Some(metadata) = &snapshot {
            let (index, term) = (Index(metadata.index), Term(metadata.term));
            effects.push(Effect::Note(NodeEvent::LogRestarted { index, term }));
            log.restart_after(metadata);
        }
        note_appended(&entries, effects);
        log.append(entries.clone());
        let old = std::mem::replace(&mut log.hard_state, new.clone());
        let must_sync = !entries.is_empty() || snapshot.is_some() || (old.term, old.vote) != (new.term, new.vote);
        let commits_conf_change = self.commits_conf_change();
        // A batch with a snapshot always writes the hard state, too. Otherwise the commit index on disk would lie
        // before the beginning of the log.
        let writes_state = old != new || snapshot.is_some();
        if entries.is_empty() && !writes_state {
            return;
        }
        let snapshot = snapshot.map(|metadata| SnapshotRecord {
            index: Index(metadata.index),
            term: Term(metadata.term),
            configuration: configuration(metadata.get_conf_state()),
        });
        let state = HardState { term: self.term(), vote: self.vote(), commit: self.committed() };
        while let Some(at) = self.second_uncommitted_conf_change(&entries) {
            rare::reached(Rare::ConfChangesSplit);
            let rest = entries.split_off(at);
            let commit = state.commit.min(Index(rest[0].index - 1));
            let (hard_state, entries) = (Some(HardState { commit, ..state }), std::mem::replace(&mut entries, rest));
            let id = self.next_batch();
            self.start_persist(Persist { id, hard_state, entries, snapshot: None, sync: false }, effects);
        }
        let hard_state = writes_state.then_some(state);
        let (id, sync) = (self.next_batch(), must_sync || commits_conf_change);
        self.start_persist(Persist { id, hard_state, entries, snapshot, sync }, effects);
        if commits_conf_change {
            self.conf_change_batch = id;
        }
    }

    /// Finds the position at which `entries` must be split into two batches: the first conf change that must not be
    /// written until the commit of the previous conf change is on disk.
    ///
    /// A torn write must not leave a log with two conf changes that may be uncommitted. The member would start with a
    /// configuration two changes old, whose quorums need not overlap with those of the other members.
    fn second_uncommitted_conf_change(&self, entries: &[Entry]) -> Option<usize> {
        let first = entries.iter().find(|entry| is_conf_change(entry))?.index;
        let written_commit = self.written_state.commit.0;
        let mut has_uncommitted = self.raft.store().has_conf_change(written_commit, first - 1);
        entries.iter().position(|entry| {
            is_conf_change(entry)
                && std::mem::replace(&mut has_uncommitted, entry.index > written_commit)
                && self.committed().0 > written_commit
        })
    }

    fn next_batch(&mut self) -> PersistId {
        self.last_batch.0 += 1;
        self.last_batch
    }

    fn start_persist(&mut self, batch: Persist, effects: &mut Vec<Effect>) {
        self.written_state = batch.hard_state.unwrap_or(self.written_state);
        self.written_bytes += batch.entries.iter().map(entry_bytes).sum::<u64>();
        if batch.snapshot.is_some() {
            self.snapshot_batch = Some(batch.id);
        }
        if batch.sync {
            let (since_tick, written_bytes) = (self.ticks, self.written_bytes);
            self.pending_syncs.push_back(PendingSync { id: batch.id, since_tick, written_bytes });
            // This sync also makes the earlier batches without `sync` durable, including any term and vote that they
            // wrote.
            let HardState { term, vote, .. } = self.written_state;
            if (term, vote) != self.written_vote {
                (self.written_vote, self.vote_batch) = ((term, vote), batch.id);
            }
        }
        let HardState { term, vote, commit } = self.written_state;
        effects.push(Effect::Note(NodeEvent::PersistStarted {
            persist: batch.id,
            term,
            vote,
            commit,
            last: batch.entries.last().map(|entry| (Index(entry.index), Term(entry.term))),
            snapshot: batch.snapshot.as_ref().map(|record| (record.index, record.term)),
        }));
        effects.push(Effect::Persist(batch));
    }

    fn send(&self, mut messages: Vec<eraftpb::Message>, effects: &mut Vec<Effect>) {
        messages.iter_mut().for_each(remove_sequence);
        messages.iter_mut().for_each(|message| self.name_term(message));
        messages.iter_mut().for_each(|message| self.date_pre_vote(message));
        let merged = appends::merge(messages, self.limits.append_bytes_max);
        effects.extend(merged.into_iter().map(|message| Effect::Send(Message(message))));
    }

    fn note_events(&mut self, effects: &mut Vec<Effect>) {
        effects.extend(self.pending_events.drain(..).map(|event| {
            Effect::Note(match event {
                PendingEvent::Changed(SoftState { role, term, leader }) => {
                    NodeEvent::RoleChanged { role, term, leader }
                }
                PendingEvent::TransferStarted(to) => NodeEvent::LeaderTransferStarted { to },
            })
        }));
        let index = self.committed();
        if index > self.noted_commit {
            self.noted_commit = index;
            effects.push(Effect::Note(NodeEvent::Committed { index }));
        }
    }
}

fn note_appended(entries: &[Entry], effects: &mut Vec<Effect>) {
    for entry in entries {
        let (index, term) = (Index(entry.index), Term(entry.term));
        effects.push(Effect::Note(NodeEvent::Appended { index, term, hash: hash_entry(entry) }));
        if is_conf_change(entry) {
            effects.push(Effect::Note(NodeEvent::ConfChangeAppended { index }));
        }
    }
}

/// Whether the message may be sent while entries are still being written. It still needs a durable term and vote.
fn promises_no_entry(message: &eraftpb::Message) -> bool {
    use MessageType::{MsgHeartbeatResponse, MsgPropose, MsgReadIndex};
    matches!(message.msg_type, MsgHeartbeatResponse | MsgPropose | MsgReadIndex)
}

/// A hash of an entry's type and data. Two entries with the same index, term and hash are equal.
pub fn hash_entry(entry: &Entry) -> u64 {
    hash_bytes(&entry.data) ^ entry.entry_type as u64
}
