//! Tells old answers to pre-votes from new ones.
//!
//! A member that is cut off asks for the same term again and again. raft-rs would count a grant from any of these rounds.
//! The member would then begin an election long after the voter has found a leader, and that leader would lose its role.
//! So the context of a pre-vote has the time of the question, and the answer repeats it. etcd does not repeat it, and its
//! answers always count.
//!
//! Time is counted in ticks. So an answer that waited while this process was paused still counts, and may cost one election.
use bytes::Bytes;
use raft::eraftpb::{Message, MessageType};

use super::Consensus;

impl Consensus {
    /// To be called for each message that is about to be sent.
    pub(super) fn date_pre_vote(&self, message: &mut Message) {
        if message.msg_type == MessageType::MsgRequestPreVote {
            message.context = Bytes::copy_from_slice(&self.ticks.to_be_bytes());
        }
    }

    pub(super) fn step_pre_vote(&mut self, question: Message) {
        let date = question.context.clone();
        let earlier = self.raft.msgs.len();
        let _ = self.raft.step(question); // an error means that raft-rs ignores the message
        for answer in &mut self.raft.msgs[earlier..] {
            if answer.msg_type == MessageType::MsgRequestPreVoteResponse {
                answer.context = date.clone();
            }
        }
    }

    /// Whether the question was asked more than the longest election timeout ago. A voter that is as slow as that could not
    /// answer the election itself in time.
    pub(super) fn is_late_answer(&self, answer: &Message) -> bool {
        let recent = self.ticks.saturating_sub(2 * self.timer.min_timeout() as u64)..=self.ticks;
        answer.context.first_chunk().is_some_and(|date| !recent.contains(&u64::from_be_bytes(*date)))
    }
}
