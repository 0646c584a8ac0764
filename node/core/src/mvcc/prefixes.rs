//! Adds up the size of a store by the prefixes of its keys.
use std::collections::BTreeMap;

use bytes::Bytes;

use super::{KeyRange, Position, RangeEnd, Store, footprint::stored_bytes};
use crate::proto::detcdpb::PrefixSize;

/// The most groups that a report keeps apart. The keys of all further groups count toward the empty prefix.
pub const GROUPS_MAX: usize = 10_000;
/// Separators after this many bytes of a key are ignored.
const PREFIX_BYTES_MAX: usize = 256;

/// Says which part of a key is its prefix.
#[derive(Debug, Clone, Copy)]
pub struct Grouping {
    pub separator: u8,
    /// The largest number of parts in a prefix.
    pub depth: usize,
}

impl Grouping {
    /// Returns the prefix of a key, which ends with a separator or is empty. A leading separator does not count toward
    /// `depth`.
    pub fn prefix(self, key: &[u8]) -> &[u8] {
        let ends = (1..key.len().min(PREFIX_BYTES_MAX)).filter(|at| key[*at] == self.separator);
        &key[..ends.take(self.depth).last().map_or(0, |at| at + 1)]
    }
}

pub struct Prefixes {
    grouping: Grouping,
    sizes: BTreeMap<Vec<u8>, PrefixSize>,
}

impl Prefixes {
    pub fn new(grouping: Grouping) -> Prefixes {
        Prefixes { grouping, sizes: BTreeMap::new() }
    }

    /// Adds up a store. It reads no value.
    pub fn of(store: &Store, grouping: Grouping) -> Prefixes {
        let mut prefixes = Prefixes::new(grouping);
        for record in store.versions_from(Position::default()) {
            prefixes.add_revision(record.key(), record.value().len());
        }
        let everything = KeyRange { start: Bytes::from_static(&[0]), end: RangeEnd::Unbounded };
        store.live(&everything).for_each(|record| prefixes.add_key(record.key()));
        prefixes
    }

    /// Counts one revision of a key, which may be its deletion.
    pub fn add_revision(&mut self, key: &[u8], value_bytes: usize) {
        let size = self.size_of(key);
        size.revisions += 1;
        size.bytes += stored_bytes(key.len(), value_bytes);
    }

    /// Counts a key that is not deleted.
    pub fn add_key(&mut self, key: &[u8]) {
        self.size_of(key).keys += 1;
    }

    fn size_of(&mut self, key: &[u8]) -> &mut PrefixSize {
        let mut prefix = self.grouping.prefix(key);
        if !self.sizes.contains_key(prefix) {
            if self.sizes.len() >= GROUPS_MAX {
                prefix = &[];
            }
            self.sizes.entry(prefix.to_vec()).or_default();
        }
        self.sizes.get_mut(prefix).expect("it exists or was just added")
    }

    /// Returns the sizes, the largest first.
    pub fn finish(self) -> Vec<PrefixSize> {
        let named = |(prefix, size): (Vec<u8>, PrefixSize)| PrefixSize { prefix: prefix.into(), ..size };
        let mut sizes = Vec::from_iter(self.sizes.into_iter().map(named));
        sizes.sort_by_key(|size| std::cmp::Reverse(size.bytes));
        sizes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_PARTS: Grouping = Grouping { separator: b'/', depth: 2 };

    #[test]
    fn a_prefix_ends_with_a_separator() {
        let cases = [
            ("/registry/pods/default/web", "/registry/pods/"),
            ("/registry/pods/", "/registry/pods/"),
            ("/registry/health", "/registry/"),
            ("a/b/c/d", "a/b/"),
            ("/name", ""),
            ("", ""),
        ];
        for (key, prefix) in cases {
            assert_eq!(TWO_PARTS.prefix(key.as_bytes()), prefix.as_bytes(), "{key}");
        }
    }

    #[test]
    fn the_groups_beyond_the_limit_are_still_counted() {
        let mut prefixes = Prefixes::new(TWO_PARTS);
        (0..GROUPS_MAX + 5).for_each(|number| prefixes.add_revision(format!("{number}/key").as_bytes(), 0));
        prefixes.add_key(b"further/key");
        let sizes = prefixes.finish();
        assert_eq!((sizes[0].keys, sizes[0].bytes), (1, 5 * stored_bytes("10000/key".len(), 0)));
        assert_eq!((sizes.len(), sizes[0].prefix.len(), sizes[0].revisions), (GROUPS_MAX + 1, 0, 5));
    }
}
