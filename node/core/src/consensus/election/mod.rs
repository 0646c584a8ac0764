//! Replaces raft-rs's random election timeouts with timeouts derived from a seed, so that a run is reproducible.
//!
//! raft-rs draws a random timeout of its own whenever a member changes its role. This module replaces that timeout
//! before a tick can read it.
mod pre_votes;

use raft::{INVALID_ID, Raft, StateRole, eraftpb::Message};

use super::{Consensus, Timing, log::Log};
use crate::{image, types::MemberId};

#[derive(Clone)]
pub struct ElectionTimer {
    id: MemberId,
    seed: u64,
    /// The shortest election timeout, in ticks.
    min_timeout: usize,
    /// The number of election timeouts drawn so far: one for each observed change of role or term, and one for each
    /// election. The timeouts that raft-rs draws itself are not counted.
    draws: u64,
    last_term_and_role: (u64, StateRole),
    /// Whether this member was a candidate in the current term and has become a follower again. With an even number of
    /// voters, a split vote ends this way.
    has_lost: bool,
    /// Whether a member that lost an election keeps the timeout that it had as a candidate, which depends on its rank
    /// among the voters. False only when a flight recording from an earlier release is replayed.
    ranks_losers: bool,
}

image!(ElectionTimer { id, seed, min_timeout, draws, last_term_and_role } since 4 { has_lost: false, ranks_losers: false });

impl ElectionTimer {
    pub fn new(id: MemberId, timing: &Timing) -> ElectionTimer {
        let last_term_and_role = (0, StateRole::Follower);
        ElectionTimer {
            id,
            seed: timing.seed,
            min_timeout: timing.election,
            draws: 0,
            last_term_and_role,
            has_lost: false,
            ranks_losers: true,
        }
    }

    /// The shortest election timeout, in ticks.
    pub fn min_timeout(&self) -> usize {
        self.min_timeout
    }

    /// Draws a new timeout if this member started an election in the last tick. Call it after each tick. Without a new
    /// timeout, two members with equal timeouts would split the vote again and again.
    pub fn ticked(&mut self, raft: &Raft<Log>) {
        if raft.state != StateRole::Leader && raft.election_elapsed == 0 {
            self.draws += 1;
        }
    }

    /// Sets raft-rs's election timeout to a value between `min_timeout` and twice that. Call it after anything that may
    /// have changed this member's role.
    pub fn set_timeout(&mut self, raft: &mut Raft<Log>) {
        let role = (raft.term, raft.state);
        if role != self.last_term_and_role {
            self.has_lost =
                self.last_term_and_role == (raft.term, StateRole::Candidate) && raft.state == StateRole::Follower;
            self.last_term_and_role = role;
            self.draws += 1;
        }
        if raft.state == StateRole::Candidate || self.ranks_losers && self.has_lost && raft.leader_id == INVALID_ID {
            let rank = raft.prs().conf().voters().ids().iter().filter(|id| *id < self.id.0).count();
            return raft.set_randomized_election_timeout(candidate_timeout(self.min_timeout, raft.term, rank));
        }
        // Seed and id are hashed one after the other. With a plain XOR, two members whose seeds differ by the same bits
        // as their ids would always draw the same timeout.
        let random = mix(mix(self.seed ^ mix(self.id.0)) ^ mix(raft.term) ^ self.draws);
        raft.set_randomized_election_timeout(self.min_timeout + (random % self.min_timeout as u64) as usize);
    }
}

impl Consensus {
    /// Handles a vote request, and restarts the election timer only if the vote is granted, as the Raft paper says.
    /// raft-rs restarts it with each new term. Without pre-votes, a candidate whose log is too short would then keep
    /// restarting the timers of the members that can win.
    pub(super) fn step_vote(&mut self, request: Message) {
        let candidate = request.from;
        let waited = (self.raft.state != StateRole::Leader).then_some(self.raft.election_elapsed);
        self.raft.receive(request);
        if let Some(ticks) = waited.filter(|_| self.raft.vote != candidate) {
            self.raft.election_elapsed = ticks;
        }
    }
}

/// Picks a timeout that differs from those of the other candidates.
///
/// Candidates that split the vote started at the same time, and with equal timeouts they would split it again. Random
/// timeouts can collide, because there are only `min_timeout` different ones. So all members shuffle the possible
/// timeouts in the same way, and each member uses its rank among the voters as an index into the shuffled list.
fn candidate_timeout(min_timeout: usize, term: u64, rank: usize) -> usize {
    let mut timeouts: Vec<_> = (min_timeout..2 * min_timeout).collect();
    timeouts.sort_by_key(|timeout| mix(mix(term) ^ *timeout as u64));
    timeouts[rank % min_timeout]
}

/// SplitMix64's finaliser.
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn candidates_of_one_term_have_different_timeouts_and_none_is_always_first() {
        let all = BTreeSet::from_iter(5..10);
        for term in 1..100 {
            assert_eq!(BTreeSet::from_iter((0..5).map(|rank| candidate_timeout(5, term, rank))), all);
        }
        for rank in 0..7 {
            assert_eq!(BTreeSet::from_iter((1..100).map(|term| candidate_timeout(5, term, rank))), all);
        }
    }
}
