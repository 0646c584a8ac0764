//! The raft log in memory, from which raft-rs reads entries while they are being written to disk.
//!
//! The log holds recent entries only. Earlier entries are applied to the state machine and compacted. A follower that
//! needs a compacted entry gets a snapshot instead.
mod compaction;

use std::collections::VecDeque;

use bytes::Bytes;
use raft::{
    Error, GetEntriesContext, RaftState, Result, Storage, StorageError,
    eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot, SnapshotMetadata},
};

use crate::{image, image::image_by};

/// Invariants: entries are contiguous and the first one follows `before`. Terms never decrease. `bytes` is the size of
/// all entries that are held.
#[derive(Debug, Clone, Default)]
pub struct Log {
    /// Index and term of the entry right before the first one. (0, 0) if nothing was compacted.
    before: (u64, u64),
    entries: VecDeque<Slot>,
    bytes: u64,
    pub hard_state: HardState,
    pub conf_state: ConfState,
    /// Index and term of the last applied entry. A snapshot for a follower has this position.
    pub applied: (u64, u64),
}

image!(Log { before, entries, bytes, hard_state, conf_state, applied });

impl Log {
    /// An empty log whose first entry will follow this index and term.
    pub fn after(before: (u64, u64)) -> Log {
        Log { before, applied: before, ..Log::default() }
    }

    /// Bytes of all entries that are held.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The total data size of the entries `after + 1..=last`, in bytes. Compacted entries do not count.
    pub fn data_bytes(&self, after: u64, last: u64) -> u64 {
        self.between(after, last).map(|slot| slot.data.len() as u64).sum()
    }

    pub fn before(&self) -> (u64, u64) {
        self.before
    }

    pub fn last(&self) -> u64 {
        self.before.0 + self.entries.len() as u64
    }

    fn first(&self) -> u64 {
        self.before.0 + 1
    }

    /// Whether the log holds the entry at this index.
    pub fn has(&self, index: u64) -> bool {
        (self.first()..=self.last()).contains(&index)
    }

    /// The entry at this index, if it is held.
    pub fn entry(&self, index: u64) -> Option<Entry> {
        let at = index.checked_sub(self.first())?;
        self.entries.get(at as usize).map(|slot| slot.entry(index))
    }

    /// Appends entries. They replace all entries at or after the first new index.
    pub fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first().map(|entry| entry.index) else { return };
        assert!(
            first >= self.first() && first <= self.last() + 1,
            "entry {first} does not continue a log from {} to {}",
            self.first(),
            self.last()
        );
        let kept = (first - self.first()) as usize;
        self.bytes -= self.entries.iter().skip(kept).map(Slot::bytes).sum::<u64>();
        self.entries.truncate(kept);
        // Grow by a quarter instead of doubling, because the log can take much memory in a busy node.
        if self.entries.len() + entries.len() > self.entries.capacity() {
            self.entries.reserve_exact(entries.len() + self.entries.len() / 4);
        }
        for entry in entries {
            let slot = Slot::from(entry);
            self.bytes += slot.bytes();
            self.entries.push_back(slot);
        }
    }

    /// Whether there is a conf change among the entries after index `after` and up to `last`. Compacted entries do not
    /// count.
    pub fn has_conf_change(&self, after: u64, last: u64) -> bool {
        self.between(after, last).any(|slot| slot.kind == EntryType::EntryConfChange)
    }

    /// The data of the normal entries after index `after` and up to `last`. Compacted entries do not count.
    pub fn commands(&self, after: u64, last: u64) -> impl Iterator<Item = &[u8]> {
        self.between(after, last).filter(|slot| slot.kind == EntryType::EntryNormal).map(|slot| &slot.data[..])
    }

    fn between(&self, after: u64, last: u64) -> impl Iterator<Item = &Slot> {
        let [from, to] = [after, last].map(|index| index.clamp(self.before.0, self.last()) - self.before.0);
        self.entries.range(from as usize..to.max(from) as usize)
    }

    /// Drops all entries, so that the log continues right after the snapshot that `metadata` describes.
    pub fn restart_after(&mut self, metadata: &SnapshotMetadata) {
        (self.before, self.entries, self.bytes) = ((metadata.index, metadata.term), VecDeque::new(), 0);
        self.conf_state = metadata.get_conf_state().clone();
    }

    /// Returns the index up to which the log must be compacted so that at most `bytes_max` bytes remain. Entries after
    /// `last` and unapplied entries always remain. If there is nothing to compact, the result is lower than the index
    /// of the first entry.
    pub fn compactable_to(&self, bytes_max: u64, last: u64) -> u64 {
        let (mut bytes, mut index) = (self.bytes, self.before.0.min(self.applied.0));
        // This runs often, so the loop visits only the entries that are to be compacted. Many others may remain in the
        // log, because a follower needs them, or because they are not applied yet after a restart.
        let count = self.applied.0.min(last).saturating_sub(self.before.0) as usize;
        for slot in self.entries.iter().take(count) {
            if bytes <= bytes_max {
                break;
            }
            bytes -= slot.bytes();
            index += 1;
        }
        index
    }

    /// Drops the entries up to `index`, which must be applied. Returns false if they were compacted before.
    pub fn compact(&mut self, index: u64) -> bool {
        assert!(index <= self.applied.0, "entry {index} is not applied yet");
        if index <= self.before.0 {
            return false;
        }
        let count = (index - self.before.0) as usize;
        let term = self.entries[count - 1].term;
        self.bytes -= self.entries.drain(..count).map(|slot| slot.bytes()).sum::<u64>();
        self.before = (index, term);
        // Give memory back after a burst.
        if self.entries.capacity() > 4 * self.entries.len() + 1_024 {
            self.entries.shrink_to_fit();
        }
        true
    }
}

/// A log entry as it is stored. It omits the index, which follows from its position, and the fields that are never set,
/// so it takes half the memory of an `Entry`.
#[derive(Debug, Clone)]
struct Slot {
    term: u64,
    data: Bytes,
    kind: EntryType,
}

image_by!(for Slot, |slot, out| slot.entry(0).save(out), |bytes| {
    bytes.load().map(|Entry { term, data, entry_type, .. }| Slot { term, data, kind: entry_type })
});

impl From<Entry> for Slot {
    fn from(entry: Entry) -> Slot {
        debug_assert!(entry.context.is_empty() && !entry.sync_log, "etcd does not use these fields");
        Slot { term: entry.term, data: entry.data, kind: entry.entry_type }
    }
}

impl Slot {
    fn bytes(&self) -> u64 {
        bytes_of(&self.data)
    }

    fn entry(&self, index: u64) -> Entry {
        let mut entry = Entry::default();
        entry.set_entry_type(self.kind);
        (entry.index, entry.term, entry.data) = (index, self.term, self.data.clone());
        entry
    }
}

impl Storage for Log {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState { hard_state: self.hard_state.clone(), conf_state: self.conf_state.clone() })
    }

    fn entries(&self, low: u64, high: u64, max: impl Into<Option<u64>>, _: GetEntriesContext) -> Result<Vec<Entry>> {
        if low < self.first() {
            return Err(Error::Store(StorageError::Compacted));
        }
        assert!(high <= self.last() + 1, "raft asks for {high}, the log ends at {}", self.last());
        let max = max.into().unwrap_or(u64::MAX);
        let range = (low - self.first()) as usize..(high - self.first()) as usize;
        let mut size = 0;
        let slots = (low..).zip(self.entries.range(range)).take_while(|(index, slot)| {
            size += slot.bytes();
            *index == low || size <= max
        });
        Ok(slots.map(|(index, slot)| slot.entry(index)).collect())
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.before.0 {
            return Ok(self.before.1);
        }
        if index < self.before.0 {
            return Err(Error::Store(StorageError::Compacted));
        }
        let slot = self.entries.get((index - self.first()) as usize);
        slot.map(|slot| slot.term).ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    /// Returns a snapshot with metadata only, because the data of a snapshot does not pass through raft-rs.
    fn snapshot(&self, _: u64, _: u64) -> Result<Snapshot> {
        if self.applied.0 == 0 {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = self.applied;
        Ok(snapshot)
    }
}

/// The approximate size of an entry on the wire. Good enough for limits.
pub fn entry_bytes(entry: &Entry) -> u64 {
    bytes_of(&entry.data)
}

fn bytes_of(data: &Bytes) -> u64 {
    data.len() as u64 + 24
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(indexes: std::ops::RangeInclusive<u64>, term: u64, size: usize) -> Vec<Entry> {
        indexes.map(|index| Entry { index, term, data: vec![0; size].into(), ..Entry::default() }).collect()
    }

    fn log() -> Log {
        let mut log = Log::after((4, 2));
        log.append(entries(5..=8, 2, 76)); // These have 100 bytes each.
        log.append(entries(7..=10, 3, 176)); // These replace two, and have 200 bytes each.
        log.applied = (9, 3);
        log
    }

    #[test]
    fn size_follows_replaced_and_compacted_entries() {
        let mut log = log();
        assert_eq!((log.bytes, log.last(), log.first()), (1_000, 10, 5));
        assert_eq!([1_000, 999, 700, 1].map(|max| log.compactable_to(max, u64::MAX)), [4, 5, 7, 9]);
        assert_eq!([1_000, 999, 700, 1].map(|max| log.compactable_to(max, 6)), [4, 5, 6, 6]);
        assert!(log.compact(7));
        assert_eq!((log.bytes, log.before, log.last()), (600, (7, 3), 10));
        assert!(!log.compact(6));
        assert_eq!(log.term(7), Ok(3));
        assert_eq!(log.term(6), Err(Error::Store(StorageError::Compacted)));
        log.append(entries(8..=8, 4, 0));
        assert_eq!((log.bytes, log.last()), (24, 8));
    }

    #[test]
    fn conf_changes_are_found_among_the_entries_that_are_held() {
        let mut log = log();
        let mut change = Entry { index: 8, term: 3, ..Entry::default() };
        change.set_entry_type(EntryType::EntryConfChange);
        log.append(vec![change]);
        for (after, last, expected) in
            [(7, 8, true), (0, 8, true), (7, 99, true), (8, 99, false), (5, 7, false), (9, 3, false)]
        {
            assert_eq!(log.has_conf_change(after, last), expected, "{after} to {last}");
        }
        log.compact(8);
        assert!(!log.has_conf_change(0, 99));
    }

    #[test]
    #[should_panic(expected = "entry 10 is not applied yet")]
    fn an_entry_that_is_not_applied_is_never_compacted() {
        log().compact(10);
    }

    #[test]
    fn a_snapshot_replaces_all_entries() {
        let mut log = log();
        let mut metadata = SnapshotMetadata { index: 20, term: 5, ..Default::default() };
        metadata.mut_conf_state().voters = vec![1, 2];
        log.restart_after(&metadata);
        assert_eq!((log.bytes, log.first(), log.last(), log.term(20)), (0, 21, 20, Ok(5)));
        assert_eq!(log.conf_state.voters, [1, 2]);
    }
}
