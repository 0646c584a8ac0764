//! A cursor that reads many key ranges in one pass, which is faster than searching the tree for each range.
use std::hint::black_box;

use super::{BTree, Branch, ByKey, Node, SortKey};
use crate::mvcc::{Key, Record};

/// A position among the live records, which are those that are not tombstones. It only moves forward, to greater keys.
pub struct Cursor<'a> {
    root: &'a Node<Key>,
    /// The remaining records of the current leaf.
    rest: &'a [Record],
    /// The separator after the current leaf. `None` for the last leaf.
    leaf_end: Option<&'a [u8]>,
    /// The current leaf's place in its parent. `None` if the leaf is the root.
    place: Option<Place<'a>>,
}

/// The position of a node in its parent branch.
#[derive(Clone, Copy)]
struct Place<'a> {
    branch: &'a Branch<Key>,
    at: usize,
    /// The exclusive upper bound for the keys of the branch. `None` if there is no bound.
    branch_end: Option<&'a [u8]>,
}

impl<'a> Place<'a> {
    fn end(self) -> Option<&'a [u8]> {
        self.branch.separators.get(self.at).map(ByKey::key_of).or(self.branch_end)
    }

    /// Finds the first leaf with a live record in this child or a later child of the branch: see [`live_leaf`].
    fn live_leaf(self, key: &[u8]) -> Option<(&'a [Record], Option<Place<'a>>)> {
        let mut live = (self.at..self.branch.children.len()).filter(|at| self.branch.live[*at] > 0);
        live.find_map(|at| live_leaf(&self.branch.children[at], key, Some(Place { at, ..self })))
    }
}

impl BTree<ByKey> {
    /// A cursor before the first key.
    pub fn cursor(&self) -> Cursor<'_> {
        Cursor { root: &self.root, rest: &[], leaf_end: Some(&[]), place: None }
    }
}

impl<'a> Cursor<'a> {
    /// Skips the records below this key.
    pub fn skip_to(&mut self, key: &[u8]) {
        if self.leaf_end.is_some_and(|end| !is_below(key, end)) {
            self.enter(live_leaf(self.root, key, None));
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
                self.enter_next(self.leaf_end.filter(|next| is_within(next))?);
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

    fn enter_next(&mut self, leaf_end: &[u8]) {
        let sibling = self.place.and_then(|place| Place { at: place.at + 1, ..place }.live_leaf(leaf_end));
        self.enter(sibling.or_else(|| live_leaf(self.root, leaf_end, None)));
        if let (None, Some(place)) = (sibling, self.place) {
            // Prefetch all leaves of the new branch, so that their cache misses overlap.
            let firsts = place.branch.children.iter().filter_map(|child| match child {
                Node::Leaf(leaf) => leaf.records.first(),
                Node::Branch(_) => None,
            });
            Record::prefetch(firsts);
        }
    }

    fn enter(&mut self, leaf: Option<(&'a [Record], Option<Place<'a>>)>) {
        (self.rest, self.place) = leaf.unwrap_or_default();
        self.leaf_end = self.place.and_then(Place::end);
        // Prefetch as `Record::prefetch` does, but read the last byte of each key, which may be in the next cache line.
        let keys = self.leaf_end.into_iter().chain(self.rest.iter().map(Record::key));
        black_box(keys.fold(0, |all, key| all | key.last().unwrap_or(&0)));
    }
}

/// Finds the first leaf under `node` that has a live record, starting at the leaf that may hold `key`. Returns the
/// leaf's records and its place in its parent. `place` is the place of `node` in its own parent.
fn live_leaf<'a>(
    node: &'a Node<Key>,
    key: &[u8],
    place: Option<Place<'a>>,
) -> Option<(&'a [Record], Option<Place<'a>>)> {
    match node {
        Node::Leaf(leaf) => Some((&leaf.records, place)),
        Node::Branch(branch) => {
            Place { branch, at: branch.child::<ByKey>(key), branch_end: place.and_then(Place::end) }.live_leaf(key)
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
