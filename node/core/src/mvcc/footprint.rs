//! The footprint of some writes: the keys that they may change. To find it takes a small part of the time of the writes.
use imbl::OrdSet;

use super::{
    Key, KeyRange, RangeEnd, Store, Write,
    key_order::{Ranked, sort_keys},
    write_all::can_write,
};

/// A set of keys. Each part has the form that is the fastest to make.
#[derive(Debug, Default)]
pub struct Footprint {
    put: SortedKeys,
    /// Those of puts that keep the value or the lease.
    kept: SortedKeys,
    deleted: Ranges,
    revoked: OrdSet<Key>,
}

impl Footprint {
    pub fn of_revocation(keys: OrdSet<Key>) -> Footprint {
        Footprint { revoked: keys, ..Footprint::default() }
    }

    fn of(writes: &[Write<'_>]) -> Footprint {
        let [mut put, mut kept] = <[Keys; 2]>::default();
        let mut deleted = Vec::new();
        for write in writes {
            match *write {
                Write::Put { key, value: Some(_), lease: Some(_) } => put.push(key),
                Write::Put { key, .. } => kept.push(key),
                Write::Delete(range) => deleted.extend((!range.is_empty()).then_some(range)),
            }
        }
        Footprint { put: put.sorted(), kept: kept.sorted(), deleted: Ranges::of(&deleted), revoked: OrdSet::new() }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.first_from(key) == Some(key)
    }

    pub fn overlaps(&self, range: &KeyRange) -> bool {
        self.first_from(&range.start).is_some_and(|first| range.contains(first))
    }

    /// Its least key that is not below this one.
    fn first_from<'a>(&'a self, key: &'a [u8]) -> Option<&'a [u8]> {
        let revoked = self.revoked.get_next(key).map(|key| &**key);
        let firsts = [self.put.first_from(key), self.kept.first_from(key), self.deleted.first_from(key), revoked];
        firsts.into_iter().flatten().min()
    }
}

impl Store {
    /// `None` if a transaction with these writes changes nothing: it deletes no key and puts none, or it fails because a put keeps
    /// something of a key that does not exist.
    pub fn footprint(&self, writes: &[Write<'_>]) -> Option<Footprint> {
        let footprint = Footprint::of(writes);
        let Footprint { put, kept, deleted, .. } = &footprint;
        let mut cursor = self.cursor();
        let has_keys = |(start, end): (&[u8], Option<&[u8]>)| {
            cursor.skip_to(start);
            cursor.next_before(end).is_some()
        };
        let changes = put.iter().chain(kept.iter()).next().is_some() || deleted.iter().any(has_keys);
        let mut stored = self.get_ascending();
        let all_exist = kept.iter().all(|key| stored(key).is_some());
        let may_keep_deleted = kept.iter().any(|key| deleted.first_from(key) == Some(key));
        (changes && all_exist && (!may_keep_deleted || can_write(self, writes))).then_some(footprint)
    }

    /// Goes on to the next revision without its records. Only the keys outside their footprint are right afterwards.
    pub(crate) fn skip_revision(&mut self) {
        self.revision.0 += 1;
    }
}

/// A list of keys in one buffer.
#[derive(Debug, Default)]
struct Keys {
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

impl Keys {
    fn push(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.ends.push(self.bytes.len().try_into().expect("the keys are those of one request, which is below 4 GiB"));
    }

    /// Pushes the least key that is greater than this one.
    fn push_next_after(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.push(&[0]);
    }

    fn get(&self, at: u32) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before as usize]);
        &self.bytes[start as usize..self.ends[at as usize] as usize]
    }

    fn sorted(self) -> SortedKeys {
        SortedKeys { order: sort_keys(self.ends.len(), |at| self.get(at as u32)), keys: self }
    }
}

#[derive(Debug, Default)]
struct SortedKeys {
    keys: Keys,
    order: Vec<Ranked>,
}

impl SortedKeys {
    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.order.iter().map(|ranked| self.keys.get(ranked.at))
    }

    fn first_from(&self, key: &[u8]) -> Option<&[u8]> {
        let below = self.order.partition_point(|ranked| self.keys.get(ranked.at) < key);
        self.order.get(below).map(|ranked| self.keys.get(ranked.at))
    }
}

#[derive(Debug, Default)]
struct Ranges {
    starts: Keys,
    /// Empty for a range without an end.
    ends: Keys,
    /// The places of the start and the end of each range that is left when all that overlap are joined, in ascending order.
    joined: Vec<(u32, u32)>,
}

impl Ranges {
    /// None of them may be empty.
    fn of(list: &[&KeyRange]) -> Ranges {
        let mut ranges = Ranges::default();
        for range in list {
            ranges.starts.push(&range.start);
            match &range.end {
                RangeEnd::Single => ranges.ends.push_next_after(&range.start),
                RangeEnd::Before(end) => ranges.ends.push(end),
                RangeEnd::Unbounded => ranges.ends.push(&[]),
            }
        }
        let mut joined: Vec<(u32, u32)> = Vec::new();
        for Ranked { at, .. } in sort_keys(list.len(), |at| ranges.starts.get(at as u32)) {
            match joined.last_mut().filter(|(_, last)| !ranges.ends_by(*last, ranges.starts.get(at))) {
                Some((_, last)) if ranges.end(at).is_none_or(|end| ranges.ends_by(*last, end)) => *last = at,
                Some(_) => {}
                None => joined.push((at, at)),
            }
        }
        Ranges { joined, ..ranges }
    }

    fn end(&self, at: u32) -> Option<&[u8]> {
        Some(self.ends.get(at)).filter(|end| !end.is_empty())
    }

    fn ends_by(&self, at: u32, key: &[u8]) -> bool {
        self.end(at).is_some_and(|end| end <= key)
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.joined.iter().map(|(start, end)| (self.starts.get(*start), self.end(*end)))
    }

    fn first_from<'a>(&'a self, key: &'a [u8]) -> Option<&'a [u8]> {
        let below = self.joined.partition_point(|(_, end)| self.ends_by(*end, key));
        self.joined.get(below).map(|(start, _)| self.starts.get(*start).max(key))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;
    use crate::types::LeaseId;

    fn key(len_min: usize) -> impl Strategy<Value = Bytes> {
        vec(0..3u8, len_min..3).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        (key(1), key(0)).prop_map(|(start, end)| KeyRange::new(start, end))
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_footprint_has_exactly_the_keys_of_its_writes(
            mut ranges in vec(range(), 0..5),
            puts in vec((key(1), any::<bool>()), 0..4),
            asked in vec(range(), 20),
        ) {
            let writes = puts.iter().map(|(key, sets)| Write::Put { key, value: Some(b""), lease: sets.then_some(LeaseId(0)) });
            let footprint = Footprint::of(&writes.chain(ranges.iter().map(Write::Delete)).collect::<Vec<_>>());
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
