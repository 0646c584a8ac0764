use std::collections::BTreeMap;

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::mvcc::Fields;

impl<O: SortKey> BTree<O> {
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Record> {
        Leaves { nodes: [&self.root].into(), skips_dead: false }.flatten()
    }

    /// Checks the invariants of the module's documentation.
    pub fn check(&self) {
        self.root.check::<O>(&O::Separator::default(), None);
        assert!(self.iter().is_sorted_by(|one, other| O::key(one) < O::key(other)));
        assert_eq!(self.iter().count(), self.len);
    }
}

impl<B: Ord + Clone> Node<B> {
    /// Checks that all records are at or above `low` and below `high`. Returns the depth.
    fn check<O: SortKey<Separator = B>>(&self, low: &B, high: Option<&B>) -> usize {
        assert!(self.len() <= NODE_LEN_MAX);
        match self {
            Node::Leaf(leaf) => {
                let inside = |key| O::key_of(low) <= key && high.is_none_or(|high| key < O::key_of(high));
                let tags = leaf.records.iter().map(|record| O::tag(O::key(record)));
                assert!(tags.eq(leaf.tags[..leaf.records.len()].iter().copied()));
                assert!(leaf.records.iter().all(|record| inside(O::key(record))));
                let tombstones = leaf.records.iter().map(Record::is_tombstone);
                let bits = (0..u32::BITS).map(|at| leaf.tombstones >> at & 1 == 1);
                assert!(tombstones.chain(std::iter::repeat(false)).take(32).eq(bits));
                1
            }
            Node::Branch(branch) => {
                assert_eq!(branch.children.len(), branch.separators.len() + 1);
                assert!(branch.children.iter().map(Node::live).eq(branch.live.iter().copied()));
                let lows = std::iter::once(low).chain(&branch.separators);
                let highs = branch.separators.iter().map(Some).chain([high]);
                let depths: Vec<_> = branch
                    .children
                    .iter()
                    .zip(lows.zip(highs))
                    .map(|(child, (low, high))| child.check::<O>(low, high))
                    .collect();
                assert!(depths.iter().all(|depth| *depth == depths[0]));
                depths[0] + 1
            }
        }
    }
}

/// Makes a record. One revision in three gives a tombstone.
fn record(key: u16, main: i64) -> Record {
    let position = Position { main, sub: 0 };
    let version = i64::from(main % 3 != 0);
    Record::new(&Fields { key: &key.to_be_bytes(), position, version, ..Fields::default() })
}

/// Orders by key, but gives all keys the same tag.
#[derive(Debug, Clone)]
struct SameTag;

impl SortKey for SameTag {
    type Key = [u8];
    type Separator = Key;

    fn key(record: &Record) -> &[u8] {
        ByKey::key(record)
    }

    fn separator(record: &Record) -> Key {
        ByKey::separator(record)
    }

    fn tag(_: &[u8]) -> u8 {
        7
    }
}

/// A series of insertions or removals: `(inserts, ascends, first key, number of keys, step between keys)`.
type Run = (bool, bool, u16, u16, u16);

fn check_map<O: SortKey<Key = [u8], Separator = Key> + Clone>(
    runs: &[Run],
    (low, high): (u16, u16),
) -> Result<(), TestCaseError> {
    let (mut map, mut model, mut main) = (BTree::<O>::default(), BTreeMap::new(), 0);
    for &(inserts, up, first, count, stride) in runs {
        let (view, before) = (map.clone(), model.clone());
        for step in 0..count {
            let key = if up { first + step * stride } else { first + (count - step) * stride };
            main += 1;
            let (was, expected) = match inserts {
                true => (map.insert(record(key, main)), model.insert(key, record(key, main))),
                false => (map.remove(&key.to_be_bytes()), model.remove(&key)),
            };
            prop_assert_eq!(was, expected);
        }
        map.check();
        prop_assert!(map.iter().eq(model.values()));
        prop_assert!(view.iter().eq(before.values()));
        prop_assert!((0..8_000).all(|key: u16| map.get(&key.to_be_bytes()) == model.get(&key)));
    }
    let (low, high) = (low.min(high), low.max(high));
    let (low_key, high_key) = (&low.to_be_bytes()[..], &high.to_be_bytes()[..]);
    let bounds = [
        (Bound::Included(low_key), Bound::Included(high_key), (Bound::Included(low), Bound::Included(high))),
        (Bound::Included(low_key), Bound::Unbounded, (Bound::Included(low), Bound::Unbounded)),
        (Bound::Excluded(low_key), Bound::Unbounded, (Bound::Excluded(low), Bound::Unbounded)),
        (Bound::Unbounded, Bound::Excluded(high_key), (Bound::Unbounded, Bound::Excluded(high))),
    ];
    for (from, to, expected) in bounds {
        prop_assert!(map.range(from, to).eq(model.range(expected).map(|(_, record)| record)));
        let live = model.range(expected).filter(|(_, record)| !record.is_tombstone()).count();
        prop_assert_eq!(map.count_live(from, to), live);
        let live = || map.range(from, to).filter(|record| !record.is_tombstone());
        prop_assert!(map.live_range(from, to).eq(live()));
        prop_assert!(map.live_range(from, to).rev().eq(live().rev()));
        prop_assert!(map.range(from, to).rev().eq(model.range(expected).rev().map(|(_, record)| record)));
    }
    Ok(())
}

proptest! {
    /// Runs of ascending and descending keys are inserted and removed, so that leaves fill, split, become empty and
    /// merge.
    #[test]
    fn the_tree_behaves_as_a_map_and_clones_do_not_change(
        runs in vec((any::<bool>(), any::<bool>(), 0u16..2_000, 1u16..1_500, 1u16..5), 1..20),
        bounds in (0u16..2_500, 0u16..2_500),
        tags in any::<bool>(),
    ) {
        if tags { check_map::<ByKey>(&runs, bounds)? } else { check_map::<SameTag>(&runs, bounds)? }
    }
}

#[test]
fn keys_in_scattered_order_are_found_and_removed() {
    let mut map = BTree::<ByKey>::default();
    // This yields each key once, in a scattered order.
    let keys = || (0..u16::MAX).map(|number| number.wrapping_mul(40_503));
    keys().for_each(|key| assert!(map.insert(record(key, 1)).is_none()));
    map.check();
    for key in keys() {
        assert!(map.remove(&key.to_be_bytes()).is_some());
        assert!(map.get(&key.to_be_bytes()).is_none());
    }
    map.check();
    assert_eq!((map.len(), map.root.len()), (0, 0));
}

#[test]
fn a_built_tree_equals_one_that_was_appended_to() {
    for len in [
        0,
        1,
        NODE_LEN_MAX,
        NODE_LEN_MAX + 1,
        NODE_LEN_MAX * NODE_LEN_MAX,
        NODE_LEN_MAX * NODE_LEN_MAX + 1,
        3 * NODE_LEN_MAX * NODE_LEN_MAX - 7,
        NODE_LEN_MAX * NODE_LEN_MAX * NODE_LEN_MAX + 5,
    ] {
        let (mut appended, mut built) = (BTree::<ByPosition>::default(), Builder::<ByPosition>::default());
        for main in 1..=len as i64 {
            appended.insert(record(0, main));
            built.push(record(0, main));
        }
        let mut built = built.finish();
        for main in [len as i64 + 1, 0] {
            built.check();
            assert_eq!(built.len(), appended.len());
            assert!(built.iter().eq(appended.iter()));
            assert!(built.insert(record(0, main)).is_none(), "the tree has no record at {main}");
            appended.insert(record(0, main));
        }
        for main in (0..=len as i64 + 1).rev() {
            assert!(built.remove(&Position { main, sub: 0 }).is_some());
            if main % 1_000 == 0 {
                built.check();
            }
        }
        assert_eq!(built.iter().count(), 0);
    }
}

#[test]
fn descending_keys_after_a_full_leaf_fill_leaves_too() {
    let mut map = Builder::<ByKey>::default();
    (0..100 * NODE_LEN_MAX as u16).for_each(|key| map.push(record(key, 1)));
    let mut map = map.finish();
    map.insert(record(u16::MAX, 1));
    (30_000..40_000).rev().for_each(|key| assert!(map.insert(record(key, 1)).is_none()));
    map.check();
    let leaves = Leaves { nodes: [&map.root].into(), skips_dead: false }.count();
    assert!(leaves < 100 + 10_000 / (NODE_LEN_MAX / 2) + 10, "{leaves}");
}

#[test]
fn appending_leaves_full_leaves_behind() {
    let mut history = BTree::<ByPosition>::default();
    (0..10_000).for_each(|main| assert!(history.insert(record(0, main)).is_none()));
    history.check();
    let leaves = Leaves { nodes: [&history.root].into(), skips_dead: false };
    assert_eq!(leaves.count(), 10_000_usize.div_ceil(NODE_LEN_MAX));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn ascending_records_are_inserted_together_as_they_are_one_by_one(
        runs in vec((0..3_000u16, 0..1_500u16, 1..4u16), 1..6),
    ) {
        let (mut together, mut one_by_one) = (BTree::<ByKey>::default(), BTree::<ByKey>::default());
        for (run, (first, count, stride)) in (0..).zip(runs) {
            let (view, before) = (together.clone(), one_by_one.clone());
            let records = (0..count).map(|step| record(first + step * stride, run + i64::from(step)));
            together.insert_ascending(records.clone());
            records.for_each(|record| drop(one_by_one.insert(record)));
            together.check();
            prop_assert!(together.iter().eq(one_by_one.iter()));
            prop_assert!(view.iter().eq(before.iter()));
        }
    }

    #[test]
    fn appended_records_follow_those_that_were_not_removed(runs in vec((0..1_500u16, 0..100u16), 1..6)) {
        let (mut tree, mut expected, mut next) = (BTree::<ByKey>::default(), Vec::new(), 0);
        for (count, removed) in runs {
            let records = (next..next + count).map(|key| record(key, key.into()));
            next += count;
            tree.append(records.clone());
            expected.extend(records);
            for last in expected.split_off(expected.len().saturating_sub(removed.into())) {
                prop_assert_eq!(tree.remove(last.key()), Some(last.clone()));
            }
            tree.check();
            prop_assert!(tree.iter().eq(&expected));
        }
    }
}

proptest! {
    #[test]
    fn keys_are_compared_as_bytes(common in vec(any::<u8>(), 0..20), [a, b] in [vec(0u8..3, 0..10), vec(0u8..3, 0..10)]) {
        let [a, b] = [a, b].map(|end| [&common[..], &end].concat());
        prop_assert_eq!(ByKey::compare(&a, &b), a.cmp(&b));
    }
}
