//! Checks elections, logs and commits.
use detcd_core::{
    event::Role,
    proto::raftpb,
    types::{Index, MemberId, Term},
};

use super::{Checkers, CommittedEntry, Property, Verdict};
use crate::disk::{Disk, Log, Stamp};

/// The size of a quorum: more than half of the voters.
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

impl Checkers {
    pub(super) fn role_changed(&mut self, member: MemberId, role: Role, term: Term, disk_at_rest: bool) -> Verdict {
        let run = self.run(member);
        run.log_is_at_rest = role == Role::PreCandidate && disk_at_rest;
        run.leading = (role == Role::Leader).then_some(term);
        if role != Role::Leader {
            return Ok(());
        }
        self.stats.leaders += 1;
        let leader = *self.leaders.entry(term).or_insert(member);
        self.require(Property::ElectionSafety, leader == member, || {
            format!("{leader} and {member} both lead in term {term}")
        })?;
        let run = &self.runs[&member];
        let voters = &run.configuration.voters;
        self.require(Property::LeaderIsVoter, voters.contains(&member) && !run.removed, || {
            format!("{member} leads in term {term} with the configuration {:?}", run.configuration)
        })?;
        let votes = |voter: &&MemberId| **voter == member || self.votes.get(&(**voter, term)) == Some(&member);
        let votes: Vec<_> = voters.iter().filter(votes).collect();
        self.require(Property::ElectedByQuorum, votes.len() >= quorum(voters.len()), || {
            format!("{member} leads in term {term} with the votes of {votes:?} out of {voters:?}")
        })?;
        let committed = Index(run.committed as u64);
        let stamp = self.committed_stamp(committed);
        self.require(
            Property::LeaderCompleteness,
            run.log.before() > committed || run.log.stamp(committed) == stamp.as_ref(),
            || format!("{member} leads in term {term} without the committed entry {committed}"),
        )
    }

    pub(super) fn appended(&mut self, member: MemberId, index: Index, term: Term, hash: u64) -> Verdict {
        let run = self.run(member);
        run.log_is_at_rest = false;
        let replaced = run.log.put(index, term, hash);
        let (stamp, leads) = (*run.log.stamp(index).expect("the entry was just added"), run.leading == Some(term));
        self.stats.entries_replaced += replaced;
        self.require(Property::LeaderAppendOnly, !leads || replaced == 0, || {
            format!("{member} replaces entry {index} while it leads")
        })?;
        let first = *self.stamps.entry((index, term)).or_insert(stamp);
        self.require(Property::LogMatching, first == stamp, || {
            format!("{member} has a different entry {index} of term {term}")
        })
    }

    /// A received snapshot replaces the member's log up to `index`.
    pub(super) fn log_restarted(&mut self, member: MemberId, index: Index, term: Term) -> Verdict {
        let committed = self.committed_stamp(index);
        self.require(Property::CommittedIsDurable, committed.is_some_and(|committed| committed.term == term), || {
            format!("{member} installs a snapshot of {index}/{term}, but the committed entry is {committed:?}")
        })?;
        let run = self.run(member);
        (run.log, run.log_is_at_rest) = (Log::after(index, committed.unwrap_or_default()), false);
        Ok(())
    }

    /// Checks that the entries on a disk equal those of the other members.
    pub fn logs_match(&self, member: MemberId, disk: &Disk) -> Verdict {
        disk.log().stamps().try_for_each(|(index, stamp)| {
            let first = self.stamps.get(&(index, stamp.term));
            self.require(Property::LogMatching, first == Some(stamp), || {
                format!("{member} has a different entry {index} of term {} on its disk", stamp.term)
            })
        })
    }

    pub fn committed_stamp(&self, index: Index) -> Option<Stamp> {
        Some(self.committed.get((index.0 as usize).checked_sub(1)?)?.stamp)
    }

    pub(super) fn committed(&mut self, member: MemberId, index: Index, disks: &[Disk]) -> Verdict {
        while (self.committed.len() as u64) < index.0 {
            let (run, next) = (&self.runs[&member], Index(self.committed.len() as u64 + 1));
            let Some(stamp) = run.log.stamp(next).copied() else { break };
            // The voters are those that the leader knows, because it is the first to commit an entry.
            let voters = run.configuration.voters.clone();
            self.committed.push(CommittedEntry { stamp, voters });
            self.stats.committed += 1;
            self.require_durable(Property::CommittedIsDurable, next, disks)?;
        }
        let (own, committed) = (self.runs[&member].log.stamp(index).copied(), self.committed_stamp(index));
        self.require(Property::CommittedIsDurable, own == committed && own.is_some(), || {
            format!("{member} commits a different entry {index} than other members")
        })
    }

    pub(super) fn require_durable(&self, property: Property, index: Index, disks: &[Disk]) -> Verdict {
        let Some(CommittedEntry { stamp, voters }) =
            (index.0 as usize).checked_sub(1).and_then(|at| self.committed.get(at))
        else {
            return self.require(property, false, || format!("no entry was committed at {index}"));
        };
        let holders = voters.iter().filter(|voter| disks[voter.0 as usize - 1].holds(index, stamp)).count();
        self.require(property, holders >= quorum(voters.len()), || {
            format!("entry {index} is durable on {holders} of {voters:?}")
        })
    }

    /// A message leaves `member`. `now` is the member's term.
    pub fn sent(&mut self, member: MemberId, message: &raftpb::Message, now: Term, disk: &Disk) -> Verdict {
        use raftpb::MessageType::*;
        let from = MemberId(message.from());
        self.require(Property::SenderIsCorrect, from == member, || {
            format!("{member} sends {:?} with the sender {from}", message.r#type())
        })?;
        let (kind, term, state) = (message.r#type(), Term(message.term()), disk.hard_state());
        let run = &self.runs[&member];
        if kind == MsgPreVote && run.log_is_at_rest {
            let (index, log_term) = (Index(message.index()), Term(message.log_term()));
            let last = run.log.last();
            let ends = (last, run.log.stamp(last).map(|stamp| stamp.term));
            self.require(Property::PreVoteMatchesLog, ends == (index, Some(log_term)), || {
                format!("{member} claims that its log ends at {index}/{log_term}, but it ends at {ends:?}")
            })?;
        }
        let voted_for = |candidate: MemberId| state.term > term || (state.term, state.vote) == (term, candidate);
        let promise_is_durable = match kind {
            // These messages promise no term: they have none, or one that the sender has not entered yet.
            MsgProp | MsgReadIndex | MsgPreVote | MsgPreVoteResp => true,
            MsgVote | MsgVoteResp if !message.reject() => {
                let candidate = if kind == MsgVote { member } else { MemberId(message.to()) };
                let first = *self.votes.entry((member, term)).or_insert(candidate);
                self.require(Property::OneVotePerTerm, first == candidate, || {
                    format!("{member} voted for {first} and for {candidate} in term {term}")
                })?;
                voted_for(candidate)
            }
            // With index 0 the message only informs an old leader of a newer term.
            MsgAppResp if !message.reject() && message.index() > 0 => {
                let index = Index(message.index());
                // In the term of the message the entry cannot change. In a later term it may be replaced.
                let stamp = match now == term {
                    true if index < run.log.before() => self.committed_stamp(index),
                    true => run.log.stamp(index).copied(),
                    false => disk.log().stamp(index).copied(),
                };
                let in_snapshot = index <= disk.snapshot().0.applied();
                let replaced = now > term && state.term > term;
                let is_durable = in_snapshot || replaced || stamp.is_some_and(|stamp| disk.holds(index, &stamp));
                state.term >= term && is_durable
            }
            _ => state.term >= term,
        };
        self.require(Property::DurableBeforeSend, promise_is_durable, || {
            let (index, last) = (message.index(), disk.log().last());
            format!("{member} sent {kind:?} of term {term}, index {index}; its disk has {state:?}, log to {last}")
        })
    }
}
