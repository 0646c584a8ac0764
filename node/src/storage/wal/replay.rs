//! Turns the records of the log's segments back into a log. etcd's counterpart is `ReadAll` in
//! `server/storage/wal/wal.go`.
//!
//! Only the end of a long log stays in memory. The entries before it are reduced to their *outline*: the first entry
//! of each term, and the entries that say who the members are.
use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use detcd_core::{
    consensus::Entry,
    format::wal::{Damage, HardState, Metadata, Reader, Record, WalSnapshot},
    replica::{LogStart as Start, Recovered},
    types::{Index, Term},
};

/// The bytes of memory that an entry takes in addition to its data: for the `Entry` itself, here and in the replica,
/// and for its WAL frames.
const ENTRY_BYTES: u64 = 256;

#[derive(Default)]
pub struct Replay {
    metadata: Option<Metadata>,
    hard_state: HardState,
    log: Log,
    /// The snapshot records that have taken effect, because a commit index has reached them.
    snapshots: Vec<WalSnapshot>,
    /// The last snapshot record, if no commit index has reached its index yet.
    pending: Option<PendingRecord>,
    pub crc: u32,
    read_any: bool,
}

/// The log as it has been replayed so far.
///
/// Invariants: `entries` are contiguous, and the first of them follows `before`. Once old entries have been released
/// from memory, it is the first entry of `outline` that follows `before`, and `entries` is never empty.
#[derive(Default)]
struct Log {
    /// The position before the first entry. `None` until a record says where the entries begin.
    before: Option<LogStart>,
    outline: Vec<Entry>,
    entries: VecDeque<Entry>,
}

/// A slice of a WAL segment. All offsets count from the start of the segment.
pub struct Part {
    pub bytes: Bytes,
    /// The offset at which `bytes` begin. It is always the start of a sector.
    pub offset: usize,
    /// The offset at which the next frame begins.
    pub next: usize,
    pub ends_file: bool,
}

pub enum Progress {
    /// More bytes are needed. The next part must cover this byte range of the segment, or reach the end of the file.
    /// The next frame begins at the start of the range.
    Needs(Range<usize>),
    /// The records of the segment end at this offset.
    EndsAt(usize),
}

/// The index right before the first entry.
#[derive(Debug, Clone, Copy)]
struct LogStart {
    index: Index,
    /// Whether the index was inferred from the first entry instead of read from a snapshot record. If so, a later entry
    /// may have a lower index. For example, the first segment may begin at entry 9, and a later leader may have
    /// overwritten the log from entry 8 on.
    is_inferred: bool,
}

/// A snapshot record that no commit index has reached yet. The record and its commit index are written together. If a
/// crash has left only the record, the log continues as if the record did not exist.
struct PendingRecord {
    record: WalSnapshot,
    /// The record's offset in the last segment, and the running CRC of the records before it. `None` if the record is
    /// in an earlier segment.
    position: Option<(usize, u32)>,
    /// The log as it was before this record. It is set if that log belongs to another history, so that the record
    /// invalidated it. The log is restored if the record is dropped.
    replaced: Option<Log>,
}

impl Replay {
    /// Reads a whole segment and returns the offset at which its records end.
    pub fn segment(&mut self, bytes: &Bytes, is_last: bool) -> Result<usize, Damage> {
        match self.part(&Part { bytes: bytes.clone(), offset: 0, next: 0, ends_file: true }, is_last)? {
            Progress::EndsAt(end) => Ok(end),
            Progress::Needs(_) => unreachable!("nothing follows the end of a file"),
        }
    }

    /// Replays the records in one part of a segment. In the last segment, a torn record counts as the end of the log,
    /// and so does a snapshot record whose commit index is missing.
    pub(super) fn part(&mut self, part: &Part, is_last: bool) -> Result<Progress, Damage> {
        let mut reader = Reader::at(&part.bytes, part.next - part.offset, self.read_any.then_some(self.crc));
        let mut is_cut = false;
        while !is_cut {
            let offset = part.offset + reader.offset();
            let position = reader.crc().filter(|_| is_last).map(|crc| (offset, crc));
            match reader.read() {
                Ok(Some(record)) => {
                    self.record(record, position).map_err(|reason| Damage { offset, torn: false, reason })?;
                }
                _ if !part.ends_file && reader.extent() > part.bytes.len() => is_cut = true,
                Ok(None) => break,
                Err(damage) if damage.torn && is_last => break,
                Err(damage) => return Err(Damage { offset, ..damage }),
            }
        }
        self.read_any = reader.crc().is_some();
        self.crc = reader.crc().unwrap_or_default();
        let next = part.offset + reader.offset();
        if is_cut {
            return Ok(Progress::Needs(next..part.offset + reader.extent()));
        }
        if !self.read_any {
            let reason = "the segment does not begin with its checksum".into();
            return Err(Damage { offset: 0, torn: false, reason });
        }
        let Some((end, crc)) = self.pending.as_ref().and_then(|pending| pending.position) else {
            return Ok(Progress::EndsAt(next));
        };
        self.crc = crc;
        Ok(Progress::EndsAt(end))
    }

    /// Removes and returns the oldest entries, so that the remaining entries use about `kept_bytes` of memory. Only
    /// entries before the commit index are released, because no later record can replace them.
    pub fn release(&mut self, kept_bytes: u64) -> Vec<Entry> {
        // Release nothing while a snapshot record is pending, because the log may still be reset to what it was before
        // that record.
        if self.pending.is_some() {
            return Vec::new();
        }
        let Log { outline, entries, .. } = &mut self.log;
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry.data.len() as u64 + ENTRY_BYTES;
            bytes <= kept_bytes
        };
        let kept = entries.iter().rev().take_while(fits).count().max(1);
        let committed = entries.partition_point(|entry| entry.index < self.hard_state.commit.0);
        let count = committed.min(entries.len().saturating_sub(kept));
        let released: Vec<_> = entries.drain(..count).collect();
        for entry in &released {
            // Copy the data, because a slice of it would keep the whole buffer that it was read into in memory.
            if Start::needs(entry) {
                outline.push(Entry { data: Bytes::copy_from_slice(&entry.data), ..entry.clone() });
            } else if outline.last().is_none_or(|last| last.term != entry.term) {
                outline.push(Entry { data: Bytes::new(), ..entry.clone() });
            }
        }
        released
    }

    /// Takes the remaining entries, after the last segment.
    pub fn release_all(&mut self) -> Vec<Entry> {
        self.drop_pending();
        std::mem::take(&mut self.log).entries.into()
    }

    fn record(&mut self, record: Record, position: Option<(usize, u32)>) -> Result<(), String> {
        match record {
            Record::Metadata(metadata) => match self.metadata {
                Some(known) if known != metadata => {
                    return Err(format!("the segment is of member {}, the log of {}", metadata.member, known.member));
                }
                _ => self.metadata = Some(metadata),
            },
            Record::Entry(entry) => self.entry(entry)?,
            Record::State(state) => {
                self.hard_state = state;
                let confirmed = self.pending.take_if(|pending| pending.record.index <= state.commit);
                self.snapshots.extend(confirmed.map(|pending| pending.record));
            }
            Record::Snapshot(record) => self.snapshot_record(record, position),
            Record::Crc(_) => {}
        }
        Ok(())
    }

    fn entry(&mut self, entry: Entry) -> Result<(), String> {
        // An entry at or below the index of a pending snapshot record shows that the record never took effect. etcd
        // leaves such a record in the log and ignores it.
        if self.pending.as_ref().is_some_and(|pending| entry.index <= pending.record.index.0) {
            self.drop_pending();
        }
        let is_uncommitted = entry.index > self.hard_state.commit.0;
        let goes_back = |before: LogStart| before.is_inferred && is_uncommitted && entry.index <= before.index.0;
        if self.log.before.is_none_or(goes_back) {
            let before = LogStart { index: Index(entry.index.saturating_sub(1)), is_inferred: true };
            self.log = Log { before: Some(before), ..Log::default() };
        }
        let floor = self.log.floor().expect("set above");
        let last = self.log.last().expect("set above");
        if entry.index <= floor.0 || entry.index > last.0 + 1 {
            return Err(format!("entry {} follows entry {last}", entry.index));
        }
        // An entry with an existing index replaces the old entry at that index, and discards all entries after it.
        self.log.entries.truncate((entry.index - floor.0) as usize - 1);
        self.log.entries.push_back(entry);
        Ok(())
    }

    fn snapshot_record(&mut self, record: WalSnapshot, position: Option<(usize, u32)>) {
        self.drop_pending();
        let known = self.log.term(record.index);
        // In the first segment, a snapshot record may have an index before the first entry.
        let of_before = self.log.last().is_none_or(|last| record.index < last) && known.is_none();
        let mut replaced = None;
        let before = Some(LogStart { index: record.index, is_inferred: false });
        if record.index == Index(0) {
            self.log.before = before;
        } else if known != Some(record.term) && !of_before {
            replaced = Some(std::mem::replace(&mut self.log, Log { before, ..Log::default() }));
        }
        if record.index <= self.hard_state.commit {
            self.snapshots.push(record);
        } else {
            self.pending = Some(PendingRecord { record, position, replaced });
        }
    }

    /// Ignores the pending record and restores the log before it.
    fn drop_pending(&mut self) {
        if let Some(replaced) = self.pending.take().and_then(|pending| pending.replaced) {
            self.log = replaced;
        }
    }

    /// Returns the log after `start`. If `start` is `None`, returns the log after the newest snapshot record that has
    /// taken effect. Returns `None` if the log has no such record. If entries after that snapshot were released from
    /// memory, the result begins after them.
    pub fn finish(&mut self, start: Option<Start>) -> Result<Option<(Metadata, Recovered, Start)>, String> {
        let metadata = self.metadata.ok_or("it has no record of the member's id")?;
        self.drop_pending();
        let hard_state = self.hard_state;
        let confirmed = self.snapshots.iter().filter(|record| record.index <= hard_state.commit);
        let found = match start {
            Some(start) => {
                let is_of_start = |record: &WalSnapshot| (record.index, record.term) == (start.index, start.term);
                confirmed.into_iter().any(is_of_start).then_some(start)
            }
            None => confirmed.filter_map(Start::of_record).max_by_key(|start| start.index),
        };
        let Some(start) = found else { return Ok(None) };
        let log = &mut self.log;
        let next = start.index.0 + 1;
        let first = log.outline.first().or(log.entries.front()).map_or(next, |entry| entry.index);
        if first > next {
            return Err(format!("entries {next} to {} are missing", first - 1));
        }
        let last_released = log.floor().and_then(|floor| Some((floor, log.term(floor)?)));
        let before = last_released.filter(|(index, _)| *index > start.index).unwrap_or((start.index, start.term));
        let mut entries = Vec::from(std::mem::take(&mut log.entries));
        entries.retain(|entry| entry.index >= next);
        log.outline.retain(|entry| entry.index >= next);
        let all = || log.outline.iter().chain(&entries);
        let terms = std::iter::once(start.term.0.max(1)).chain(all().map(|entry| entry.term));
        if let Some((_, entry)) = terms.zip(all()).find(|(before, entry)| entry.term < *before) {
            return Err(format!("entry {} has a lower term than the one before it", entry.index));
        }
        let recovered = Recovered { hard_state, before, entries, ..Recovered::default() };
        let (commit, last) = (hard_state.commit, recovered.last());
        if commit > last {
            return Err(format!("entry {commit} was committed, but the log ends at {last}"));
        }
        Ok(Some((metadata, recovered, start)))
    }

    /// Returns the outline of the entries between the snapshot and the result of [`Replay::finish`].
    pub fn into_outline(self) -> Vec<Entry> {
        self.log.outline
    }
}

impl Log {
    /// Returns the index right before the first entry that is in memory.
    fn floor(&self) -> Option<Index> {
        self.entries.front().map(|entry| Index(entry.index - 1)).or(self.before.map(|before| before.index))
    }

    fn last(&self) -> Option<Index> {
        self.entries.back().map(|entry| Index(entry.index)).or(self.before.map(|before| before.index))
    }

    /// Returns the term of an entry, even if the entry was released from memory.
    fn term(&self, index: Index) -> Option<Term> {
        let entry = match index.0.checked_sub(self.floor()?.0 + 1) {
            Some(at) => self.entries.get(at as usize),
            None => self.outline.iter().rfind(|entry| entry.index <= index.0),
        };
        entry.map(|entry| Term(entry.term))
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::{
        format::wal::Writer,
        types::{ClusterId, MemberId},
    };

    use super::*;

    /// Returns a log of entries 1 to 3, all committed, followed by what `more` writes.
    fn log(more: impl FnOnce(&mut Writer, &mut Vec<u8>)) -> Bytes {
        let (mut writer, mut bytes) = (Writer::new(0), Vec::new());
        writer.begin(&mut bytes, Metadata { member: MemberId(1), cluster: ClusterId(2) }, None);
        (1..=3).for_each(|index| writer.entry(&mut bytes, &entry(index)));
        writer.state(&mut bytes, state(3));
        more(&mut writer, &mut bytes);
        bytes.into()
    }

    fn entry(index: u64) -> Entry {
        let mut entry = Entry::default();
        (entry.index, entry.term) = (index, 2);
        entry
    }

    fn state(commit: u64) -> HardState {
        HardState { term: Term(2), vote: None, commit: Index(commit) }
    }

    fn record(index: u64) -> WalSnapshot {
        WalSnapshot { index: Index(index), term: Term(2), conf_state: Some(Default::default()) }
    }

    /// Returns the index after which the log begins, the indexes of its entries, and the offset at which its records
    /// end.
    fn read(bytes: &Bytes, start: u64) -> Option<(u64, Vec<u64>, usize)> {
        let mut replay = Replay::default();
        let end = replay.segment(bytes, true).unwrap();
        let start = Start::of_record(&WalSnapshot { term: Term(if start == 0 { 0 } else { 2 }), ..record(start) });
        let (_, recovered, _) = replay.finish(start).unwrap()?;
        let entries = recovered.entries.iter().map(|entry| entry.index).collect();
        Some((recovered.before.0.0, entries, end))
    }

    #[test]
    fn a_snapshot_record_counts_together_with_a_commit_index() {
        let before = log(|_, _| ());
        let with_record = log(|writer, bytes| writer.snapshot(bytes, &record(9)));
        assert_eq!(read(&with_record, 9), None);
        assert_eq!(read(&with_record, 0), Some((0, vec![1, 2, 3], before.len())), "cut at the snapshot record");
        let committed = log(|writer, bytes| {
            writer.snapshot(bytes, &record(9));
            writer.state(bytes, state(9));
            writer.entry(bytes, &entry(10));
        });
        assert_eq!(read(&committed, 9), Some((9, vec![10], committed.len())));
    }

    #[test]
    fn a_replaced_history_may_begin_before_the_first_segment() {
        // The first segment begins at entry 9. Another leader replaced entry 8, and a snapshot replaces all of them.
        let mut bytes = Vec::new();
        let mut writer = Writer::new(0);
        writer.begin(&mut bytes, Metadata { member: MemberId(1), cluster: ClusterId(2) }, Some(state(6)));
        [9, 10, 8, 9].map(entry).iter().for_each(|entry| writer.entry(&mut bytes, entry));
        let damaged = {
            let (mut writer, mut bytes) = (writer.clone(), bytes.clone());
            writer.entry(&mut bytes, &entry(6)); // Entry 6 is already committed, so replacing it is damage.
            Bytes::from(bytes)
        };
        writer.snapshot(&mut bytes, &record(20));
        // A snapshot record that a torn write left without its commit index changes nothing.
        let torn = {
            let (mut writer, mut bytes) = (writer.clone(), bytes.clone());
            [7, 8].map(entry).iter().for_each(|entry| writer.entry(&mut bytes, entry));
            Bytes::from(bytes)
        };
        writer.state(&mut bytes, state(20));
        let bytes = Bytes::from(bytes);
        assert_eq!(read(&bytes, 20), Some((20, vec![], bytes.len())));
        assert!(Replay::default().segment(&torn, true).is_ok());
        assert!(Replay::default().segment(&damaged, true).is_err());
    }

    #[test]
    fn a_segment_must_continue_the_checksum_and_the_member_of_the_one_before() {
        let follows = |wrong_bits: u32, member: u64| {
            let mut replay = Replay::default();
            replay.segment(&log(|_, _| ()), false).unwrap();
            let (metadata, mut next) = (Metadata { member: MemberId(member), cluster: ClusterId(2) }, Vec::new());
            Writer::new(replay.crc ^ wrong_bits).begin(&mut next, metadata, Some(state(3)));
            replay.segment(&next.into(), true).is_ok()
        };
        assert_eq!([follows(0, 1), follows(1, 1), follows(0, 5)], [true, false, false]);
    }

    #[test]
    fn only_committed_entries_are_released_and_their_terms_stay_known() {
        let of_term = |index, term| Entry { term, ..entry(index) };
        let bytes = log(|writer, bytes| {
            (4..=9).for_each(|index| writer.entry(bytes, &of_term(index, 3)));
            writer.state(bytes, state(7));
        });
        let mut replay = Replay::default();
        replay.segment(&bytes, false).unwrap();
        assert_eq!(replay.release(5 * ENTRY_BYTES).len(), 4);
        assert_eq!(replay.release(0), [5, 6].map(|index| of_term(index, 3)));
        // A checkpoint at an entry that was released from memory does not invalidate the log. An uncommitted entry can
        // still be replaced.
        let mut next = Vec::new();
        let mut writer = Writer::new(replay.crc);
        writer.begin(&mut next, Metadata { member: MemberId(1), cluster: ClusterId(2) }, Some(state(7)));
        writer.snapshot(&mut next, &record(2));
        writer.entry(&mut next, &of_term(8, 4));
        replay.segment(&next.into(), true).unwrap();
        let (_, recovered, start) = replay.finish(None).unwrap().unwrap();
        assert_eq!((start.index, recovered.before), (Index(2), (Index(6), Term(3))));
        assert_eq!(recovered.entries, [of_term(7, 3), of_term(8, 4)]);
        assert_eq!(replay.into_outline(), [of_term(4, 3)]);
    }

    #[test]
    fn terms_never_decrease() {
        let mut replay = Replay::default();
        replay.segment(&log(|writer, bytes| writer.entry(bytes, &Entry { term: 1, ..entry(4) })), true).unwrap();
        assert_eq!(replay.finish(None).unwrap_err(), "entry 4 has a lower term than the one before it");
    }

    #[test]
    fn the_checksum_excludes_a_record_that_is_cut_off() {
        let with_record = log(|writer, bytes| writer.snapshot(bytes, &record(9)));
        let mut replay = Replay::default();
        let end = replay.segment(&with_record, true).unwrap();
        let mut bytes = with_record[..end].to_vec();
        Writer::new(replay.crc).entry(&mut bytes, &entry(4));
        let bytes = Bytes::from(bytes);
        assert_eq!(read(&bytes, 0), Some((0, vec![1, 2, 3, 4], bytes.len())));
    }

    #[test]
    fn a_snapshot_record_without_commit_index_is_ignored_as_in_etcd() {
        let log = log(|writer, bytes| {
            writer.snapshot(bytes, &record(9));
            writer.state(bytes, state(3));
            (4..=9).for_each(|index| writer.entry(bytes, &entry(index)));
            writer.state(bytes, state(9));
        });
        assert_eq!(read(&log, 9), None, "the snapshot record does not count");
        assert_eq!(read(&log, 0), Some((0, (1..=9).collect(), log.len())));
    }
}
