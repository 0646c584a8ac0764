//! Reads many ranges of keys in one pass, faster than a search for each.
use std::hint::black_box;

use super::{BTree, ByKey, Node, SortKey};
use crate::mvcc::{Key, Record};

/// A place among the records that are no tombstones. It only moves on to greater keys.
pub struct Cursor<'a> {
    root: &'a Node<Key>,
    /// What is left of the present leaf.
    rest: &'a [Record],
    /// The separator after that leaf, unless it is the last one.
    leaf_end: Option<&'a [u8]>,
}

impl BTree<ByKey> {
    /// A cursor before the first key.
    pub fn cursor(&self) -> Cursor<'_> {
        Cursor { root: &self.root, rest: &[], leaf_end: Some(&[]) }
    }
}

impl<'a> Cursor<'a> {
    /// Passes the records below this key.
    pub fn skip_to(&mut self, key: &[u8]) {
        if self.leaf_end.is_some_and(|end| !is_below(key, end)) {
            self.enter(key);
        }
        let is_passed = |record: &Record| is_below(record.key(), key);
        if self.rest.first().is_some_and(is_passed) {
            self.rest = &self.rest[self.rest.partition_point(is_passed)..];
        }
    }

    /// Takes the next record, unless its key is `end` or greater.
    #[inline(always)]
    pub fn next_before(&mut self, end: Option<&[u8]>) -> Option<&'a Record> {
        let is_within = |key: &[u8]| end.is_none_or(|end| is_below(key, end));
        loop {
            let Some((record, rest)) = self.rest.split_first() else {
                self.enter(self.leaf_end.filter(|next| is_within(next))?);
                continue;
            };
            if !is_within(record.key()) {
                return None;
            }
            self.rest = rest;
            if !record.is_tombstone() {
                return Some(record);
            }
        }
    }

    fn enter(&mut self, key: &[u8]) {
        (self.rest, self.leaf_end) = live_leaf(self.root, key, None).unwrap_or_default();
        // As `Record::prefetch` does, but a key may end in the next line of the cache.
        let keys = self.leaf_end.into_iter().chain(self.rest.iter().map(Record::key));
        black_box(keys.fold(0, |all, key| all | key.last().unwrap_or(&0)));
    }
}

/// The first leaf with a live record, from the one that may have the key on, and the separator after it. The keys of `node` are below `end`.
fn live_leaf<'a>(node: &'a Node<Key>, key: &[u8], end: Option<&'a [u8]>) -> Option<(&'a [Record], Option<&'a [u8]>)> {
    match node {
        Node::Leaf(leaf) => Some((&leaf.records, end)),
        Node::Branch(branch) => {
            let mut places = (branch.child::<ByKey>(key)..branch.children.len()).filter(|at| branch.live[*at] > 0);
            let end_of = |at: usize| branch.separators.get(at).map(ByKey::key_of).or(end);
            places.find_map(|at| live_leaf(&branch.children[at], key, end_of(at)))
        }
    }
}

fn is_below(key: &[u8], other: &[u8]) -> bool {
    ByKey::compare(key, other).is_lt()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;
    use crate::mvcc::Fields;

    const KEYS: u16 = 5_000;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_cursor_finds_what_a_search_for_each_range_finds(
            runs in vec((0..KEYS, 0..KEYS / 2, 1..4usize, 0..2i64), 0..6),
            mut borders in vec(0..KEYS, 1..300),
        ) {
            let mut tree = BTree::<ByKey>::default();
            for (first, len, stride, version) in runs {
                for key in (first..first + len).step_by(stride) {
                    tree.insert(Record::new(&Fields { key: &key.to_be_bytes(), version, ..Fields::default() }));
                }
            }
            borders.sort_unstable();
            let borders: Vec<_> = borders.into_iter().map(u16::to_be_bytes).collect();
            let mut cursor = tree.cursor();
            for range in borders.chunks(2) {
                let start = &range[0][..];
                let end = range.get(1).map(|end| &end[..]);
                let is_expected = |record: &&Record| {
                    !record.is_tombstone() && record.key() >= start && end.is_none_or(|end| record.key() < end)
                };
                cursor.skip_to(start);
                prop_assert!(std::iter::from_fn(|| cursor.next_before(end)).eq(tree.iter().filter(is_expected)));
            }
        }
    }
}
