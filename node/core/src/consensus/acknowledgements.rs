//! Keeps a follower from sending acknowledgements that would tell the leader nothing new.
//!
//! A leader announces each new commit index with an append that has no entries. If followers answered these appends,
//! the answers would make up a quarter of all messages for a single put.
//!
//! If the follower's earlier acknowledgement of the entries was lost, the leader repeats its append after the next
//! heartbeat. The repeated append does not advance the follower's commit index, so the follower answers it.
use raft::eraftpb::{Message, MessageType};

use super::Consensus;

impl Consensus {
    pub(super) fn step_append(&mut self, append: Message) {
        let has_entries = !append.entries.is_empty();
        let committed = self.committed();
        let queued = self.raft.msgs.len();
        let _ = self.raft.step(append); // An error means that raft-rs ignores the message.
        let [answer] = &self.raft.msgs[queued..] else { return };
        if answer.msg_type != MessageType::MsgAppendResponse || answer.reject {
            return;
        }
        let position = (answer.term, answer.index);
        let is_repeated = std::mem::replace(&mut self.acknowledged, position) == position;
        if is_repeated && !has_entries && self.committed() > committed {
            self.raft.msgs.pop();
        }
    }
}
