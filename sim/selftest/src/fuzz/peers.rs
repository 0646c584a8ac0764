//! Fuzzes Raft messages. A member handles each one, and applies the entries that it commits.
use std::sync::LazyLock;

use detcd_core::{
    consensus::Message,
    proto::raftpb::{self, MessageType},
    replica::{Input, Recovered},
};
use prost::Message as _;

use super::{DEPTH, Reader, mutate, requests};

pub static MESSAGE: Reader =
    Reader { name: "peer-message", samples: LazyLock::new(samples), damage: mutate::bytes_or_fields, read, excesses };

static NEW_LOG: LazyLock<Recovered> = LazyLock::new(requests::new_log);

fn message(kind: MessageType, entries: Vec<raftpb::Entry>) -> Vec<u8> {
    let (r#type, commit) = (Some(kind as i32), Some(2 + entries.len() as u64));
    let (to, from, term, log_term, index) = (Some(1), Some(2), Some(2), Some(1), Some(2));
    raftpb::Message { r#type, to, from, term, log_term, index, entries, commit, ..Default::default() }.encode_to_vec()
}

fn entry(index: u64, data: impl Into<bytes::Bytes>) -> raftpb::Entry {
    raftpb::Entry { r#type: Some(0), term: Some(2), index: Some(index), data: Some(data.into()) }
}

fn samples() -> Vec<Vec<u8>> {
    use MessageType::*;
    let entries: Vec<_> = requests::entries().into_iter().map(|sample| entry(sample.index, sample.data)).collect();
    let change = raftpb::Entry { r#type: Some(1), ..entry(3, NEW_LOG.entries[1].data.clone()) };
    let appends = [entries.clone(), entries[..5].to_vec(), entries[..7].to_vec(), vec![change]];
    let appends = appends.map(|entries| message(MsgApp, entries));
    let others = [MsgHeartbeat, MsgVote, MsgTimeoutNow].map(|kind| message(kind, Vec::new()));
    appends.into_iter().chain(others).chain([message(MsgProp, entries[4..5].to_vec())]).collect()
}

pub fn messages() -> Vec<Message> {
    MESSAGE.samples.iter().map(|sample| Message::decode(sample).expect("a sample is valid")).collect()
}

fn read(input: &[u8]) -> bool {
    let message = Message::decode(input).ok();
    message.and_then(|message| requests::run(NEW_LOG.clone(), [Input::Message(message)])).is_some()
}

fn excesses() -> Vec<Vec<u8>> {
    let empty_entries = mutate::field(7, &[]).repeat(8 << 20);
    let voters =
        [1, 2, 9].into_iter().fold(mutate::field(1, &vec![1; 16 << 20]), |inner, tag| mutate::field(tag, &inner));
    let groups = [vec![15 << 3 | 3; DEPTH], vec![15 << 3 | 4; DEPTH]].concat();
    // Build deeply nested transactions, in which each transaction's only operation is the next one.
    let txn = (0..DEPTH / 10).fold(Vec::new(), |inner, _| mutate::field(2, &mutate::field(4, &inner)));
    vec![empty_entries, voters, groups, message(MessageType::MsgApp, vec![entry(3, mutate::field(6, &txn))])]
}
