//! The leader appends one long write at a time, so that another client's write waits for at most one long write.
//!
//! The queue stays short, because each member proposes only one long write at a time. If a long write took a tick or
//! more to apply, the leader pauses for the same time again, up to a limit, before it appends the next one. It also
//! never appends them faster than a slow member can apply them, because that member would fall further and further
//! behind.
//!
//! Queued writes are treated like deferred proposals. They are dropped if there are too many or if they are too old,
//! and a leader that loses its role forwards them to the next leader. The new leader appends them without queueing,
//! because the members that proposed them would soon consider them lost.
use std::collections::VecDeque;

use raft::eraftpb::Entry;

use crate::{
    consensus::Consensus,
    event::Role,
    image,
    limits::{DEFERRED_PROPOSALS_BYTES_MAX, LONG_WRITE_PAUSE_TICKS_MAX, SLOW_OPERATIONS_PER_MS},
    rare::{self, Rare},
    state_machine::command::LargeTxn,
    types::{Index, Term},
};

/// The long writes that wait on the leader. All times are in ticks.
#[derive(Clone, Default)]
pub struct LeaderQueue {
    /// One `(entry, deadline)` per waiting write. By the deadline, the write's client will have given up.
    waiting: VecDeque<(Entry, u64)>,
    in_flight: Option<InFlight>,
    pause_until: u64,
}

image!(LeaderQueue { waiting, in_flight, pause_until });

/// The long write that the leader has appended to its log but has not applied yet.
#[derive(Clone)]
struct InFlight {
    index: Index,
    term: Term,
    committed_at: Option<u64>,
}

image!(InFlight { index, term, committed_at });

impl LeaderQueue {
    /// Queues an entry, or drops it if the queue is full.
    pub fn push(&mut self, entry: Entry, deadline: u64, len_max: usize) {
        let bytes: usize = self.waiting.iter().map(|(entry, _)| entry.data.len()).sum();
        if self.waiting.len() < len_max && (bytes as u64) < DEFERRED_PROPOSALS_BYTES_MAX {
            self.waiting.push_back((entry, deadline));
        } else {
            rare::reached(Rare::ProposalDropped);
        }
    }

    pub fn can_append(&self, consensus: &Consensus, now: u64) -> bool {
        !self.waiting.is_empty() && self.in_flight.is_none() && now >= self.pause_until && consensus.can_propose()
    }

    /// Drops the queued writes whose deadline has passed. Then, on a leader, appends the next queued write to the log
    /// if its turn has come, and starts a pause that gives slow members time to apply it. If this member is no longer
    /// the leader, it instead hands every queued write to consensus, to be forwarded to the new leader.
    pub fn release(&mut self, consensus: &mut Consensus, now: u64, tick_ms: u64) {
        while self.waiting.pop_front_if(|(_, deadline)| *deadline <= now).is_some() {
            rare::reached(Rare::ProposalDropped);
        }
        if consensus.role() != Role::Leader {
            let waiting = std::mem::take(self).waiting;
            if !waiting.is_empty() {
                consensus.propose(waiting.into_iter().map(|(entry, _)| entry).collect());
            }
        } else if self.can_append(consensus, now) {
            let (entry, _) = self.waiting.pop_front().expect("`can_append` found one");
            let slow_ms = LargeTxn::of(&entry.data).map_or(0, |large| large.operations / SLOW_OPERATIONS_PER_MS);
            self.pause_until = now + (slow_ms as u64 / tick_ms).min(LONG_WRITE_PAUSE_TICKS_MAX);
            consensus.append_own(vec![entry]);
            self.in_flight =
                Some(InFlight { index: consensus.last_index(), term: consensus.term(), committed_at: None });
        }
    }

    /// Checks whether the long write in flight has been applied, and if so starts the pause before the next one. Call
    /// it after applying entries.
    pub fn note_applied(&mut self, consensus: &Consensus, applied: Index, now: u64) {
        // A later leader may have replaced the entry.
        self.in_flight.take_if(|write| write.term != consensus.term());
        let Some(write) = self.in_flight.as_mut().filter(|write| write.index <= consensus.committed()) else { return };
        let took = now - *write.committed_at.get_or_insert(now);
        if applied >= write.index {
            // Add one tick to the pause, because part of the current tick has already passed.
            let pause = if took == 0 { 0 } else { (took + 1).min(LONG_WRITE_PAUSE_TICKS_MAX) };
            self.pause_until = self.pause_until.max(now + pause);
            self.in_flight = None;
        }
    }
}
