//! The footprint of some writes: the keys that they may change. To find it takes a small part of the time of the writes.
use std::ops::Range;

use super::{
    KeyRange, RangeEnd, Store, Write,
    write_all::{can_write, in_order_of_keys},
};

/// A set of keys.
#[derive(Debug, Default)]
pub struct Footprint {
    /// Places in `bytes`, in ascending order of their keys. The first border begins a range of the set, the second ends it, and so on.
    /// The last range may have no end.
    borders: Vec<Range<usize>>,
    bytes: Vec<u8>,
}

impl Footprint {
    /// The keys must ascend.
    pub fn of_keys<'a>(keys: impl Iterator<Item = &'a [u8]>) -> Footprint {
        let mut footprint = Footprint::default();
        keys.for_each(|key| footprint.add(key, &RangeEnd::Single));
        footprint
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.borders_up_to(key) % 2 == 1
    }

    pub fn overlaps(&self, range: &KeyRange) -> bool {
        let passed = self.borders_up_to(&range.start);
        let next = self.borders.get(passed).map(|border| self.key(border));
        !range.is_empty() && (passed % 2 == 1 || next.is_some_and(|next| range.contains(next)))
    }

    fn borders_up_to(&self, key: &[u8]) -> usize {
        self.borders.partition_point(|border| self.key(border) <= key)
    }

    fn key(&self, border: &Range<usize>) -> &[u8] {
        &self.bytes[border.clone()]
    }

    /// Adds a range that is not empty, and does not start below an earlier one.
    fn add(&mut self, start: &[u8], end: &RangeEnd) {
        if self.borders.len() % 2 == 1 {
            return;
        }
        let first = self.keep(start);
        let end = match end {
            // The next key is this one and a zero.
            RangeEnd::Single => Some(first.start..self.keep(&[0]).end),
            RangeEnd::Before(end) => Some(self.keep(end)),
            RangeEnd::Unbounded => None,
        };
        match self.borders.last().map(|last| self.key(last)).filter(|last| *last >= start) {
            Some(last) if end.as_ref().is_some_and(|end| self.key(end) <= last) => return,
            Some(_) => drop(self.borders.pop()),
            None => self.borders.push(first),
        }
        self.borders.extend(end);
    }

    fn keep(&mut self, bytes: &[u8]) -> Range<usize> {
        self.bytes.extend_from_slice(bytes);
        self.bytes.len() - bytes.len()..self.bytes.len()
    }
}

impl Store {
    /// `None` if a transaction with these writes changes nothing: it deletes no key and puts none, or it fails because a put keeps
    /// something of a key that does not exist.
    pub fn footprint(&self, writes: &[Write<'_>]) -> Option<Footprint> {
        let mut footprint = Footprint { borders: Vec::with_capacity(2 * writes.len()), bytes: Vec::new() };
        let mut deleted = Footprint::default();
        let mut kept = Vec::new();
        let mut changes = writes.iter().any(|write| matches!(write, Write::Put { .. }));
        for write in in_order_of_keys(writes) {
            match write {
                Write::Put { key, value, lease } => {
                    kept.extend((value.is_none() || lease.is_none()).then_some(key));
                    footprint.add(key, &RangeEnd::Single);
                }
                Write::Delete(range) if range.is_empty() => {}
                Write::Delete(range) => {
                    changes = changes || self.count(range) > 0;
                    footprint.add(&range.start, &range.end);
                    deleted.add(&range.start, &range.end);
                }
            }
        }
        let mut stored = self.keys.get_ascending();
        let all_exist = kept.iter().all(|key| stored(key).is_some_and(|record| !record.is_tombstone()));
        let may_keep_deleted = kept.iter().any(|key| deleted.contains(key));
        (changes && all_exist && (!may_keep_deleted || can_write(self, writes))).then_some(footprint)
    }

    /// Goes on to the next revision without its records. Only the keys outside their footprint are right afterwards.
    pub(crate) fn skip_revision(&mut self) {
        self.revision.0 += 1;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn range() -> impl Strategy<Value = KeyRange> {
        let key = |len| vec(0..3u8, len).prop_map(Bytes::from);
        (key(1..3), key(0..3)).prop_map(|(start, end)| KeyRange::new(start, end))
    }

    proptest! {
        #[test]
        fn a_footprint_has_exactly_the_keys_of_its_ranges(mut ranges in vec(range(), 0..5), asked in vec(range(), 20)) {
            ranges.retain(|range| !range.is_empty());
            ranges.sort_by_key(|range| range.start.clone());
            let mut footprint = Footprint::default();
            ranges.iter().for_each(|range| footprint.add(&range.start, &range.end));
            for asked in asked {
                let has_start = ranges.iter().any(|range| range.contains(&asked.start));
                let overlaps = has_start && !asked.is_empty() || ranges.iter().any(|range| asked.contains(&range.start));
                prop_assert_eq!(footprint.contains(&asked.start), has_start);
                prop_assert_eq!(footprint.overlaps(&asked), overlaps);
            }
        }
    }
}
