//! Raft messages between members, encoded as etcd's peers encode them.
use std::io;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{self, MessageType};

use super::conf_state;
use crate::{
    event::{MessageKind, NodeEvent},
    limits::SNAPSHOT_MESSAGE_BYTES_MAX,
    proto::{raftpb, wire},
    state_machine::membership::Configuration,
    types::{Index, MemberId, Term},
};

/// A raft message. Code outside of the core only carries its bytes.
#[derive(Debug, Clone, PartialEq)]
pub struct Message(pub(crate) eraftpb::Message);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a raft message: {0}")]
pub struct MessageError(String);

impl Message {
    pub fn to(&self) -> MemberId {
        MemberId(self.0.to)
    }

    pub fn from(&self) -> MemberId {
        MemberId(self.0.from)
    }

    pub fn term(&self) -> Term {
        Term(self.0.term)
    }

    pub fn index(&self) -> Index {
        Index(self.0.index)
    }

    /// The sender's commit index, if this kind of message carries one.
    pub fn commit(&self) -> Index {
        Index(self.0.commit)
    }

    /// Whether this response is a rejection, for example of an append or a vote request.
    pub fn rejects(&self) -> bool {
        self.0.reject
    }

    /// Index and term of the last entry that the snapshot covers. `None` if this is not a snapshot message.
    pub fn snapshot_position(&self) -> Option<(Index, Term)> {
        let metadata = self.0.get_snapshot().get_metadata();
        let is_snapshot = self.0.msg_type == MessageType::MsgSnapshot && metadata.index > 0;
        is_snapshot.then_some((Index(metadata.index), Term(metadata.term)))
    }

    /// Sets the data field of a snapshot message. etcd expects its v2 store there. The snapshot itself is sent after
    /// the message.
    pub fn set_snapshot_data(&mut self, data: Vec<u8>) {
        self.0.mut_snapshot().data = data.into();
    }

    /// Whether this message announces a snapshot of exactly this position and configuration.
    pub fn is_snapshot_of(&self, index: Index, term: Term, configuration: &Configuration) -> bool {
        let state = self.0.get_snapshot().get_metadata().get_conf_state();
        let is_joint = !state.voters_outgoing.is_empty() || !state.learners_next.is_empty() || state.auto_leave;
        self.snapshot_position() == Some((index, term))
            && !is_joint
            && conf_state::configuration(state) == *configuration
    }

    pub fn kind(&self) -> MessageKind {
        match self.0.msg_type {
            MessageType::MsgPropose => MessageKind::Propose,
            MessageType::MsgAppend => MessageKind::Append,
            MessageType::MsgAppendResponse => MessageKind::AppendResponse,
            MessageType::MsgRequestPreVote => MessageKind::PreVote,
            MessageType::MsgRequestPreVoteResponse => MessageKind::PreVoteResponse,
            MessageType::MsgRequestVote => MessageKind::Vote,
            MessageType::MsgRequestVoteResponse => MessageKind::VoteResponse,
            MessageType::MsgSnapshot => MessageKind::Snapshot,
            MessageType::MsgHeartbeat => MessageKind::Heartbeat,
            MessageType::MsgHeartbeatResponse => MessageKind::HeartbeatResponse,
            MessageType::MsgTimeoutNow => MessageKind::TimeoutNow,
            MessageType::MsgReadIndex => MessageKind::ReadIndex,
            MessageType::MsgReadIndexResp => MessageKind::ReadIndexResponse,
            MessageType::MsgTransferLeader => MessageKind::TransferLeader,
            MessageType::MsgHup => MessageKind::Hup,
            MessageType::MsgBeat => MessageKind::Beat,
            MessageType::MsgUnreachable => MessageKind::Unreachable,
            MessageType::MsgSnapStatus => MessageKind::SnapshotStatus,
            MessageType::MsgCheckQuorum => MessageKind::CheckQuorum,
        }
    }

    /// The event that the sender reports for this message.
    pub fn sent(&self) -> NodeEvent {
        let (term, index, commit) = (self.term(), self.index(), self.commit());
        let entries = self.0.entries.len() as u32;
        NodeEvent::Sent { to: self.to(), kind: self.kind(), term, index, commit, entries, rejects: self.rejects() }
    }

    /// The event that the receiver reports for this message.
    pub fn received(&self) -> NodeEvent {
        let (term, index) = (self.term(), self.index());
        NodeEvent::Received { from: self.from(), kind: self.kind(), term, index, rejects: self.rejects() }
    }

    /// Appends the message's bytes to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.0.write_to_vec(out).expect("a Vec grows, and every field is set");
    }

    pub fn encoded_len(&self) -> usize {
        self.0.compute_size() as usize
    }

    /// Encodes the message as a sequence of parts, so that the data of large entries is not copied.
    pub fn encode_in_parts(&self) -> Vec<Bytes> {
        let mut parts = Parts { entries: self.0.get_entries(), parts: Vec::new() };
        self.0.write_to_writer(&mut parts).expect("a Vec grows, and every field is set");
        parts.parts
    }

    /// Bytes of data in the message's entries.
    pub fn data_bytes(&self) -> usize {
        self.0.get_entries().iter().map(|entry| entry.data.len()).sum()
    }

    /// Decodes a message. All data is copied out of `bytes`, so that the message does not keep that buffer alive.
    pub fn decode(bytes: &[u8]) -> Result<Message, MessageError> {
        if bytes.len() > STRUCTURE_BYTES_MAX && !has_little_structure(bytes) {
            return Err(MessageError(format!(
                "it has more than {STRUCTURE_BYTES_MAX} bytes beside the data of its entries"
            )));
        }
        let mut message = eraftpb::Message::default();
        message.merge_from_bytes(bytes).map_err(|error| MessageError(error.to_string()))?;
        Ok(Message(message))
    }

    /// A heartbeat without sender and receiver. A peer stream sends it when it is idle, and the receiver ignores it.
    pub fn keep_alive() -> Message {
        let mut message = eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgHeartbeat);
        Message(message)
    }

    pub fn is_keep_alive(&self) -> bool {
        self.0.from == 0 && self.0.to == 0 && self.0.msg_type == MessageType::MsgHeartbeat
    }
}

/// The size limit for an encoded message, in bytes, not counting the data of its entries. The limit is needed because
/// decoding can turn each of these bytes into 50 bytes of memory.
const STRUCTURE_BYTES_MAX: usize = SNAPSHOT_MESSAGE_BYTES_MAX;

/// Whether an encoded message stays within [`STRUCTURE_BYTES_MAX`]. The check allocates nothing.
fn has_little_structure(message: &[u8]) -> bool {
    let entries = wire::repeated(message, raftpb::Message::ENTRIES);
    let data_bytes =
        entries.flat_map(|entry| wire::repeated(entry, raftpb::Entry::DATA)).map(<[u8]>::len).sum::<usize>();
    message.len() - data_bytes <= STRUCTURE_BYTES_MAX
}

/// Collects an encoded message as a list of parts. The protobuf library passes a large field to its output without
/// copying it, so the part for such a field can share the entry's bytes.
struct Parts<'a> {
    entries: &'a [eraftpb::Entry],
    parts: Vec<Bytes>,
}

impl io::Write for Parts<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let entry = self.entries.iter().find(|entry| entry.data.as_ptr_range().contains(&bytes.as_ptr()));
        self.parts.push(entry.map_or_else(|| Bytes::copy_from_slice(bytes), |entry| entry.data.slice_ref(bytes)));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::proto::raftpb;

    #[test]
    fn etcd_can_decode_an_encoded_message() {
        let mut message = eraftpb::Message::default();
        message.set_msg_type(MessageType::MsgReadIndex);
        (message.to, message.from, message.term, message.commit) = (1, 2, 3, 4);
        let entry = eraftpb::Entry { data: Bytes::from_static(b"context"), ..Default::default() };
        message.mut_entries().push(entry);
        let (message, mut bytes) = (Message(message), Vec::new());
        message.encode(&mut bytes);
        let decoded = raftpb::Message::decode(&bytes[..]).unwrap();
        assert_eq!(decoded.r#type(), raftpb::MessageType::MsgReadIndex);
        assert_eq!((decoded.to(), decoded.from(), decoded.term(), decoded.commit()), (1, 2, 3, 4));
        assert_eq!(decoded.entries[0].data(), b"context");
        assert_eq!(Message::decode(&bytes), Ok(message));
        assert!(Message::decode(b"\xff\xff").is_err());
    }

    #[test]
    fn the_data_of_a_large_entry_is_not_copied() {
        let data = [100_000, 10, 0, 9_000].map(|size| Bytes::from(vec![b'd'; size]));
        let entry = |data: &Bytes| eraftpb::Entry { data: data.clone(), ..Default::default() };
        let entries: Vec<_> = data.iter().map(entry).collect();
        let message = Message(eraftpb::Message { entries: entries.into(), ..Default::default() });
        let (parts, mut bytes) = (message.encode_in_parts(), Vec::new());
        message.encode(&mut bytes);
        assert_eq!(parts.concat(), bytes);
        let shared =
            |data: &&Bytes| parts.iter().any(|part| part.as_ptr() == data.as_ptr() && part.len() == data.len());
        assert_eq!(data.iter().filter(shared).count(), 2);
        assert_eq!(message.data_bytes(), 109_010);
    }

    #[test]
    fn a_large_message_is_read_only_if_it_is_mostly_data() {
        let is_read = |count, size| {
            let entry = eraftpb::Entry { data: vec![b'd'; size].into(), index: 1, ..Default::default() };
            let mut bytes = Vec::new();
            Message(eraftpb::Message { entries: vec![entry].into(), ..Default::default() }).encode(&mut bytes);
            Message::decode(&bytes.repeat(count)).is_ok()
        };
        assert!(is_read(1, 2 * STRUCTURE_BYTES_MAX) && is_read(10_000, 1_000));
        assert!(!is_read(STRUCTURE_BYTES_MAX / 4, 1));
    }

    #[test]
    fn a_keep_alive_from_etcd_is_recognized() {
        // etcd 3.6 encodes every field, even if its value is zero.
        let bytes = [8, 8, 0x10, 0, 0x18, 0, 0x20, 0, 0x28, 0, 0x30, 0, 0x40, 0, 0x50, 0, 0x58, 0, 0x68, 0];
        assert!(Message::decode(&bytes).unwrap().is_keep_alive());
    }
}
