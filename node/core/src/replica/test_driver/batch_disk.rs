//! The disk for a core that runs without the rest of the node. It stores the log's batches in memory as they are, and
//! has no files.
//!
//! Batches become durable in order. Among the batches that are not durable yet, a crash keeps some prefix, plus some
//! entries of the batch that follows this prefix.
use std::collections::{BTreeMap, VecDeque};

use crate::{
    consensus::Entry,
    image,
    replica::{Input, Persist, Recovered, Snapshot},
    types::{Index, PersistId, Term},
};

#[derive(Clone, Default)]
pub struct BatchDisk {
    /// The durable state from which a member starts.
    pub durable: Recovered,
    /// The batches that are not durable yet. If a batch installs a snapshot, the snapshot is stored beside it.
    pending: VecDeque<(Persist, Option<Snapshot>)>,
    /// Snapshots from a leader that are neither installed nor dropped.
    pub received: BTreeMap<Index, Snapshot>,
}

image!(BatchDisk { durable, pending, received });

/// The part of the unsynced batches that survives a crash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Survivors {
    pub batches: u16,
    /// The number of entries that survive from the next batch, which follows the batches that survive completely.
    pub entries: u16,
}

impl BatchDisk {
    pub fn new(durable: Recovered) -> BatchDisk {
        BatchDisk { durable, ..BatchDisk::default() }
    }

    /// Stores a snapshot from a leader, unless one of the same index is there. Returns whether it was stored.
    pub fn receive(&mut self, snapshot: &Snapshot) -> bool {
        let index = snapshot.0.applied();
        !self.received.contains_key(&index) && self.received.insert(index, snapshot.clone()).is_none()
    }

    pub(super) fn begin(&mut self, batch: Persist) {
        let snapshot = batch.snapshot.as_ref().and_then(|record| self.received.remove(&record.index));
        assert_eq!(batch.snapshot.is_some(), snapshot.is_some(), "a batch installs a snapshot that was received");
        self.pending.push_back((batch, snapshot));
    }

    pub fn pending(&self) -> impl DoubleEndedIterator<Item = &Persist> {
        self.pending.iter().map(|(batch, _)| batch)
    }

    /// The ids of the pending batches that need an fsync. The member waits for these to become durable.
    pub fn awaited(&self) -> impl DoubleEndedIterator<Item = PersistId> {
        self.pending().filter(|batch| batch.sync).map(|batch| batch.id)
    }

    /// Makes the batch `last` and all earlier batches durable.
    pub fn complete(&mut self, last: PersistId) {
        while let Some((batch, snapshot)) = self.pending.pop_front_if(|(batch, _)| batch.id <= last) {
            if let Some(snapshot) = snapshot {
                let before = (snapshot.0.applied(), snapshot.0.applied_term());
                self.durable = Recovered { before, entries: Vec::new(), snapshot, ..self.durable };
            }
            self.append(batch.entries);
            self.durable.hard_state = batch.hard_state.unwrap_or(self.durable.hard_state);
        }
    }

    /// Ends one fsync that covers up to `count` awaited batches. Returns the input that reports it, if there was one.
    pub fn sync(&mut self, count: usize) -> Option<Input> {
        let last = self.awaited().take(count).last()?;
        self.complete(last);
        Some(Input::Persisted(last))
    }

    /// Lists the possible outcomes of a crash at this moment, ordered from the least surviving data to the most.
    pub fn outcomes(&self) -> Vec<Survivors> {
        let mut outcomes = Vec::new();
        for (batches, (batch, snapshot)) in (0..).zip(&self.pending) {
            // A batch with a snapshot cannot survive in part, because the snapshot's record counts only if the end of
            // the batch is on disk, too.
            let most = if snapshot.is_some() { 0 } else { batch.entries.len() as u16 };
            outcomes.extend((0..=most).map(|entries| Survivors { batches, entries }));
        }
        outcomes.push(Survivors { batches: self.pending.len() as u16, entries: 0 });
        outcomes
    }

    pub fn crash(&mut self, Survivors { batches, entries }: Survivors) {
        self.received.clear();
        if let Some(last) = batches.checked_sub(1) {
            self.complete(self.pending[usize::from(last)].0.id);
        }
        if let Some((mut torn, _)) = std::mem::take(&mut self.pending).pop_front() {
            torn.entries.truncate(entries.into());
            self.append(torn.entries);
        }
    }

    /// Stores the snapshot, if the commit index on the disk covers it. Returns whether it was stored. The last `kept`
    /// entries that the snapshot covers stay in the log.
    pub fn checkpoint(&mut self, snapshot: &Snapshot, kept: u64) -> bool {
        let (index, durable) = (snapshot.0.applied(), &mut self.durable);
        let is_possible =
            durable.snapshot.0.applied() < index && index <= durable.hard_state.commit.min(durable.last());
        if is_possible {
            let count = (index.0 - durable.before.0.0).saturating_sub(kept) as usize;
            if let Some(last) = durable.entries.drain(..count).next_back() {
                durable.before = (Index(last.index), Term(last.term));
            }
            durable.snapshot = snapshot.clone();
        }
        is_possible
    }

    /// The durable entry at this index.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.durable.entries.get(index.0.checked_sub(self.durable.before.0.0 + 1)? as usize)
    }

    fn append(&mut self, entries: Vec<Entry>) {
        // Entries that would leave a gap in the log are dropped, because no member could read its log past the gap.
        let Some(first) = entries.first().filter(|first| first.index <= self.durable.last().0 + 1) else { return };
        self.durable.entries.truncate((first.index - self.durable.before.0.0 - 1) as usize);
        self.durable.entries.extend(entries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::wal::HardState;

    #[test]
    fn a_crash_keeps_any_beginning_of_what_was_written() {
        let mut disk = BatchDisk::default();
        for (term, indexes) in [(1, 1..=2), (2, 2..=2)] {
            let entries = indexes.map(|index| Entry { index, term, ..Entry::default() }).collect();
            let hard_state = Some(HardState { term: Term(term), ..HardState::default() });
            disk.begin(Persist { id: PersistId(term), hard_state, entries, snapshot: None, sync: true });
        }
        let after = |survivors| {
            let mut disk = disk.clone();
            disk.crash(survivors);
            (disk.durable.hard_state.term.0, disk.durable.entries.iter().map(|entry| entry.term).collect())
        };
        let all: Vec<(u64, Vec<u64>)> = disk.outcomes().into_iter().map(after).collect();
        let expected = [(0, vec![]), (0, vec![1]), (0, vec![1, 1]), (1, vec![1, 1]), (1, vec![1, 2]), (2, vec![1, 2])];
        assert_eq!(all, expected);
    }
}
