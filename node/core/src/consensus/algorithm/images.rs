//! The [images](crate::image) of raft-rs's types.
use bytes::Bytes;
use protobuf::ProtobufEnum;
use raft::{
    Inflights, Progress, ProgressState, StateRole,
    eraftpb::{self, ConfState, Entry, EntryType, HardState, MessageType, Snapshot},
};

use crate::{
    consensus::Message,
    image,
    image::{Image, ImageError, Reader, Writer, image_by},
};

/// An upper bound for the number of appends in flight to one member. No setting allows more.
const IN_FLIGHT_MAX: usize = 1 << 16;

image!(enum StateRole { 0 => Follower, 1 => PreCandidate, 2 => Candidate, 3 => Leader });
image!(enum ProgressState { 0 => Probe, 1 => Replicate, 2 => Snapshot });
image!(Message(message));
image!(Progress {
    matched,
    next_idx,
    state,
    paused,
    pending_snapshot,
    pending_request_snapshot,
    recent_active,
    ins,
    commit_group_id,
    committed_index,
});

image_by!(for HardState, |state, out| save_protobuf(state, out), |bytes| load_protobuf(bytes));
image_by!(for ConfState, |state, out| save_protobuf(state, out), |bytes| load_protobuf(bytes));
// The snapshot's data is etcd's v2 store, which may contain values. It is left out because the core never reads it.
image_by!(for Snapshot, |snapshot, out| save_protobuf(&Snapshot { data: Bytes::new(), ..snapshot.clone() }, out), |bytes| {
    load_protobuf(bytes)
});

fn save_protobuf(message: &impl protobuf::Message, out: &mut Writer<'_>) {
    out.bytes(&message.write_to_bytes().expect("a Vec grows, and every field is set"));
}

fn load_protobuf<M: protobuf::Message>(bytes: &mut Reader<'_>) -> Result<M, ImageError> {
    M::parse_from_bytes(bytes.bytes()?).map_err(|_| ImageError("a message of raft is not valid"))
}

fn load_kind<K: ProtobufEnum>(bytes: &mut Reader<'_>) -> Result<K, ImageError> {
    K::from_i32(bytes.load()?).ok_or(ImageError("an unknown kind of message or entry"))
}

/// Saves an entry. `is_of_log` is true for a log entry, and false for an entry that only carries the context of a read
/// index request.
fn save_entry(entry: &Entry, is_of_log: bool, out: &mut Writer<'_>) {
    entry.entry_type.value().save(out);
    (entry.term, entry.index).save(out);
    match entry.entry_type {
        EntryType::EntryNormal if is_of_log => out.command(&entry.data),
        _ => out.bytes(&entry.data),
    }
    entry.context.save(out);
    entry.sync_log.save(out);
}

image_by!(for Entry, |entry, out| save_entry(entry, true, out), |bytes| {
    Ok(Entry {
        entry_type: load_kind(bytes)?,
        term: bytes.load()?,
        index: bytes.load()?,
        data: bytes.load()?,
        context: bytes.load()?,
        sync_log: bytes.load()?,
        ..Entry::default()
    })
});

impl Image for eraftpb::Message {
    fn save(&self, out: &mut Writer<'_>) {
        self.msg_type.value().save(out);
        let eraftpb::Message { to, from, term, log_term, index, commit, commit_term, reject_hint, .. } = *self;
        let rare = [self.request_snapshot, self.deprecated_priority, self.priority as u64];
        let numbers = [to, from, term, log_term, index, commit, commit_term, reject_hint].into_iter().chain(rare);
        numbers.for_each(|number| out.number(number));
        self.reject.save(out);
        self.context.save(out);
        out.list(self.snapshot.iter().count(), self.snapshot.iter());
        let is_of_log = !matches!(self.msg_type, MessageType::MsgReadIndex | MessageType::MsgReadIndexResp);
        self.entries.len().save(out);
        self.entries.iter().for_each(|entry| save_entry(entry, is_of_log, out));
    }

    fn load(bytes: &mut Reader<'_>) -> Result<eraftpb::Message, ImageError> {
        Ok(eraftpb::Message {
            msg_type: load_kind(bytes)?,
            to: bytes.load()?,
            from: bytes.load()?,
            term: bytes.load()?,
            log_term: bytes.load()?,
            index: bytes.load()?,
            commit: bytes.load()?,
            commit_term: bytes.load()?,
            reject_hint: bytes.load()?,
            request_snapshot: bytes.load()?,
            deprecated_priority: bytes.load()?,
            priority: bytes.load()?,
            reject: bytes.load()?,
            context: bytes.load()?,
            snapshot: bytes.load::<Option<Snapshot>>()?.into(),
            entries: bytes.load::<Vec<Entry>>()?.into(),
            ..eraftpb::Message::default()
        })
    }
}

/// raft-rs's `Inflights` has no getters for the indexes that it holds or for its capacity. `save` finds both by
/// emptying a clone and then filling it up.
impl Image for Inflights {
    fn save(&self, out: &mut Writer<'_>) {
        let mut copy = self.clone();
        let mut indexes = Vec::new();
        while copy.count() > 0 {
            indexes.push(first_index(&copy));
            copy.free_first_one();
            indexes.resize(self.count() - copy.count(), indexes[indexes.len() - 1]);
        }
        while !copy.full() {
            copy.add(0);
        }
        (copy.count(), indexes).save(out);
    }

    fn load(bytes: &mut Reader<'_>) -> Result<Inflights, ImageError> {
        let (count_max, indexes): (usize, Vec<u64>) = bytes.load()?;
        if !(indexes.len()..=IN_FLIGHT_MAX).contains(&count_max) {
            return Err(ImageError("too many appends are on their way"));
        }
        let mut inflights = Inflights::new(count_max);
        indexes.into_iter().for_each(|index| inflights.add(index));
        Ok(inflights)
    }
}

/// Returns the index of the oldest append in flight. A binary search finds it: it is the lowest index for which
/// `free_to` frees a slot.
fn first_index(inflights: &Inflights) -> u64 {
    let frees = |index| {
        let mut copy = inflights.clone();
        copy.free_to(index);
        copy.count() < inflights.count()
    };
    let mut high = 1;
    while !frees(high) {
        high = high.saturating_mul(2);
    }
    let mut low = 0;
    while low < high {
        let middle = low.midpoint(high);
        (low, high) = if frees(middle) { (low, middle) } else { (middle + 1, high) };
    }
    high
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_on_their_way_are_found_out() {
        let mut inflights = Inflights::new(4);
        [1, 2, 7].into_iter().for_each(|index| inflights.add(index));
        inflights.free_to(2);
        [7, 1_000, u64::MAX].into_iter().for_each(|index| inflights.add(index));
        let bytes = image::to_bytes(&inflights);
        assert_eq!(Reader::new(&bytes).load(), Ok((4usize, vec![7, 7, 1_000, u64::MAX])));
        assert_eq!(image::to_bytes(&Reader::new(&bytes).load::<Inflights>().unwrap()), bytes);
    }
}
