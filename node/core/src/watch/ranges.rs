//! The ranges of all topics, in a balanced tree that finds the ranges containing a key in logarithmic time.
//!
//! The tree is an AVL tree, ordered by the start of the ranges. Each node knows the largest end of all ranges in its
//! subtree, so a search leaves out all subtrees that end before the key.
use std::cmp::Ordering;

use crate::{
    image,
    mvcc::{KeyRange, RangeEnd},
};

/// An interval tree that maps key ranges to the ids of their topics. It holds no single-key ranges.
#[derive(Debug, Clone, Default)]
pub struct Ranges {
    root: Link,
}

image!(Ranges { root });

type Link = Option<Box<Node>>;

#[derive(Debug, Clone)]
struct Node {
    range: KeyRange,
    topic: usize,
    /// The subtrees with smaller ranges and with larger ones.
    children: [Link; 2],
    height: u8,
    /// The largest end of a range in this subtree.
    end: RangeEnd,
}

image!(Node { range, topic, children, height, end });

const SMALLER: usize = 0;
const LARGER: usize = 1;

impl Ranges {
    /// # Panics
    /// Panics if the range is a single key.
    pub fn insert(&mut self, range: KeyRange, topic: usize) {
        assert_ne!(range.end, RangeEnd::Single);
        let end = range.end.clone();
        let new = Box::new(Node { range, topic, children: [None, None], height: 1, end });
        self.root = Some(insert(self.root.take(), new));
    }

    /// Removes a range that was added with [`Ranges::insert`].
    pub fn remove(&mut self, range: &KeyRange, topic: usize) {
        self.root = remove(self.root.take(), (range, topic));
    }

    /// Calls `found` with the topic of each range that contains `key`. Returns the number of ranges visited.
    pub fn for_each_with(&self, key: &[u8], mut found: impl FnMut(usize)) -> usize {
        let mut visited = 0;
        // A stack of `(node, all_start_by)` to visit. The flag is set if all ranges in the node's subtree are known to
        // start at or before `key`.
        let mut nodes = Vec::from_iter(self.root.as_deref().map(|root| (root, false)));
        while let Some((node, all_start_by)) = nodes.pop() {
            if !is_before(key, &node.end) {
                continue;
            }
            visited += 1;
            let starts_by = all_start_by || *node.range.start <= *key;
            nodes.extend(node.children[SMALLER].as_deref().map(|child| (child, starts_by)));
            if starts_by {
                nodes.extend(node.children[LARGER].as_deref().map(|child| (child, all_start_by)));
                if is_before(key, &node.range.end) {
                    found(node.topic);
                }
            }
        }
        visited
    }
}

fn is_before(key: &[u8], end: &RangeEnd) -> bool {
    match end {
        RangeEnd::Before(end) => *key < **end,
        RangeEnd::Unbounded => true,
        RangeEnd::Single => unreachable!("`insert` rejects it"),
    }
}

impl Node {
    fn compare(&self, (range, topic): (&KeyRange, usize)) -> Ordering {
        (range, topic).cmp(&(&self.range, self.topic))
    }

    fn child_height(&self, side: usize) -> u8 {
        self.children[side].as_ref().map_or(0, |child| child.height)
    }

    /// Recomputes this node's height and the largest range end in its subtree. Call it after the children have changed.
    fn update(&mut self) {
        self.height = 1 + self.child_height(SMALLER).max(self.child_height(LARGER));
        let ends = self.children.iter().flatten().map(|child| &child.end);
        self.end = ends.fold(&self.range.end, Ord::max).clone();
    }
}

fn insert(tree: Link, new: Box<Node>) -> Box<Node> {
    let Some(mut node) = tree else { return new };
    let side = if node.compare((&new.range, new.topic)) == Ordering::Less { SMALLER } else { LARGER };
    node.children[side] = Some(insert(node.children[side].take(), new));
    balance(node)
}

fn remove(tree: Link, removed: (&KeyRange, usize)) -> Link {
    let mut node = tree?;
    let side = match node.compare(removed) {
        Ordering::Less => SMALLER,
        Ordering::Greater => LARGER,
        Ordering::Equal => {
            let [smaller, larger] = node.children;
            let Some(larger) = larger else { return smaller };
            let (mut first, rest) = take_first(larger);
            first.children = [smaller, rest];
            return Some(balance(first));
        }
    };
    node.children[side] = remove(node.children[side].take(), removed);
    Some(balance(node))
}

/// Removes the node with the smallest range from a tree. Returns that node and the remaining tree.
fn take_first(mut node: Box<Node>) -> (Box<Node>, Link) {
    match node.children[SMALLER].take() {
        None => {
            let rest = node.children[LARGER].take();
            (node, rest)
        }
        Some(smaller) => {
            let (first, rest) = take_first(smaller);
            node.children[SMALLER] = rest;
            (first, Some(balance(node)))
        }
    }
}

/// Restores the balance of a tree after one insertion or removal below its root: the heights of two siblings differ by
/// one at most.
fn balance(mut node: Box<Node>) -> Box<Node> {
    for (high, low) in [(SMALLER, LARGER), (LARGER, SMALLER)] {
        if node.child_height(high) > node.child_height(low) + 1 {
            let child = node.children[high].take().expect("it has a height");
            let is_bent = child.child_height(low) > child.child_height(high);
            node.children[high] = Some(if is_bent { raise(child, low) } else { child });
            return raise(node, high);
        }
    }
    node.update();
    node
}

/// Rotates the subtree, so that the child on the given side becomes its root.
fn raise(mut node: Box<Node>, side: usize) -> Box<Node> {
    let mut child = node.children[side].take().expect("a higher subtree is not empty");
    node.children[side] = child.children[1 - side].take();
    node.update();
    child.children[1 - side] = Some(node);
    child.update();
    child
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn range(start: u8, end: u8) -> KeyRange {
        let end = if end == u8::MAX { RangeEnd::Unbounded } else { RangeEnd::Before(Bytes::from(vec![end])) };
        KeyRange { start: Bytes::from(vec![start]), end }
    }

    fn check(tree: &Link) -> u8 {
        let Some(node) = tree else { return 0 };
        let heights = [&node.children[SMALLER], &node.children[LARGER]].map(check);
        assert!(heights[0].abs_diff(heights[1]) <= 1, "{node:?}");
        assert_eq!(node.height, 1 + heights[0].max(heights[1]));
        node.height
    }

    proptest! {
        #[test]
        fn the_tree_finds_what_a_list_finds(steps in vec((any::<u8>(), any::<u8>(), 0..300_usize), 1..300)) {
            let (mut tree, mut list) = (Ranges::default(), Vec::new());
            for (topic, (start, end, removed)) in steps.into_iter().enumerate() {
                tree.insert(range(start, end), topic);
                list.push((range(start, end), topic));
                if removed < list.len() {
                    let (range, topic) = list.swap_remove(removed);
                    tree.remove(&range, topic);
                }
                check(&tree.root);
            }
            for key in 0..=u8::MAX {
                let mut found = Vec::new();
                tree.for_each_with(&[key], |topic| found.push(topic));
                found.sort();
                let mut expected: Vec<_> = list.iter().filter(|(range, _)| range.contains(&[key])).map(|(_, topic)| *topic).collect();
                expected.sort();
                prop_assert_eq!(found, expected);
            }
        }
    }

    #[test]
    fn a_search_leaves_out_most_ranges_without_the_key() {
        let (mut tree, number) = (Ranges::default(), |number: u32| Bytes::from(number.to_be_bytes().to_vec()));
        for topic in 0..10_000 {
            let start = topic as u32;
            tree.insert(KeyRange { start: number(start), end: RangeEnd::Before(number(start + 1)) }, topic);
        }
        for key in [0, 5_000, 9_999, 20_000] {
            let visited = tree.for_each_with(&number(key), drop);
            assert!(visited <= 20, "{visited} for {key}");
        }
    }
}
