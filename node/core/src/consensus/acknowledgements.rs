//! Leaves out acknowledgements that tell a leader nothing.
//!
//! A leader announces each new commit index by an append without entries. The answers would be a quarter of the
//! messages of a single put.
//!
//! If the earlier acknowledgement was lost, the leader repeats its append after the next heartbeat. The repeated append
//! commits nothing, so it is answered.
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
