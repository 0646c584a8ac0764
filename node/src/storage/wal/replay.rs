//! Turns the records of the log's segments back into a log. etcd's counterpart is `ReadAll` in
//! `server/storage/wal/wal.go`.
use bytes::Bytes;
use detcd_core::{
    consensus::Entry,
    format::wal::{Damage, HardState, Metadata, Reader, Record, WalSnapshot},
    limits::LOG_TAIL_BYTES,
    replica::{LogStart as Start, Recovered},
    types::{Index, Term},
};

/// Invariant: the entries are contiguous, and the first one follows `before`.
#[derive(Default)]
pub struct Replay {
    metadata: Option<Metadata>,
    hard_state: HardState,
    /// The position before the first entry. `None` until a record says where the entries begin.
    before: Option<LogStart>,
    entries: Vec<Entry>,
    /// Every snapshot record that counts.
    snapshots: Vec<WalSnapshot>,
    /// The last snapshot record, while no commit index has reached it.
    pending: Option<PendingRecord>,
    pub crc: u32,
    read_any: bool,
}

/// The index right before the first entry.
#[derive(Debug, Clone, Copy)]
struct LogStart {
    index: Index,
    /// Whether the index comes from the first entry, not from a snapshot record. Then a later entry may have a lower
    /// index: the first segment that is read may begin in the middle of a history which a later leader replaced from an
    /// earlier index on.
    is_inferred: bool,
}

/// A snapshot record that no commit index has reached yet. Both are written at once. If a crash has left only the
/// record, the log continues as if the record did not exist.
struct PendingRecord {
    record: WalSnapshot,
    /// The offset of the record in the last segment, and the checksum up to there.
    position: Option<(usize, u32)>,
    /// The log before the record, if that belongs to another history.
    replaced: Option<(Option<LogStart>, Vec<Entry>)>,
}

impl Replay {
    /// Reads a segment and returns the offset at which its records end. The last segment ends at a torn record, or at a
    /// snapshot record without its commit index.
    pub fn segment(&mut self, bytes: &Bytes, is_last: bool) -> Result<usize, Damage> {
        let mut reader = Reader::new(bytes, self.read_any.then_some(self.crc));
        self.read_any = true;
        loop {
            let (offset, crc) = (reader.offset(), reader.crc());
            match reader.read() {
                Ok(Some(record)) => {
                    let position = crc.filter(|_| is_last).map(|crc| (offset, crc));
                    self.record(record, position).map_err(|reason| Damage { offset, torn: false, reason })?;
                }
                Ok(None) => break,
                Err(damage) if damage.torn && is_last => break,
                Err(damage) => return Err(damage),
            }
        }
        self.crc = reader.crc().ok_or_else(|| Damage {
            offset: 0,
            torn: false,
            reason: "the segment does not begin with its checksum".into(),
        })?;
        let Some((end, crc)) = self.pending.as_ref().and_then(|pending| pending.position) else {
            return Ok(reader.offset());
        };
        self.crc = crc;
        Ok(end)
    }

    fn last(&self) -> Option<Index> {
        self.entries.last().map(|entry| Index(entry.index)).or(self.before.map(|before| before.index))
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
        // etcd leaves such a record in the log and ignores it.
        if self.pending.as_ref().is_some_and(|pending| entry.index <= pending.record.index.0) {
            self.drop_pending();
        }
        let is_uncommitted = entry.index > self.hard_state.commit.0;
        let goes_back = |before: LogStart| before.is_inferred && is_uncommitted && entry.index <= before.index.0;
        if self.before.is_none_or(goes_back) {
            self.before = Some(LogStart { index: Index(entry.index.saturating_sub(1)), is_inferred: true });
            self.entries.clear();
        }
        let before = self.before.expect("set above").index;
        let last = self.last().expect("set above");
        if entry.index <= before.0 || entry.index > last.0 + 1 {
            return Err(format!("entry {} follows entry {last}", entry.index));
        }
        // An entry replaces an earlier one of the same index, and all that follow that one.
        self.entries.truncate((entry.index - before.0) as usize - 1);
        self.entries.push(entry);
        Ok(())
    }

    fn snapshot_record(&mut self, record: WalSnapshot, position: Option<(usize, u32)>) {
        self.drop_pending();
        let known = self.before.and_then(|before| {
            let at = record.index.0.checked_sub(before.index.0 + 1)?;
            self.entries.get(at as usize).map(|entry| Term(entry.term))
        });
        // In the first segment, a snapshot record may have an index before the first entry.
        let of_before = self.last().is_none_or(|last| record.index < last) && known.is_none();
        let mut replaced = None;
        let start = LogStart { index: record.index, is_inferred: false };
        if record.index == Index(0) {
            self.before = Some(start);
        } else if known != Some(record.term) && !of_before {
            replaced = Some((self.before.replace(start), std::mem::take(&mut self.entries)));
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
            (self.before, self.entries) = replaced;
        }
    }

    /// The log after `start`, or without one, after the newest snapshot record that counts. `None` if there is no such
    /// record.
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
        let (index, term) = (start.index, start.term);
        let mut entries = std::mem::take(&mut self.entries);
        entries.retain(|entry| entry.index > index.0);
        detach(&mut entries);
        let first = entries.first().map_or(index.0 + 1, |entry| entry.index);
        if first != index.0 + 1 {
            return Err(format!("entries {} to {} are missing", index.0 + 1, first - 1));
        }
        let terms = std::iter::once(term.0.max(1)).chain(entries.iter().map(|entry| entry.term));
        if let Some((_, entry)) = terms.zip(&entries).find(|(before, entry)| entry.term < *before) {
            return Err(format!("entry {} has a lower term than the one before it", entry.index));
        }
        let recovered = Recovered { hard_state, before: (index, term), entries, ..Recovered::default() };
        let (commit, last) = (hard_state.commit, recovered.last());
        if commit > last {
            return Err(format!("entry {commit} was committed, but the log ends at {last}"));
        }
        Ok(Some((metadata, recovered, start)))
    }
}

/// Copies the entries that stay in memory. Otherwise they would keep the whole segments in memory.
fn detach(entries: &mut [Entry]) {
    let mut bytes = 0;
    for entry in entries.iter_mut().rev() {
        bytes += entry.data.len() as u64;
        if bytes > 2 * LOG_TAIL_BYTES {
            break;
        }
        entry.data = Bytes::copy_from_slice(&entry.data);
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::{
        format::wal::Writer,
        types::{ClusterId, MemberId},
    };

    use super::*;

    /// A log of entries 1 to 3, all committed, followed by what `more` writes.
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
        HardState { term: Term(2), vote: MemberId(0), commit: Index(commit) }
    }

    fn record(index: u64) -> WalSnapshot {
        WalSnapshot { index: Index(index), term: Term(2), conf_state: Some(Default::default()) }
    }

    /// The index after which the log begins, the indexes of its entries, and the offset at which its records end.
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
