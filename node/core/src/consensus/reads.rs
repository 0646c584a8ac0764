//! Linearizable reads with raft's ReadIndex. A leader never uses the same request context twice.
//!
//! A follower sends a context with its request, and the leader repeats the context in its heartbeats. When a quorum has
//! answered with this context, the leader is confirmed for this request and for all earlier ones.
//!
//! A context may arrive again after it was confirmed, in a duplicated message or because an etcd member retries with
//! the same context. raft-rs would treat it as a new request. Late answers to the first round of heartbeats would then
//! confirm reads that arrived in the meantime, although the leader may have been deposed (etcd issue 20418). So a
//! leader puts a sequence number before each context, and removes the number from the response.
//!
//! A follower's request includes the follower's term. The term proves what an answer to a heartbeat would prove: that
//! the follower had not voted in a later term when its reads arrived. So if this follower and the leader form a quorum,
//! the leader answers at once. etcd neither sets nor reads the field that holds the term.
use std::mem::take;

use bytes::Buf;
use raft::eraftpb::{self, MessageType};

use super::Consensus;
use crate::{
    event::Role,
    rare::{self, Rare},
};

const SEQUENCE_BYTES: usize = size_of::<u64>();

impl Consensus {
    /// Requests a read index for a linearizable read that begins now. The index is later returned in
    /// [`ReadyWork`](super::ReadyWork), together with `id`. Each call must use a new `id`. The request may get lost.
    pub fn read_index(&mut self, id: u64) {
        let context = id.to_be_bytes();
        let context = if self.role() == Role::Leader { self.add_sequence(&context) } else { context.to_vec() };
        let entries = vec![eraftpb::Entry { data: context.into(), ..Default::default() }].into();
        let request = eraftpb::Message { msg_type: MessageType::MsgReadIndex, entries, ..Default::default() };
        let _ = self.raft.step(request); // An error means that raft-rs ignores the request.
    }

    /// Handles a follower's request for a read index.
    pub(super) fn step_read_index(&mut self, message: eraftpb::Message) {
        if self.role() != Role::Leader {
            // Drop the request; its sender will retry. raft-rs would forward it in the sender's name, and the leader
            // would reject that.
        } else if self.committed_in_term() {
            self.confirm_leadership(message);
        } else if self.pending_read_index.len() < self.limits.pending_read_index_max {
            rare::reached(Rare::ReadIndexKept);
            self.pending_read_index.push(message);
        } else {
            rare::reached(Rare::ReadIndexDropped);
        }
    }

    /// Handles the requests that arrived before this leader's first commit.
    pub(super) fn step_pending_read_index(&mut self) {
        if self.role() != Role::Leader {
            self.pending_read_index.clear(); // Drop the requests; their senders will retry.
        } else if self.committed_in_term() {
            take(&mut self.pending_read_index).into_iter().for_each(|message| self.confirm_leadership(message));
        }
    }

    /// Answers a read index request at once if possible. Otherwise starts a round of heartbeats to confirm that this
    /// member is still the leader.
    fn confirm_leadership(&mut self, mut message: eraftpb::Message) {
        let context = &mut message.entries[0].data; // A valid request has exactly one entry.
        *context = self.add_sequence(context).into();
        let raft = &mut *self.raft;
        if message.log_term == raft.term && raft.prs().has_quorum(&[raft.id, message.from].into_iter().collect()) {
            raft.msgs.push(eraftpb::Message {
                msg_type: MessageType::MsgReadIndexResp,
                to: message.from,
                from: raft.id,
                term: raft.term,
                index: raft.raft_log.committed,
                entries: message.entries,
                ..eraftpb::Message::default()
            });
        } else {
            let _ = self.raft.step(message); // An error means that raft-rs ignores the request. The sender will retry.
        }
    }

    /// Puts this member's term into the `log_term` field of a read index request. The `term` field cannot be used,
    /// because an etcd member panics if it has to forward a request in which `term` is set.
    pub(super) fn name_term(&self, message: &mut eraftpb::Message) {
        if message.msg_type == MessageType::MsgReadIndex {
            message.log_term = self.raft.term;
        }
    }

    fn add_sequence(&mut self, context: &[u8]) -> Vec<u8> {
        self.read_index_seq += 1;
        [&self.read_index_seq.to_be_bytes(), context].concat()
    }
}

/// Extracts from a read index context the id that this member passed to [`Consensus::read_index`]. This works whether
/// the member made the request as leader or as follower.
pub(super) fn parse_id(context: &[u8]) -> Option<u64> {
    context.last_chunk().copied().map(u64::from_be_bytes)
}

/// Restores the follower's own context in the response to a read index request.
pub(super) fn remove_sequence(message: &mut eraftpb::Message) {
    if message.msg_type == MessageType::MsgReadIndexResp {
        message.entries[0].data.advance(SEQUENCE_BYTES);
    }
}
