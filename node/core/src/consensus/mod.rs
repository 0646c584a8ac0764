//! The raft algorithm: wraps raft-rs's `Raft`, and works around its defects in one place.
//!
//! [`Consensus`] takes messages, ticks and proposals. It returns [`Effect`]s, which the caller starts in order, and
//! [`ReadyWork`] for the state machine. A "ready" is everything that raft-rs has decided since it was last asked.
//! `ready.rs` turns each ready into effects in a safe order.
//!
//! Invariants:
//! - A term, a vote and an entry are durable before a message that promises them is sent. A leader may send an entry
//!   before its own disk has it, because an append does not promise that.
//! - The leader makes the commit of a conf change durable before it tells another member of it, because a member that
//!   learns of its removal may be shut down and wiped.
//! - The log on disk holds at most one conf change beyond the commit index on disk. If it held two, this member's
//!   quorums might not overlap with those of the other members.
//! - Heartbeat responses and forwarded requests depend on the durable term and vote only. They are sent while entries
//!   are still being written.
//! - Election timeouts depend only on the seed, the member, the term and the number of elections.
//! - A member that waits for a snapshot to become durable starts no election, because raft-rs could not read the log
//!   that an election needs.
//! - A message that no correct member sends never reaches raft-rs, which would panic (`validate.rs`).
//! - A proposal that raft-rs would silently drop is deferred instead, up to a limit (`proposals.rs`).
//!
//! `invariants.rs` has the conditions on the state that each step asserts.
//!
//! Not here: what an entry does (`state_machine`), and which client waits for it (`replica`).
//!
//! This module may use `format`, `state_machine` and the basic types.
mod acknowledgements;
mod algorithm;
mod appends;
mod conf_state;
mod effect;
mod election;
mod invariants;
mod log;
mod members;
mod message;
mod proposals;
mod reads;
mod ready;
mod validate;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::{
    ProgressState, StateRole,
    eraftpb::{self, EntryType, MessageType},
};

pub use raft::eraftpb::Entry;

use self::{
    algorithm::{Algorithm, Settings},
    election::ElectionTimer,
    log::Log,
    proposals::Uncommitted,
    ready::{HeldReady, PendingEvent, PendingSync, SoftState},
};
pub use self::{
    effect::{Effect, Persist, SnapshotRecord},
    message::{Message, MessageError},
    ready::{ReadyWork, hash_entry},
};
use crate::{
    event::{NodeEvent, Role},
    format::wal::HardState,
    image,
    limits::Limits,
    rare::{self, Rare},
    state_machine::membership::Configuration,
    types::{Index, MemberId, PersistId, Term},
};

/// Timing of consensus, in raft ticks. A leader sends heartbeats at each tick.
#[derive(Debug, Clone)]
pub struct Timing {
    /// The length of a tick, in milliseconds.
    pub tick_ms: u64,
    /// The shortest election timeout.
    pub election: usize,
    /// Whether a member asks for pre-votes before it begins an election.
    pub pre_vote: bool,
    /// The source of all randomness in consensus.
    pub seed: u64,
    pub limits: Limits,
}

/// The state with which consensus starts on a member.
#[derive(Debug, Clone, PartialEq)]
pub struct Start {
    /// The hard state that is durable.
    pub state: HardState,
    /// The index and term of the entry that precedes `entries`.
    pub before: (Index, Term),
    pub entries: Vec<Entry>,
    /// The index and term of the last applied entry. That entry is in `entries`, or is the one at `before`.
    pub applied: (Index, Term),
    /// The voters and learners as of `applied`.
    pub configuration: Configuration,
    /// Whether this member had been removed as of `applied`.
    pub removed: bool,
}

/// The leader's log contradicts what this member holds or has acknowledged. The member must stop, because it would lack
/// committed entries that the cluster trusts it to have, or hold different entries in their place.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogConflict {
    #[error(
        "the leader {leader} knows this member to hold entry {commit}, but its log ends at {last}: the disk lost data"
    )]
    LostEntries { leader: MemberId, commit: Index, last: Index },
    #[error(
        "entry {index} is committed here with term {own}, but the leader {leader} has it with term {theirs}: the cluster \
         lost committed entries that this member still holds"
    )]
    DifferentHistory { leader: MemberId, index: Index, own: Term, theirs: Term },
}

#[derive(Clone)]
pub struct Consensus {
    limits: Limits,
    /// The length of a tick, in milliseconds.
    tick_ms: u64,
    raft: Algorithm,
    timer: ElectionTimer,
    /// The number of ticks since this member started.
    ticks: u64,

    /// Messages that wait for the disk, oldest first.
    held: VecDeque<HeldReady>,
    /// Batches with `sync` that are not durable yet, oldest first.
    pending_syncs: VecDeque<PendingSync>,
    /// The total size of the entries written since this member started, in bytes.
    written_bytes: u64,
    /// The part of `written_bytes` that is durable.
    durable_bytes: u64,
    /// The newest batch that was written.
    last_batch: PersistId,
    /// The newest batch that is durable.
    durable_batch: PersistId,
    /// The hard state as last written.
    written_state: HardState,
    /// The term and vote as last written with a sync.
    written_vote: (Term, Option<MemberId>),
    /// The batch that makes `written_vote` durable.
    vote_batch: PersistId,
    /// The batch of disk writes that durably records the latest committed conf change as committed.
    conf_change_batch: PersistId,
    /// The batch that makes the last received snapshot durable. `None` once it is durable.
    snapshot_batch: Option<PersistId>,

    /// The `(term, index)` that this member sent when it last acknowledged an append.
    acknowledged: (u64, u64),

    soft_state: SoftState,
    /// The events that the next ready reports.
    pending_events: Vec<PendingEvent>,
    /// The commit index that was last reported as an event.
    noted_commit: Index,

    /// Read index requests of followers that arrived before this leader's first commit. raft-rs would drop them.
    pending_read_index: Vec<eraftpb::Message>,
    /// The last sequence number of a read index request (see `reads.rs`).
    read_index_seq: u64,
    /// Batches of proposed entries that can be neither appended nor forwarded yet, oldest first.
    deferred: VecDeque<Vec<Entry>>,
    uncommitted: Uncommitted,
    ticks_without_leader: usize,
    /// The last term in which this leader tried to transfer leadership before its own removal.
    transferred_in_term: Option<u64>,

    /// The members that this leader heard from during the previous election timeout. They are saved here because
    /// raft-rs resets its own list of active members after each timeout.
    previously_active: BTreeSet<u64>,
    /// The highest commit index that this member either read from disk at startup or reached as leader. The other
    /// members may not know that these entries are committed.
    own_commit: Index,
    /// The index of the entry that removed this member. Reset to `None` once another member has shown that it knows the
    /// removal is committed.
    removal_unconfirmed: Option<Index>,
    /// The tick at which each follower last answered this leader. `None` only when a flight recording from an earlier
    /// release is replayed.
    answered_at: Option<BTreeMap<u64, u64>>,
}

image!(Consensus {
    limits,
    tick_ms,
    raft,
    timer,
    ticks,
    held,
    pending_syncs,
    written_bytes,
    durable_bytes,
    last_batch,
    durable_batch,
    written_state,
    written_vote,
    vote_batch,
    conf_change_batch,
    snapshot_batch,
    acknowledged,
    soft_state,
    pending_events,
    noted_commit,
    pending_read_index,
    read_index_seq,
    deferred,
    uncommitted,
    ticks_without_leader,
    transferred_in_term,
    previously_active,
    own_commit,
    removal_unconfirmed,
} since 5 { answered_at: None });

impl Consensus {
    pub fn new(id: MemberId, timing: &Timing, start: Start) -> Consensus {
        let limits = timing.limits;
        let Start { state, before, entries, applied, configuration, removed } = start;
        let mut log = Log::after((before.0.0, before.1.0));
        log.append(entries);
        // The state machine may be ahead of the durable commit index. Applied entries are always committed.
        let commit = state.commit.max(applied.0);
        log.hard_state.term = state.term.0;
        log.hard_state.vote = MemberId::or_zero(state.vote);
        log.hard_state.commit = commit.0;
        log.conf_state = conf_state::of(&configuration);
        log.applied = (applied.0.0, applied.1.0);
        let raft = Algorithm::new(Settings::new(id, timing.election, timing.pre_vote, &limits), log);
        let mut consensus = Consensus {
            limits,
            tick_ms: timing.tick_ms,
            timer: ElectionTimer::new(id, timing),
            raft,
            ticks: 0,
            held: VecDeque::new(),
            pending_syncs: VecDeque::new(),
            written_bytes: 0,
            durable_bytes: 0,
            last_batch: PersistId(0),
            durable_batch: PersistId(0),
            written_state: HardState { commit, ..state },
            written_vote: (state.term, state.vote),
            vote_batch: PersistId(0),
            conf_change_batch: PersistId(0),
            snapshot_batch: None,
            acknowledged: (0, 0),
            soft_state: SoftState { role: Role::Follower, term: state.term, leader: None },
            pending_events: Vec::new(),
            noted_commit: commit,
            pending_read_index: Vec::new(),
            read_index_seq: 0,
            deferred: VecDeque::new(),
            uncommitted: Uncommitted::default(),
            ticks_without_leader: 0,
            transferred_in_term: None,
            previously_active: BTreeSet::new(),
            own_commit: commit,
            removal_unconfirmed: removed.then_some(applied.0),
            answered_at: Some(BTreeMap::new()),
        };
        consensus.update_soft_state();
        consensus
    }

    pub fn role(&self) -> Role {
        role(self.raft.state)
    }

    pub fn term(&self) -> Term {
        Term(self.raft.term)
    }

    pub fn leader(&self) -> Option<MemberId> {
        MemberId::unless_zero(self.raft.leader_id)
    }

    fn vote(&self) -> Option<MemberId> {
        MemberId::unless_zero(self.raft.vote)
    }

    pub fn committed(&self) -> Index {
        Index(self.raft.raft_log.committed)
    }

    pub(crate) fn last_index(&self) -> Index {
        Index(self.raft.raft_log.last_index())
    }

    /// Whether this leader has committed an entry of its own term. Only then does it know everything that earlier
    /// leaders committed.
    pub(crate) fn committed_in_term(&self) -> bool {
        self.role() == Role::Leader && self.raft.commit_to_current_term()
    }

    /// Whether this member is a voter, according to the entries that it has applied so far.
    pub fn is_voter(&self) -> bool {
        self.raft.promotable()
    }

    /// The batch that makes a received snapshot durable. `None` if there is none, or if it is durable.
    pub(crate) fn snapshot_batch(&self) -> Option<PersistId> {
        self.snapshot_batch
    }

    /// Whether the disk records all applied conf changes as committed.
    pub fn conf_changes_are_durable(&self) -> bool {
        self.durable_batch >= self.conf_change_batch
    }

    /// Whether this member was removed, and no other member has yet shown that it knows the removal is committed.
    pub fn is_removal_unconfirmed(&self) -> bool {
        self.removal_unconfirmed.is_some()
    }

    /// The target of the leader transfer that is under way.
    pub(crate) fn transferee(&self) -> Option<MemberId> {
        self.raft.lead_transferee.map(MemberId)
    }

    fn is_sole_voter(&self) -> bool {
        let voters = self.raft.prs().conf().voters();
        voters.contains(self.raft.id) && self.raft.prs().is_singleton()
    }

    /// Whether the whole log is durable. Entries that are still inside raft-rs, waiting for the next ready, count as
    /// not durable.
    fn log_is_durable(&self) -> bool {
        let log = &self.raft.raft_log;
        self.pending_syncs.is_empty() && log.persisted == log.last_index()
    }

    /// Advances raft by one tick.
    pub fn tick(&mut self, effects: &mut Vec<Effect>) {
        self.ticks += 1;
        self.remember_active_members();
        self.forget_old_answers();
        if self.snapshot_batch.is_some() {
            // Start no election while a received snapshot is being written, because raft-rs could not read the log.
        } else if self.is_sole_voter() && self.role() != Role::Leader {
            // A sole voter need not wait for an election timeout. But raft-rs panics if it wins an election while some
            // of its entries are not durable.
            if self.log_is_durable() {
                self.raft.tell(MessageType::MsgHup, MemberId(self.raft.id));
            }
        } else {
            self.raft.tick();
            self.timer.ticked(&self.raft);
        }
        self.update_soft_state();
        self.step_down_if_stalled(effects);
        self.expire_deferred();
    }

    fn remember_active_members(&mut self) {
        let raft = &self.raft;
        if raft.state != StateRole::Leader {
            self.previously_active.clear();
        } else if raft.election_elapsed + 1 >= raft.election_timeout() {
            let active = raft.prs().iter().filter(|(_, progress)| progress.recent_active);
            self.previously_active = active.map(|(id, _)| *id).collect();
        }
    }

    /// Makes a leader give up its role if its disk hangs. Its followers can commit without that disk for a while, but
    /// unwritten entries pile up in memory, and conf changes need the leader's disk.
    ///
    /// The leader first transfers leadership, which clients hardly notice. If that does not succeed within an election
    /// timeout, it steps down, because its heartbeats would keep the followers from electing another leader.
    fn step_down_if_stalled(&mut self, effects: &mut Vec<Effect>) {
        let Some(oldest) = self.pending_syncs.front() else { return };
        let (stalled, timeout) = (self.ticks - oldest.since_tick, self.timer.min_timeout() as u64);
        if self.role() != Role::Leader || stalled <= timeout {
            return;
        }
        // A sole voter has no successor.
        let Some(target) = self.transfer_target() else { return };
        if stalled == timeout + 1 {
            effects.push(Effect::Note(NodeEvent::DiskStalled { stalled_ms: stalled * self.tick_ms }));
            self.transfer_leadership(target);
        } else if stalled > 2 * timeout {
            self.step_down();
        }
    }

    fn step_down(&mut self) {
        let term = self.raft.term;
        self.raft.become_follower(term, 0);
        self.update_soft_state();
    }

    /// Sets the election timeout, and queues an event if the role, term or leader changed. Call it after anything that
    /// may have changed one of the three.
    fn update_soft_state(&mut self) {
        self.note_own_commit();
        self.timer.set_timeout(&mut self.raft);
        let soft_state = SoftState { role: self.role(), term: self.term(), leader: self.leader() };
        if soft_state != self.soft_state {
            self.soft_state = soft_state;
            self.pending_events.push(PendingEvent::Changed(soft_state));
        }
    }

    /// Handles a message from a peer. Invalid messages are ignored.
    pub fn step(&mut self, message: Message) -> Result<(), LogConflict> {
        let message = message.0;
        if !self.accepts(&message) {
            return Ok(());
        }
        match message.msg_type {
            MessageType::MsgHeartbeat if message.term >= self.raft.term => {
                let (commit, last) = (Index(message.commit), self.last_index());
                if commit > last {
                    return Err(LogConflict::LostEntries { leader: MemberId(message.from), commit, last });
                }
            }
            MessageType::MsgReadIndex => {
                self.step_read_index(message);
                return Ok(());
            }
            MessageType::MsgAppend if let Some(conflict) = self.committed_conflict(&message) => return Err(conflict),
            // Drop appends while the backlog of disk writes is too large. The leader will resend them after a heartbeat
            // response, which this member sends even if its disk hangs.
            MessageType::MsgAppend if !message.entries.is_empty() && !self.has_room_for_appends() => {
                rare::reached(Rare::AppendDropped);
                return Ok(());
            }
            // Snapshots arrive through `step_snapshot`. raft-rs must not see a message whose snapshot is missing.
            MessageType::MsgSnapshot => return Ok(()),
            // Like `tick`, start no election while a snapshot, or a sole voter's log, is still being written.
            MessageType::MsgTimeoutNow
                if self.snapshot_batch.is_some() || (self.is_sole_voter() && !self.log_is_durable()) =>
            {
                return Ok(());
            }
            MessageType::MsgRequestPreVoteResponse if !message.reject && self.is_late_answer(&message) => return Ok(()),
            MessageType::MsgPropose => unreachable!("the replica takes `forwarded_entries`"),
            _ => {}
        }
        self.confirm_removal(&message);
        self.note_answer(&message);
        let (from, commit) = (MemberId(message.from), Index(message.commit));
        if message.msg_type == MessageType::MsgRequestPreVote {
            self.step_pre_vote(message);
        } else if message.msg_type == MessageType::MsgRequestVote && !self.raft.pre_vote {
            self.step_vote(message);
        } else if message.msg_type == MessageType::MsgAppend {
            self.step_append(message);
        } else {
            self.raft.receive(message);
        }
        if self.waits_for_snapshot_up_to(from, commit) {
            self.report_snapshot(from, true);
        }
        self.update_soft_state();
        Ok(())
    }

    /// Whether the message is valid and addressed to this member. A message with another member id as its receiver was
    /// meant for a member that used this address earlier.
    fn accepts(&self, message: &eraftpb::Message) -> bool {
        message.to == self.raft.id && self.is_valid(message)
    }

    /// Looks for a committed entry of this member that has a different term in the leader's append. In Raft this can
    /// happen only if disks were rolled back. raft-rs would panic, or acknowledge entries that differ.
    fn committed_conflict(&self, append: &eraftpb::Message) -> Option<LogConflict> {
        let raft = &self.raft;
        if append.term < raft.term {
            return None; // raft-rs ignores an append from a former leader.
        }
        let entries = append.entries.iter().map(|entry| (entry.index, entry.term));
        let positions = std::iter::once((append.index, append.log_term)).chain(entries);
        let mut committed = positions.take_while(|(index, _)| *index <= raft.raft_log.committed);
        committed.find_map(|(index, theirs)| {
            // raft-rs returns term 0 for an entry that is no longer in memory. Skip such entries.
            let own = raft.raft_log.term(index).ok().filter(|own| *own != 0 && *own != theirs)?;
            let (index, own, theirs) = (Index(index), Term(own), Term(theirs));
            Some(LogConflict::DifferentHistory { leader: MemberId(append.from), index, own, theirs })
        })
    }

    /// Handles a snapshot message after the snapshot itself was received. Returns whether this member needs the
    /// snapshot. If it does, the next ready writes the snapshot's WAL record, and the snapshot replaces the state
    /// machine once that record is durable. The caller must have checked that the message is a snapshot message.
    pub(crate) fn step_snapshot(&mut self, message: Message) -> bool {
        let message = message.0;
        let index = message.get_snapshot().get_metadata().index;
        if !self.accepts(&message) {
            return false;
        }
        let _ = self.raft.step(message); // An error means that raft-rs ignores the message.
        self.update_soft_state();
        self.raft.snap().is_some_and(|snapshot| snapshot.get_metadata().index == index)
    }

    /// Whether raft-rs still waits for a snapshot to reach this follower, although the follower's commit index `commit`
    /// already covers the snapshot. `commit` must come from the follower's current heartbeat response, which arrives
    /// even if the answer to the snapshot was lost. A commit index that the follower reported earlier is no proof,
    /// because the follower may have crashed before the snapshot was durable.
    fn waits_for_snapshot_up_to(&self, follower: MemberId, commit: Index) -> bool {
        let progress = self.raft.prs().get(follower.0);
        progress
            .is_some_and(|progress| progress.state == ProgressState::Snapshot && commit.0 >= progress.pending_snapshot)
    }

    /// Tells raft-rs whether a snapshot reached the member `to`. raft-rs sends it no entries while it waits for this.
    pub fn report_snapshot(&mut self, to: MemberId, delivered: bool) {
        let report = eraftpb::Message { msg_type: MessageType::MsgSnapStatus, from: to.0, ..Default::default() };
        // An error is harmless, because only a leader needs the report.
        let _ = self.raft.step(eraftpb::Message { reject: !delivered, ..report });
    }

    /// Tells raft-rs that messages to `member` were lost.
    pub(crate) fn report_unreachable(&mut self, member: MemberId) {
        self.raft.tell(MessageType::MsgUnreachable, member);
    }

    /// The first entry after `applied`, if it is committed. Also returns `None` while a received snapshot that will
    /// replace the state machine is being written.
    ///
    /// A quorum has the entry, but the disk of this member may still be writing it. So a leader's slow disk delays no
    /// answer as long as its followers are fast.
    pub(crate) fn next_committed(&self, applied: Index) -> Option<Entry> {
        // `noted_commit` is the commit index as of the last ready. Use it because the WAL writes of that ready have
        // already been started.
        if applied < self.noted_commit { self.raft.store().entry(applied.0 + 1) } else { None }
    }

    /// The data of all normal entries after `applied`, whether they are committed or not.
    pub(crate) fn commands_after(&self, applied: Index) -> impl Iterator<Item = &[u8]> {
        let unstable = &self.raft.raft_log.unstable;
        let newest = unstable.entries.iter().filter(|entry| entry.entry_type == EntryType::EntryNormal);
        self.raft.store().commands(applied.0, unstable.offset - 1).chain(newest.map(|entry| &entry.data[..]))
    }

    /// Whether [`Consensus::next_committed`] returns an entry.
    pub(crate) fn has_committed_after(&self, applied: Index) -> bool {
        applied < self.noted_commit && self.raft.store().has(applied.0 + 1)
    }

    /// Records that the state machine is now at this index and term, by applying entries or by installing a snapshot.
    pub(crate) fn set_applied(&mut self, index: Index, term: Term) {
        self.raft.mut_store().applied = (index.0, term.0);
        self.report_applied();
    }

    /// Tells raft-rs the applied index. raft-rs accepts only entries that are durable on this member, so applied
    /// entries that are still being written are reported by a later call.
    fn report_applied(&mut self) {
        let log = &self.raft.raft_log;
        let index = log.store.applied.0.min(log.persisted).min(log.committed);
        if index > log.applied {
            self.raft.commit_apply(index);
        }
    }

    /// Returns `(hard state, position before the first entry, entries)` for the log in memory as of the last ready.
    pub fn log(&self) -> (HardState, (Index, Term), Vec<Entry>) {
        let log = self.raft.store();
        let eraftpb::HardState { term, vote, commit, .. } = log.hard_state;
        let state = HardState { term: Term(term), vote: MemberId::unless_zero(vote), commit: Index(commit) };
        let (index, term) = log.before();
        (state, (Index(index), Term(term)), (index + 1..).map_while(|index| log.entry(index)).collect())
    }

    /// Bytes of all entries in memory.
    pub fn log_bytes(&self) -> u64 {
        self.raft.raft_log.store.bytes()
    }
}

fn role(state: StateRole) -> Role {
    match state {
        StateRole::Follower => Role::Follower,
        StateRole::PreCandidate => Role::PreCandidate,
        StateRole::Candidate => Role::Candidate,
        StateRole::Leader => Role::Leader,
    }
}
