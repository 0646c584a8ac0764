//! The footprint of a set of writes: the keys that they may change. Finding it takes a fraction of the time that the
//! writes take.
use std::collections::BTreeSet;

use imbl::OrdSet;

use crate::mvcc::{Key, KeyList, KeyRange, RangeEnd, SortedKeys, Store};

/// A set of keys. Each part is stored in the form that is fastest to build.
#[derive(Debug, Default)]
pub struct Footprint {
    put: SortedKeys,
    /// The keys of puts with `ignore_value` or `ignore_lease`, which keep the key's old value or lease.
    kept: SortedKeys,
    deleted: Ranges,
    revoked: OrdSet<Key>,
}

impl Footprint {
    pub fn of_revocation(keys: OrdSet<Key>) -> Footprint {
        Footprint { revoked: keys, ..Footprint::default() }
    }

    fn of(written: &WrittenKeys) -> Footprint {
        Footprint {
            put: written.put.sorted(),
            kept: written.kept.sorted(),
            deleted: Ranges::joined(&written.starts, &written.ends),
            revoked: OrdSet::new(),
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.first_from(key) == Some(key)
    }

    pub fn overlaps(&self, range: &KeyRange) -> bool {
        self.first_from(&range.start).is_some_and(|first| range.contains(first))
    }

    /// The smallest key in the footprint that is at or above `key`.
    fn first_from<'a>(&'a self, key: &'a [u8]) -> Option<&'a [u8]> {
        let revoked = self.revoked.get_next(key).map(|key| &**key);
        let firsts = [self.put.first_from(key), self.kept.first_from(key), self.deleted.first_from(key), revoked];
        firsts.into_iter().flatten().min()
    }
}

/// The keys and ranges that a set of writes refers to, unsorted.
#[derive(Default)]
pub struct WrittenKeys {
    put: KeyList,
    kept: KeyList,
    /// The start keys of the deletions. `ends` has their end keys, with an empty key for an unbounded range.
    starts: KeyList,
    ends: KeyList,
    /// Two counts for each key in `put`. The first is the number of deletions that precede the put in the transaction.
    /// The second is the number of preceding puts with `ignore_value` or `ignore_lease` (see `kept`).
    before_put: Vec<(u32, u32)>,
    /// For each key in `kept`, how many deletions came before it.
    before_kept: Vec<u32>,
}

impl WrittenKeys {
    pub fn put(&mut self, key: &[u8], keeps_something: bool) {
        if keeps_something {
            self.kept.push(key);
            self.before_kept.push(self.starts.count());
        } else {
            self.put.push(key);
            self.before_put.push((self.starts.count(), self.kept.count()));
        }
    }

    pub fn delete(&mut self, range: &KeyRange) {
        if range.is_empty() {
            return;
        }
        self.starts.push(&range.start);
        match &range.end {
            RangeEnd::Single => self.ends.push_next_after(&range.start),
            RangeEnd::Before(end) => self.ends.push(end),
            RangeEnd::Unbounded => self.ends.push(&[]),
        };
    }

    /// Whether a put with `ignore_value` or `ignore_lease` refers to a key that an earlier write has deleted, and that
    /// no write in between has created again. `footprint` must be the footprint of these writes.
    fn keeps_deleted(&self, footprint: &Footprint) -> bool {
        if self.before_kept.last().is_none_or(|deletions| *deletions == 0) {
            return false;
        }
        let borders = [&self.starts, &self.ends].map(KeyList::sorted);
        let mut starts = borders[0].iter().peekable();
        let mut ends = borders[1].iter().filter(|(end, _)| !end.is_empty()).peekable();
        let mut puts = footprint.put.with(&self.before_put).peekable();
        let mut last_put = None;
        // The deletions whose range contains the current key.
        let mut around = BTreeSet::new();
        footprint.kept.iter().any(|(key, at)| {
            while let Some((_, deletion)) = starts.next_if(|(start, _)| *start <= key) {
                around.insert(deletion);
            }
            while let Some((_, deletion)) = ends.next_if(|(end, _)| *end <= key) {
                around.remove(&deletion);
            }
            while let Some(put) = puts.next_if(|(other, (_, kept))| (*other, *kept) <= (key, at)) {
                last_put = Some(put);
            }
            let undone = last_put.filter(|(other, _)| *other == key).map_or(0, |(_, (deletions, _))| deletions);
            around.range(undone..self.before_kept[at as usize]).next().is_some()
        })
    }
}

impl Store {
    /// Returns the footprint of a transaction's writes, or `None` if the transaction changes nothing. That is the case
    /// if it neither puts a key nor deletes an existing one. It is also the case if the transaction fails because it
    /// deletes a key and then puts that key with `ignore_value` or `ignore_lease`.
    pub(super) fn footprint(&self, written: &WrittenKeys) -> Option<Footprint> {
        let footprint = Footprint::of(written);
        let Footprint { put, kept, deleted, .. } = &footprint;
        let mut cursor = self.cursor();
        let has_keys = |(start, end): (&[u8], Option<&[u8]>)| {
            cursor.skip_to(start);
            cursor.next_before(end).is_some()
        };
        let changes = put.iter().chain(kept.iter()).next().is_some() || deleted.iter().any(has_keys);
        (changes && !written.keeps_deleted(&footprint)).then_some(footprint)
    }
}

/// Ranges that do not overlap, in ascending order.
#[derive(Debug, Default)]
struct Ranges {
    /// Two keys per range: its start, followed by its end. The end is empty for an unbounded range.
    borders: KeyList,
    /// The index in `borders` of each range's start.
    starts: Vec<u32>,
}

impl Ranges {
    /// Sorts the ranges and merges those that overlap. No range may be empty.
    fn joined(starts: &KeyList, ends: &KeyList) -> Ranges {
        let starts = starts.sorted();
        let mut sorted = starts.iter().map(|(start, at)| (start, ends.get(at))).peekable();
        let mut ranges = Ranges::default();
        while let Some((start, mut end)) = sorted.next() {
            while let Some((_, other)) = sorted.next_if(|(next, _)| !ends_by(end, next)) {
                if other.is_empty() || ends_by(end, other) {
                    end = other;
                }
            }
            ranges.starts.push(ranges.borders.push(start));
            ranges.borders.push(end);
        }
        ranges
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let end = |start: u32| Some(self.borders.get(start + 1)).filter(|end| !end.is_empty());
        self.starts.iter().map(move |start| (self.borders.get(*start), end(*start)))
    }

    fn first_from<'a>(&'a self, key: &'a [u8]) -> Option<&'a [u8]> {
        let below = self.starts.partition_point(|start| ends_by(self.borders.get(start + 1), key));
        self.starts.get(below).map(|start| self.borders.get(*start).max(key))
    }
}

fn ends_by(end: &[u8], key: &[u8]) -> bool {
    !end.is_empty() && end <= key
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    fn key(len_min: usize) -> impl Strategy<Value = Bytes> {
        vec(0..3u8, len_min..3).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        (key(1), key(0)).prop_map(|(start, end)| KeyRange::new(start, end))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_put_keeps_a_deleted_key_if_the_last_write_of_it_was_a_deletion(writes in vec((range(), 0..5), 0..14)) {
            let mut written = WrittenKeys::default();
            let mut expected = false;
            for (at, (range, kind)) in writes.iter().enumerate() {
                let key = &range.start;
                let has_key = |(other, kind): &&(KeyRange, i32)| if *kind == 0 { other.contains(key) } else { other.start == key };
                expected |= *kind == 1 && matches!(writes[..at].iter().rfind(has_key), Some((_, 0)));
                if *kind == 0 { written.delete(range) } else { written.put(key, *kind == 1) }
                prop_assert_eq!(written.keeps_deleted(&Footprint::of(&written)), expected);
            }
        }

        #[test]
        fn a_footprint_has_exactly_the_keys_of_its_writes(
            mut ranges in vec(range(), 0..5),
            puts in vec((key(1), any::<bool>()), 0..4),
            asked in vec(range(), 20),
        ) {
            let mut written = WrittenKeys::default();
            puts.iter().for_each(|(key, keeps)| written.put(key, *keeps));
            ranges.iter().for_each(|range| written.delete(range));
            let footprint = Footprint::of(&written);
            ranges.extend(puts.into_iter().map(|(key, _)| KeyRange::single(key)));
            ranges.retain(|range| !range.is_empty());
            for asked in asked {
                let has_start = ranges.iter().any(|range| range.contains(&asked.start));
                let overlaps = has_start && !asked.is_empty() || ranges.iter().any(|range| asked.contains(&range.start));
                prop_assert_eq!(footprint.contains(&asked.start), has_start);
                prop_assert_eq!(footprint.overlaps(&asked), overlaps);
            }
        }
    }
}
