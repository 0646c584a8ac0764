//! Compaction, and the hash over the remaining history. The hash matches etcd's `server/storage/mvcc/hash.go`, and
//! compaction keeps the same versions as `compact` in `server/storage/mvcc/key_index.go`.
use std::{collections::BTreeSet, ops::Bound};

use super::{Position, Record, Store};
use crate::{error::RequestError, image, limits::WORK_BYTES, types::Revision};

/// The name of the bucket that holds the rows, which is hashed before them.
const HASHED_FIRST: &[u8] = b"key";

/// etcd's HashKV: the CRC-32C over the rows of the history. Two members with the same data have the same hash, provided
/// that their `compacted` and `revision` fields are equal too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryHash {
    pub hash: u32,
    /// A second hash that a member with the same data may report. It is set only if no key exists at `revision`. In
    /// that case the hash that etcd computes during a compaction at `revision` differs from the one that it computes on
    /// request.
    pub alternative: Option<u32>,
    /// The compacted revision. Up to it, only the rows that the compaction kept were hashed.
    pub compacted: Revision,
    /// The last revision that was hashed.
    pub revision: Revision,
}

/// A removal of obsolete records that is in progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cleaning {
    /// The compacted revision at the time when the removal began.
    to: Revision,
    next: Position,
}

image!(Cleaning { to, next });

impl Store {
    /// Makes all reads below `revision` fail from now on. [`Store::remove_obsolete`] frees the memory.
    pub fn compact(&mut self, revision: Revision) -> Result<(), RequestError> {
        if revision <= self.compacted {
            return Err(RequestError::Compacted);
        }
        if revision > self.revision {
            return Err(RequestError::FutureRevision);
        }
        self.compacted = revision;
        Ok(())
    }

    /// Whether there may be records that no read can see any more.
    pub fn has_obsolete(&self) -> bool {
        self.cleaned < self.compacted
    }

    /// Continues to remove the records that no read at the compacted revision or later can see. Among a key's versions
    /// up to the compacted revision, only the newest stays. If the newest is a tombstone from before the compacted
    /// revision, it is removed too. A tombstone at exactly the compacted revision stays, so that a watch that starts
    /// there sees the deletion.
    ///
    /// One call looks at up to `max` records, and `max` must be at least 1. A record with a long key counts as several.
    /// Reads give the same results no matter how far the removal has come.
    ///
    /// The cost of a compaction depends on the number of changes since the last one, not on the size of the store,
    /// because only these changes can make a record obsolete.
    pub fn remove_obsolete(&mut self, max: usize) {
        if !self.has_obsolete() {
            return;
        }
        // The last compaction may have kept tombstones at its own revision, so begin there.
        let begin = Cleaning { to: self.compacted, next: Position::start_of(self.cleaned) };
        let Cleaning { to, next } = self.cleaning.unwrap_or(begin);
        let mut work = 0;
        let mut records = Vec::new();
        for record in self.log.range(Bound::Included(next), up_to(to)) {
            records.push(record.clone());
            work += 1 + record.key().len() / WORK_BYTES;
            if work >= max {
                break;
            }
        }
        for record in &records {
            self.remove_record(record.previous());
            if record.is_tombstone() && record.modified() < to {
                self.remove_record(*record.position());
                if self.keys.get(record.key()).is_some_and(|newest| newest.position() == record.position()) {
                    self.keys.remove(record.key());
                }
            }
        }
        match records.last().filter(|_| work >= max) {
            Some(last) => {
                let Position { main, sub } = *last.position();
                self.cleaning = Some(Cleaning { to, next: Position { main, sub: sub + 1 } });
            }
            None => (self.cleaned, self.cleaning) = (to, None),
        }
    }

    fn remove_record(&mut self, position: Position) {
        if let Some(record) = self.log.remove(&position) {
            self.footprint -= record.footprint();
        }
    }

    /// Hashes the history up to `revision`, where 0 means the current revision. A record from the last compaction's
    /// revision or earlier is included only if it would survive a compaction at `revision`.
    pub fn hash(&self, revision: Revision) -> Result<HistoryHash, RequestError> {
        self.check_revision(revision)?;
        let revision = if revision.0 == 0 { self.revision } else { revision };
        if revision.0 < 0 {
            let hash = crc32c::crc32c(HASHED_FIRST);
            return Ok(HistoryHash { hash, alternative: None, compacted: self.compacted, revision });
        }
        Ok(self.hash_both_ways(self.compacted, revision, false))
    }

    /// Hashes the history that the last compaction covered. `previous` is the revision of the compaction before it.
    /// Must be called before [`Store::remove_obsolete`].
    ///
    /// etcd stores this hash too, so that members can compare their data even after they have removed it.
    pub fn hash_compaction(&self, previous: Revision) -> HistoryHash {
        self.hash_both_ways(previous, self.compacted, true)
    }

    fn hash_both_ways(&self, compacted: Revision, revision: Revision, keeps_tombstones: bool) -> HistoryHash {
        let hash = self.hash_rows(compacted, revision, keeps_tombstones);
        let alternative = (!self.any_live_at(revision)).then(|| self.hash_rows(compacted, revision, !keeps_tombstones));
        HistoryHash { hash, alternative, compacted, revision }
    }

    /// Hashes the rows up to revision `last`. Set `keeps_tombstones` for the hash of a compaction, which keeps the
    /// tombstones at its own revision.
    fn hash_rows(&self, compacted: Revision, last: Revision, keeps_tombstones: bool) -> u32 {
        let first = Position::start_of(Revision(compacted.0 + 1));
        // `replaced(from, to)` returns the positions of the versions that the records from `from` to `to` superseded.
        // It leaves out versions that are newer than `compacted`.
        let replaced = |from, to| -> BTreeSet<_> {
            let records = self.log.range(Bound::Included(from), to);
            records.map(|record| record.previous()).filter(|old| *old < first).collect()
        };
        let removed = replaced(Position::start_of(self.cleaned), Bound::Excluded(first));
        let obsolete = replaced(first, up_to(last));
        let keeps_one =
            || keeps_tombstones && self.history(last).next().is_some_and(|record| record.modified() == last);
        // As in etcd, obsolete records are hashed too if a compaction at `last` would leave no record at all.
        let include_all = obsolete.is_empty() || !(self.any_live_at(last) || keeps_one());
        let is_included = |record: &&Record| {
            let position = record.position();
            let is_removed = *position < first && (record.is_tombstone() || removed.contains(position));
            !is_removed && (include_all || !obsolete.contains(position))
        };
        let (rows, mut value) = (self.log.range(Bound::Unbounded, up_to(last)), Vec::new());
        rows.filter(is_included).fold(crc32c::crc32c(HASHED_FIRST), |crc, record| {
            value.clear();
            record.put_row_value(&mut value);
            crc32c::crc32c_append(crc32c::crc32c_append(crc, &record.row_key()), &value)
        })
    }

    /// Whether any key exists at `revision`. It searches the history backwards from there, for a put whose key was not
    /// deleted afterwards.
    ///
    /// As in etcd, a key does not count if the transaction at `revision` deleted it and created it again.
    fn any_live_at(&self, revision: Revision) -> bool {
        let last = self.history(revision).take_while(|record| record.modified() == revision);
        let mut deleted: BTreeSet<_> = last.filter(|record| record.is_tombstone()).map(Record::key).collect();
        let mut newest = self.log.range(Bound::Unbounded, up_to(revision)).rev();
        newest.any(|record| {
            if record.is_tombstone() {
                deleted.insert(record.key());
            }
            !deleted.contains(record.key())
        })
    }
}

/// An upper bound that includes all changes at `revision`.
fn up_to(revision: Revision) -> Bound<Position> {
    Bound::Excluded(Position::start_of(Revision(revision.0 + 1)))
}
