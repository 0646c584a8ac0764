//! Reads ranges of keys at any revision that is not compacted.
use std::{cmp::Ordering, ops::Bound};

use bytes::Bytes;

use super::{Cursor, Position, Record, Store};
use crate::{error::RequestError, image, limits::WORK_BYTES, types::Revision};

/// The end of a range of keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RangeEnd {
    /// The range is a single key.
    Single,
    /// The range ends before this key. It is empty if this key is at or below the start.
    Before(Bytes),
    /// The range has no end.
    Unbounded,
}

image!(enum RangeEnd { 0 => Single, 1 => Before(end), 2 => Unbounded });

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    pub start: Bytes,
    pub end: RangeEnd,
}

image!(KeyRange { start, end });

impl KeyRange {
    pub fn single(key: Bytes) -> KeyRange {
        KeyRange { start: key, end: RangeEnd::Single }
    }

    /// Decodes etcd's encoding: an empty `range_end` means the single key, and one zero byte means all keys from `key`
    /// on.
    pub fn new(key: Bytes, range_end: Bytes) -> KeyRange {
        let end = match &range_end[..] {
            [] => RangeEnd::Single,
            [0] => RangeEnd::Unbounded,
            _ => RangeEnd::Before(range_end),
        };
        KeyRange { start: key, end }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key == self.start,
            RangeEnd::Before(end) => key >= &self.start[..] && key < &end[..],
            RangeEnd::Unbounded => key >= &self.start[..],
        }
    }

    /// The combined size of the range's start and end keys, in bytes.
    pub fn bytes(&self) -> usize {
        self.start.len() + if let RangeEnd::Before(end) = &self.end { end.len() } else { 0 }
    }

    /// Whether the range cannot contain any key.
    pub fn is_empty(&self) -> bool {
        matches!(&self.end, RangeEnd::Before(end) if *end <= self.start)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Order {
    #[default]
    Unspecified,
    Ascending,
    Descending,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    Created,
    Modified,
    Value,
}

/// Options of a range request. The default reads all keys at the current revision, in ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RangeOptions {
    /// The revision to read; 0 or below means the current one.
    pub revision: Revision,
    /// The largest number of records to return; 0 or below means no limit.
    pub limit: i64,
    pub order: Order,
    pub target: SortTarget,
    pub count_only: bool,
    /// Inclusive bounds on the revision of the last change; 0 means no bound.
    pub modified_min: i64,
    pub modified_max: i64,
    /// Inclusive bounds on the revision of creation; 0 means no bound.
    pub created_min: i64,
    pub created_max: i64,
}

impl RangeOptions {
    fn filters(&self) -> bool {
        [self.modified_min, self.modified_max, self.created_min, self.created_max].iter().any(|bound| *bound != 0)
    }

    fn admits(&self, record: &Record) -> bool {
        let within = |value: i64, min: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
        within(record.modified().0, self.modified_min, self.modified_max)
            && within(record.created().0, self.created_min, self.created_max)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RangeResult {
    pub records: Vec<Record>,
    /// The number of keys in the range at that revision, regardless of limit and filters.
    pub count: i64,
    /// Whether there are more records than the limit allows.
    pub more: bool,
}

impl Store {
    /// The newest records of the existing keys in `range`, in ascending order of keys.
    pub fn live<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Record> {
        let several = |end| self.keys.live_range(Bound::Included(&range.start[..]), end);
        records(range, || self.get(&range.start), several)
    }

    /// Returns a cursor over the existing keys. It yields the same records as [`Store::live`], and is meant for reading
    /// many ranges in ascending order.
    pub fn cursor(&self) -> Cursor<'_> {
        self.keys.cursor()
    }

    /// Returns a lookup function that works like [`Store::get`], but must be called with keys in ascending order. It is
    /// faster than `get` if there are many keys.
    pub fn get_ascending<'a>(&'a self) -> impl FnMut(&[u8]) -> Option<&'a Record> {
        let mut newest = self.keys.get_ascending();
        move |key| newest(key).filter(|record| !record.is_tombstone())
    }

    /// The records that existed in `range` at `revision`, in ascending order of keys. [`Store::check_revision`] must
    /// accept the revision.
    fn live_at<'a>(&'a self, range: &'a KeyRange, revision: Revision) -> impl Iterator<Item = &'a Record> {
        let versions = self.newest(range).filter_map(move |newest| self.version_at(newest, revision));
        versions.filter(|record| !record.is_tombstone())
    }

    /// The number of existing keys in `range`. This is fast, however many there are.
    pub fn count(&self, range: &KeyRange) -> usize {
        let from = |end| self.keys.count_live(Bound::Included(&range.start[..]), end);
        match &range.end {
            RangeEnd::Single => usize::from(self.get(&range.start).is_some()),
            RangeEnd::Before(_) if range.is_empty() => 0,
            RangeEnd::Before(end) => from(Bound::Excluded(&end[..])),
            RangeEnd::Unbounded => from(Bound::Unbounded),
        }
    }

    /// The newest record of every key in `range`, tombstones included, in ascending order of keys.
    fn newest<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Record> {
        let several = |end| self.keys.range(Bound::Included(&range.start[..]), end);
        records(range, || self.keys.get(&range.start), several)
    }

    /// The version of the key that was current at `revision`. There are two ways to find it. Following the `previous`
    /// links is slow if the key has changed often since then. Searching the log after `revision` for the key's next
    /// change is slow if the key changes rarely. The loop alternates between both and stops as soon as one succeeds.
    fn version_at<'a>(&'a self, newest: &'a Record, revision: Revision) -> Option<&'a Record> {
        if newest.modified() <= revision {
            return Some(newest);
        }
        let key = newest.key();
        let mut later = self.versions_after(Position { main: revision.0, sub: u32::MAX });
        let mut record = newest;
        while record.modified() > revision {
            if let Some(changed) = later.next().filter(|later| later.key() == key) {
                return self.log.get(&changed.previous());
            }
            record = self.log.get(&record.previous())?;
        }
        Some(record)
    }

    /// An upper bound for the work of [`Store::range`] with these arguments, in records read.
    pub fn range_cost(&self, range: &KeyRange, options: &RangeOptions) -> usize {
        let compares_values = options.target == SortTarget::Value && range.end != RangeEnd::Single;
        // In the worst case these values hold all of the store's bytes. Few clients sort by value, so a tighter bound
        // is not worth computing.
        let bytes = if compares_values { self.bytes() as usize } else { 0 };
        self.records_read(range, options) + bytes / WORK_BYTES
    }

    fn records_read(&self, range: &KeyRange, options: &RangeOptions) -> usize {
        let is_single = range.end == RangeEnd::Single;
        if !options.is_current() {
            let keys = self.keys_at_most(range);
            // `version_at` takes up to two steps for each version after the requested revision. `count_live` leaves out
            // tombstones, which may be about half of these versions, so multiply its count by 4.
            let later = Bound::Excluded(Position { main: options.revision.0, sub: u32::MAX });
            let cost = keys + 4 * self.log.count_live(later, Bound::Unbounded);
            // For a single key there is a second bound: `version_at` takes at most two steps for each version since the
            // key was created.
            let newest = self.get(&range.start).filter(|newest| is_single && newest.created() <= options.revision);
            return newest.map_or(cost, |newest| cost.min(2 * newest.version() as usize));
        }
        match options.kept() {
            _ if is_single => 1,
            Some(kept) => kept.min(self.count(range)),
            None => self.count(range),
        }
    }

    /// An upper bound for the number of keys in the range at any readable revision. It counts all deleted keys, even
    /// those outside the range.
    fn keys_at_most(&self, range: &KeyRange) -> usize {
        match range.end {
            RangeEnd::Single => 1,
            _ => self.count(range) + self.keys() - self.keys.count_live::<&[u8]>(Bound::Unbounded, Bound::Unbounded),
        }
    }

    /// The most records that [`Store::range`] returns for these arguments.
    pub fn range_len_max(&self, range: &KeyRange, options: &RangeOptions) -> usize {
        let keys = self.keys_at_most(range);
        match options.limit() {
            _ if options.count_only => 0,
            0 => keys,
            limit => keys.min(limit),
        }
    }

    pub fn range(&self, range: &KeyRange, options: &RangeOptions) -> Result<RangeResult, RequestError> {
        self.check_revision(options.revision)?;
        let is_current = options.is_current();
        Ok(match options.kept() {
            // The records beyond the limit need not be read, because the tree knows how many keys there are.
            Some(kept) if is_current => {
                let records = self.live(range).take(kept).cloned().collect();
                options.finish(RangeResult { records, count: self.count(range) as i64, more: false })
            }
            _ if is_current => options.collect(self.live(range)),
            _ => options.collect(self.live_at(range, options.revision)),
        })
    }

    /// Whether the store has the record at `position`.
    #[cfg(test)]
    pub fn holds(&self, position: Position) -> bool {
        self.log.get(&position).is_some()
    }
}

/// Returns the records in `range`. It calls `one` if the range is a single key, and otherwise calls `several` with the
/// range's end bound.
fn records<'a, I: Iterator<Item = &'a Record>>(
    range: &'a KeyRange,
    one: impl FnOnce() -> Option<&'a Record>,
    several: impl FnOnce(Bound<&'a [u8]>) -> I,
) -> impl Iterator<Item = &'a Record> {
    let (one, several) = match &range.end {
        RangeEnd::Single => (one(), None),
        RangeEnd::Before(_) if range.is_empty() => (None, None),
        RangeEnd::Before(end) => (None, Some(several(Bound::Excluded(&end[..])))),
        RangeEnd::Unbounded => (None, Some(several(Bound::Unbounded))),
    };
    one.into_iter().chain(several.into_iter().flatten())
}

impl RangeOptions {
    /// Whether the request reads the newest versions, because it names no revision. Naming the store's current revision
    /// is not the same: inside a transaction, such a read does not see the transaction's own writes.
    fn is_current(&self) -> bool {
        self.revision.0 <= 0
    }

    fn limit(&self) -> usize {
        usize::try_from(self.limit).unwrap_or(0)
    }

    /// Returns the number of records, counted from the start of the range, that are needed to build the result. This is
    /// the limit plus one, because the extra record shows whether there are more. `None` if all are needed, for example
    /// to sort or filter them.
    fn kept(&self) -> Option<usize> {
        if self.count_only {
            return Some(0);
        }
        let needs_all = self.limit() == 0 || self.filters() || self.order != Order::Unspecified;
        (!needs_all).then(|| self.limit() + 1)
    }

    /// Builds the result from the records in `live`. It reads all of them, even beyond the limit, in order to count
    /// them.
    fn collect<'a>(&self, live: impl Iterator<Item = &'a Record>) -> RangeResult {
        let (mut result, kept) = (RangeResult::default(), self.kept().unwrap_or(usize::MAX));
        for record in live {
            result.count += 1;
            if result.records.len() < kept && self.admits(record) {
                result.records.push(record.clone());
            }
        }
        self.finish(result)
    }

    /// Sorts the records and applies the limit.
    fn finish(&self, mut result: RangeResult) -> RangeResult {
        sort(&mut result.records, self);
        if self.limit() > 0 && result.records.len() > self.limit() {
            result.records.truncate(self.limit());
            if result.records.capacity() > 4 * self.limit() {
                result.records.shrink_to_fit();
            }
            result.more = true;
        }
        result
    }
}

/// Sorts records that are in ascending order of keys as `options` asks. If a request has a sort target but no sort
/// order, etcd sorts only the records that it has read, which without filters are the first `limit` + 1. Clients can
/// observe this, so detcd does the same. See `executeRange` in `server/etcdserver/txn/txn.go`.
fn sort(records: &mut [Record], options: &RangeOptions) {
    let compare = |a: &Record, b: &Record| -> Ordering {
        match options.target {
            SortTarget::Key => a.key().cmp(b.key()),
            SortTarget::Version => a.version().cmp(&b.version()),
            SortTarget::Created => a.created().cmp(&b.created()),
            SortTarget::Modified => a.modified().cmp(&b.modified()),
            SortTarget::Value => a.value().compare(b.value()),
        }
    };
    match (options.target, options.order) {
        (SortTarget::Key, Order::Unspecified | Order::Ascending) => {}
        (SortTarget::Key, Order::Descending) => records.reverse(),
        (_, Order::Unspecified | Order::Ascending) => records.sort_by(|a, b| compare(a, b)),
        (_, Order::Descending) => records.sort_by(|a, b| compare(b, a)),
    }
}
