//! Fuzzes the readers of two files that a member starts from: a WAL segment, and the `.snap` file that lists the
//! members as of the segment's beginning.
use std::sync::LazyLock;

use bytes::Bytes;
use detcd_core::{
    format::{
        snap,
        wal::{HardState, Metadata, WalSnapshot, Writer},
    },
    proto::{snappb, walpb},
    replica::LogStart,
    state_machine::{StateMachine, v2store},
    types::{ClusterId, Index, MemberId, Term},
};
use detcd_node::storage::Replay;
use detcd_world::{forged_log::frames, seed::Draw};
use prost::Message;

use super::{Reader, mutate, nested, requests};

pub static SEGMENT: Reader = Reader {
    name: "log",
    samples: LazyLock::new(|| [0, 3, 7, 14].map(segment).into()),
    damage: damage_segment,
    read: |input| start(input).is_some(),
    excesses: || vec![[&segment(0)[..16], &(1u64 << 40).to_le_bytes(), &[1; 4_096]].concat()],
};

pub static SNAP: Reader = Reader {
    name: "snap",
    samples: LazyLock::new(|| vec![snap_file(v2store::write(&members().membership, Some("3.6.0")))]),
    damage: damage_snap,
    read: |input| {
        LogStart::of_file(input).is_ok_and(|start| start.restore_members(&mut StateMachine::default(), &[]).is_ok())
    },
    excesses: || vec![snap_file(nested(r#"{"Root":"#, r#"{"Path":"/","Children":{"a":"#, "}}", "}"))],
};

fn members() -> StateMachine {
    requests::run(requests::new_log(), []).expect("a new member starts").state_machine().clone()
}

/// Returns a segment with `count` requests.
fn segment(count: usize) -> Vec<u8> {
    let (mut writer, mut bytes, new) = (Writer::new(0), Vec::new(), requests::new_log());
    writer.begin(&mut bytes, Metadata { member: MemberId(1), cluster: ClusterId(1) }, None);
    new.entries.iter().for_each(|entry| writer.entry(&mut bytes, entry));
    writer.state(&mut bytes, new.hard_state);
    let conf_state = Some(members().membership.conf_state());
    writer.snapshot(&mut bytes, &WalSnapshot { index: Index(2), term: Term(1), conf_state });
    requests::entries()[..count].iter().for_each(|entry| writer.entry(&mut bytes, entry));
    writer.state(&mut bytes, HardState { term: Term(2), vote: Some(MemberId(2)), commit: Index(2 + count as u64) });
    bytes
}

fn start(input: &[u8]) -> Option<()> {
    let mut replay = Replay::default();
    replay.segment(&Bytes::copy_from_slice(input), true).ok()?;
    let (_, mut recovered, start) = replay.finish(Some(LogStart::default())).ok()??;
    start.restore_members(&mut recovered.snapshot.0, &recovered.entries).ok()?;
    requests::run(recovered, []).map(drop)
}

fn damage_segment(sample: &[u8], draw: &mut Draw) -> Vec<u8> {
    if draw.chance(50) {
        return mutate::bytes(sample, draw);
    }
    let mut records = records(sample);
    for _ in 0..draw.between(1, 2) {
        let [at, other] = [(); 2].map(|()| draw.below(records.len() as u64) as usize);
        match draw.below(8) {
            0 => drop(records.remove(at)),
            1 => records.insert(other, records[at].clone()),
            _ => records[at].data = Some(mutate::message(records[at].data(), draw).into()),
        }
    }
    frames(records)
}

/// Returns the records of a valid segment.
fn records(mut segment: &[u8]) -> Vec<walpb::Record> {
    let mut records = Vec::new();
    while let Some((head, rest)) = segment.split_first_chunk() {
        let length = (u64::from_le_bytes(*head) & u64::from(u32::MAX)) as usize;
        records.push(walpb::Record::decode(&rest[..length]).expect("a valid record"));
        segment = &rest[length.next_multiple_of(8)..];
    }
    records
}

fn snap_file(v2_store: Vec<u8>) -> Vec<u8> {
    let conf_state = members().membership.conf_state();
    snap::Snapshot { index: Index(2), term: Term(1), conf_state, data: v2_store.into() }.encode()
}

fn damage_snap(sample: &[u8], draw: &mut Draw) -> Vec<u8> {
    if draw.chance(50) {
        return mutate::bytes(sample, draw);
    }
    let data = mutate::message(snappb::Snapshot::decode(sample).expect("a valid file").data(), draw);
    snappb::Snapshot { crc: Some(crc32c::crc32c(&data)), data: Some(data.into()) }.encode_to_vec()
}
