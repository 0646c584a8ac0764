//! The leader appends one long write at a time, so that a write of another client waits for one at most.
//!
//! Each member proposes only one long write at a time, so few wait here. If the leader needed more than a tick to apply one, it pauses
//! for as long, and it never goes faster than a slow member would. Otherwise such a member would apply the log later and later.
//!
//! Writes that wait here are like deferred ones: they are dropped if they are too many or too old, and they go on to the next leader.
//! That appends them without turns, because their members soon take them for lost.
use std::collections::VecDeque;

use raft::eraftpb::{Entry, EntryType};

use super::{Replica, conf_change_entry, proposals::FORWARDING_TICKS};
use crate::{
    event::Role,
    image,
    limits::{
        DEFERRED_PROPOSALS_BYTES_MAX, LONG_WRITE_PAUSE_TICKS_MAX, PARALLEL_WRITE_WORK_MAX, SLOW_OPERATIONS_PER_MS,
        WRITE_WORK,
    },
    rare::{self, Rare},
    state_machine::command::{LargeTxn, LoggedCommand},
    types::{Index, Term},
};

#[derive(Clone, Default)]
pub(super) struct LongTurns {
    /// Each with the tick at which its client has given up.
    waiting: VecDeque<(Entry, u64)>,
    /// The long write that is in the log and not applied.
    turn: Option<Turn>,
    /// The tick at which the next turn may begin.
    pause_until: u64,
}

image!(LongTurns { waiting, turn, pause_until });

#[derive(Clone)]
struct Turn {
    index: Index,
    term: Term,
    /// The tick at which it was committed.
    committed_at: Option<u64>,
}

image!(Turn { index, term, committed_at });

impl Replica {
    /// Passes on what a peer forwards, except for entries that members cannot apply. These would halt every member for good.
    pub(super) fn pass_forwarded(&mut self, mut entries: Vec<Entry>) {
        entries.retain(|entry| self.entry_work(entry).is_some_and(|work| !self.waits_for_turn(entry, work)));
        self.consensus.propose(entries);
    }

    /// Passes on what this member proposes.
    pub(super) fn pass_own(&mut self, mut entries: Vec<Entry>) {
        if self.consensus.role() == Role::Leader {
            entries.retain(|entry| !self.waits_for_turn(entry, self.entry_work(entry).unwrap_or(0)));
        }
        self.consensus.propose(entries);
    }

    /// The work of an entry if it were applied now, or `None` if members cannot apply it.
    fn entry_work(&self, entry: &Entry) -> Option<usize> {
        match entry.entry_type {
            EntryType::EntryNormal => {}
            EntryType::EntryConfChange => return conf_change_entry::decode(&entry.data).ok().map(|_| 0),
            EntryType::EntryConfChangeV2 => return None,
        }
        let least_work = LargeTxn::of(&entry.data).map_or(0, |large| WRITE_WORK * large.operations);
        if least_work > PARALLEL_WRITE_WORK_MAX {
            return Some(least_work);
        }
        let command = LoggedCommand::decode(entry.data.clone()).ok()?.command.ok()?;
        Some(self.state_machine.work(&command, false))
    }

    /// Keeps the entry for its turn, if it needs one.
    fn waits_for_turn(&mut self, entry: &Entry, work: usize) -> bool {
        let limits = &self.config.limits;
        let has_led_long = self.consensus.role() == Role::Leader && self.ticks > self.leader_since + FORWARDING_TICKS;
        if work <= limits.parallel_write_work_max || !has_led_long {
            return false;
        }
        let waiting = &mut self.long_turns.waiting;
        let bytes: usize = waiting.iter().map(|(entry, _)| entry.data.len()).sum();
        if waiting.len() < limits.deferred_proposals_max && (bytes as u64) < DEFERRED_PROPOSALS_BYTES_MAX {
            waiting.push_back((entry.clone(), self.ticks + self.config.request_ticks()));
        } else {
            rare::reached(Rare::ProposalDropped);
        }
        true
    }

    pub(super) fn can_begin_long_turn(&self) -> bool {
        let LongTurns { waiting, turn, pause_until } = &self.long_turns;
        !waiting.is_empty() && turn.is_none() && self.ticks >= *pause_until && self.consensus.can_propose()
    }

    pub(super) fn begin_long_turn(&mut self) {
        while self.long_turns.waiting.pop_front_if(|(_, deadline)| *deadline <= self.ticks).is_some() {
            rare::reached(Rare::ProposalDropped);
        }
        if self.consensus.role() != Role::Leader {
            let waiting = std::mem::take(&mut self.long_turns).waiting;
            if !waiting.is_empty() {
                self.consensus.propose(waiting.into_iter().map(|(entry, _)| entry).collect());
            }
        } else if self.can_begin_long_turn() {
            let (entry, _) = self.long_turns.waiting.pop_front().expect("`can_begin_long_turn` found one");
            let slow_ms = LargeTxn::of(&entry.data).map_or(0, |large| large.operations / SLOW_OPERATIONS_PER_MS) as u64;
            let pause = (slow_ms / self.config.heartbeat_ms).min(LONG_WRITE_PAUSE_TICKS_MAX);
            self.long_turns.pause_until = self.ticks + pause;
            self.consensus.append_own(vec![entry]);
            let index = self.consensus.last_index();
            self.long_turns.turn = Some(Turn { index, term: self.consensus.term(), committed_at: None });
        }
    }

    /// To be called after entries were applied.
    pub(super) fn end_long_turn(&mut self) {
        // A later leader may have replaced the entry.
        self.long_turns.turn.take_if(|turn| turn.term != self.consensus.term());
        let Some(turn) = &mut self.long_turns.turn else { return };
        if self.consensus.committed() < turn.index {
            return;
        }
        let took = self.ticks - *turn.committed_at.get_or_insert(self.ticks);
        if self.state_machine.applied() >= turn.index {
            // The present tick has begun already, so it does not count.
            let pause = if took == 0 { 0 } else { (took + 1).min(LONG_WRITE_PAUSE_TICKS_MAX) };
            self.long_turns.pause_until = self.long_turns.pause_until.max(self.ticks + pause);
            self.long_turns.turn = None;
        }
    }
}
