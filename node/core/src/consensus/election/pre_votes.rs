//! Recognises stale answers to pre-votes.
//!
//! A member that is cut off requests pre-votes for the same term again and again, and raft-rs would count a grant from
//! any of these rounds. With a delayed grant, the member would begin an election long after the voter has found a
//! leader, and would depose that leader. So a pre-vote request carries its time in its context, and the answer echoes
//! the time. An etcd member does not echo it, so its answers always count.
//!
//! Time is counted in ticks, which stop while the process is paused. So an answer that was delayed by such a pause
//! still counts, and may cause one needless election.
use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};

use crate::consensus::Consensus;

impl Consensus {
    /// Stamps a pre-vote request with the current tick. Call it for each message that is about to be sent.
    pub(in crate::consensus) fn date_pre_vote(&self, message: &mut Message) {
        if message.msg_type == MessageType::MsgRequestPreVote {
            message.context = Bytes::copy_from_slice(&self.ticks.to_be_bytes());
        }
    }

    pub(in crate::consensus) fn step_pre_vote(&mut self, question: Message) {
        let date = question.context.clone();
        let earlier = self.raft.msgs.len();
        let _ = self.raft.step(question); // An error means that raft-rs ignores the message.
        for answer in &mut self.raft.msgs[earlier..] {
            if answer.msg_type == MessageType::MsgRequestPreVoteResponse {
                answer.context = date.clone();
            }
        }
    }

    /// Whether `answer` responds to a pre-vote request that is older than the longest election timeout. A voter that is
    /// this slow could not answer in time in the real election either.
    pub(in crate::consensus) fn is_late_answer(&self, answer: &Message) -> bool {
        let recent = self.ticks.saturating_sub(2 * self.timer.min_timeout() as u64)..=self.ticks;
        answer.context.first_chunk().is_some_and(|date| !recent.contains(&u64::from_be_bytes(*date)))
    }
}
