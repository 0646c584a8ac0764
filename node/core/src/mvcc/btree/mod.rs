//! A persistent B-tree of records. A leaf has a pointer and one byte for each record.
//!
//! The leaves hold the records in order, up to 32 in each. Branches hold separators that lead to the leaves. Appending
//! in ascending order leaves full leaves behind. A clone shares all nodes; a write copies the shared nodes on its path.
//!
//! Reading a key costs most of the time of a search, because records are scattered in memory. So a leaf also has one
//! byte of the hash of each key, its tag. A search reads only the records with the right tag, which is rarely more than
//! one.
//!
//! Each branch stores how many live records, which are not tombstones, lie below each child. So counting a range costs
//! as much as two searches, however many records it has.
//!
//! Invariants:
//! - All leaves have the same depth. A branch has at least one child, and one separator fewer than it has children.
//! - Every record below a child of a branch is at or above the separator before that child, and below the separator
//!   after it.
mod bulk;
mod cursor;

use std::{
    borrow::Borrow,
    cmp::Ordering,
    collections::VecDeque,
    fmt::Debug,
    ops::{Bound, Range},
    sync::Arc,
};

use xxhash_rust::xxh3::xxh3_64;

pub use self::{bulk::Builder, cursor::Cursor};
use super::{Key, Position, Record};

/// The most records in a leaf, and the most children of a branch. While a clone shares the tree, a write copies up to
/// this many entries for each node on its path.
const NODE_LEN_MAX: usize = 32;
/// A node with fewer entries is merged with a neighbour if both fit into one node.
const NODE_LEN_MIN: usize = 8;
/// The number of records by which the capacity of a leaf grows.
const LEAF_GROWTH: usize = 8;
/// Keys up to this length are compared inline instead of with `memcmp`.
const SHORT_KEY_BYTES: usize = 16;

/// The part of a record that a tree is ordered by.
pub trait SortKey {
    type Key: Ord + ?Sized;
    /// An owned copy of a key, which branches store between their children. Its default value is the smallest key.
    type Separator: Borrow<Self::Key> + Ord + Clone + Default + Debug;

    fn key(record: &Record) -> &Self::Key;
    fn separator(record: &Record) -> Self::Separator;
    /// Returns a one-byte hash of the key, which lets a search skip most records without reading their keys.
    fn tag(key: &Self::Key) -> u8;

    /// Compares two keys. The result must be the same as from [`Ord::cmp`].
    fn compare(a: &Self::Key, b: &Self::Key) -> Ordering {
        a.cmp(b)
    }

    fn key_of(separator: &Self::Separator) -> &Self::Key {
        separator.borrow()
    }
}

/// Orders a tree by key, with one record for each key.
#[derive(Debug, Clone)]
pub struct ByKey;

impl SortKey for ByKey {
    type Key = [u8];
    type Separator = Key;

    fn key(record: &Record) -> &[u8] {
        record.key()
    }

    fn separator(record: &Record) -> Key {
        Key::from(record.key())
    }

    fn tag(key: &[u8]) -> u8 {
        xxh3_64(key) as u8
    }

    /// Compares short keys without the C library's `memcmp`. `memcmp` reads 32 bytes at once, which for a short key
    /// often touches an extra cache line.
    #[inline]
    fn compare(a: &[u8], b: &[u8]) -> Ordering {
        if a.len().min(b.len()) > SHORT_KEY_BYTES {
            return a.cmp(b);
        }
        if let (Some((a_first, a)), Some((b_first, b))) = (a.split_first_chunk(), b.split_first_chunk()) {
            return u64::from_be_bytes(*a_first).cmp(&u64::from_be_bytes(*b_first)).then_with(|| a.iter().cmp(b));
        }
        a.iter().cmp(b)
    }
}

/// Orders a tree by position, which is the order of history.
#[derive(Debug, Clone)]
pub struct ByPosition;

impl SortKey for ByPosition {
    type Key = Position;
    type Separator = Position;

    fn key(record: &Record) -> &Position {
        record.position()
    }

    fn separator(record: &Record) -> Position {
        *record.position()
    }

    fn tag(position: &Position) -> u8 {
        (position.main as u8).wrapping_add(position.sub as u8)
    }
}

#[derive(Debug, Clone)]
pub struct BTree<O: SortKey> {
    root: Node<O::Separator>,
    len: usize,
}

#[derive(Debug, Clone)]
enum Node<B> {
    Leaf(Arc<Leaf>),
    Branch(Arc<Branch<B>>),
}

#[derive(Debug, Default)]
struct Leaf {
    records: Vec<Record>,
    /// The tag of each record's key.
    tags: [u8; NODE_LEN_MAX],
    /// A bit for each record that is a tombstone.
    tombstones: u32,
}

impl Clone for Leaf {
    fn clone(&self) -> Leaf {
        Record::prefetch(&self.records);
        Leaf { records: self.records.clone(), ..*self }
    }
}

const _: () = assert!(NODE_LEN_MAX <= u32::BITS as usize);

#[derive(Debug, Clone)]
struct Branch<B> {
    separators: Vec<B>,
    children: Vec<Node<B>>,
    /// The number of live records below each child.
    live: Vec<u32>,
}

impl<O: SortKey> Default for BTree<O> {
    fn default() -> Self {
        BTree { root: Node::Leaf(Arc::default()), len: 0 }
    }
}

impl<O: SortKey> BTree<O> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, key: &O::Key) -> Option<&Record> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(leaf) => return leaf.find::<O>(key, O::tag(key)).map(|at| &leaf.records[at]),
                Node::Branch(branch) => node = &branch.children[branch.child::<O>(key)],
            }
        }
    }

    /// Inserts the record and returns the one that it replaces.
    pub fn insert(&mut self, record: Record) -> Option<Record> {
        let (replaced, split) = self.root.insert::<O>(record);
        self.grow(split);
        self.len += usize::from(replaced.is_none());
        replaced
    }

    /// Adds a level if the root was split.
    fn grow(&mut self, split: Split<O::Separator>) {
        if let Some((separator, right)) = split {
            let left = std::mem::replace(&mut self.root, Node::Leaf(Arc::default()));
            self.root = Node::Branch(Arc::new(Branch::new(vec![separator], vec![left, right])));
        }
    }

    pub fn remove(&mut self, key: &O::Key) -> Option<Record> {
        self.get(key)?; // Check first, because removing a missing key would copy shared nodes for nothing.
        let removed = self.root.remove::<O>(key);
        while let Node::Branch(branch) = &self.root
            && let [only] = &branch.children[..]
        {
            self.root = only.clone();
        }
        self.len -= 1;
        Some(removed)
    }

    /// Returns the records within the bounds. `low` must not be above `high`.
    pub fn range<K: Borrow<O::Key>>(&self, low: Bound<K>, high: Bound<K>) -> impl DoubleEndedIterator<Item = &Record> {
        self.records(low, high, false)
    }

    /// Like [`BTree::range`], but without tombstones. Long runs of tombstones cost nothing.
    pub fn live_range<K: Borrow<O::Key>>(
        &self,
        low: Bound<K>,
        high: Bound<K>,
    ) -> impl DoubleEndedIterator<Item = &Record> {
        self.records(low, high, true).filter(|record| !record.is_tombstone())
    }

    /// The records within the bounds. With `skips_dead`, nodes without a live record are left out.
    fn records<K: Borrow<O::Key>>(
        &self,
        low: Bound<K>,
        high: Bound<K>,
        skips_dead: bool,
    ) -> impl DoubleEndedIterator<Item = &Record> {
        let mut leaves = Leaves { nodes: VecDeque::new(), skips_dead };
        leaves.enter::<O>(&self.root, borrowed::<O, K>(&low), borrowed::<O, K>(&high));
        leaves.flat_map(move |leaf| &leaf[places_within::<O>(leaf, borrowed::<O, K>(&low), borrowed::<O, K>(&high))])
    }

    /// The number of records within the bounds that are not tombstones. `low` must not be above `high`.
    pub fn count_live<K: Borrow<O::Key>>(&self, low: Bound<K>, high: Bound<K>) -> usize {
        self.root.count_live::<O>(borrowed::<O, K>(&low), borrowed::<O, K>(&high))
    }
}

/// `Some((separator, new right sibling))` if an insertion has split a node.
type Split<B> = Option<(B, Node<B>)>;
/// The result of an insertion: the record that it replaced, if any, and the node that it split off, if any.
type Inserted<B> = (Option<Record>, Split<B>);

impl<B: Clone> Node<B> {
    /// The number of records or children.
    fn len(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.records.len(),
            Node::Branch(branch) => branch.children.len(),
        }
    }

    fn live(&self) -> u32 {
        match self {
            Node::Leaf(leaf) => leaf.live_in(0..leaf.records.len()),
            Node::Branch(branch) => branch.live.iter().sum(),
        }
    }

    fn count_live<O: SortKey<Separator = B>>(&self, low: Bound<&O::Key>, high: Bound<&O::Key>) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.live_in(places_within::<O>(&leaf.records, low, high)) as usize,
            Node::Branch(branch) => {
                let (first, last) = branch.children_within::<O>(low, high);
                if first == last {
                    return branch.children[first].count_live::<O>(low, high);
                }
                let between: u32 = branch.live[first + 1..last].iter().sum();
                branch.children[first].count_live::<O>(low, Bound::Unbounded)
                    + between as usize
                    + branch.children[last].count_live::<O>(Bound::Unbounded, high)
            }
        }
    }

    fn insert<O: SortKey<Separator = B>>(&mut self, record: Record) -> Inserted<B> {
        match self {
            Node::Leaf(leaf) => Arc::make_mut(leaf).insert::<O>(record),
            Node::Branch(branch) => Arc::make_mut(branch).insert::<O>(record),
        }
    }

    /// Removes the record with this key, which must exist.
    fn remove<O: SortKey<Separator = B>>(&mut self, key: &O::Key) -> Record {
        match self {
            Node::Leaf(leaf) => {
                let at = leaf.find::<O>(key, O::tag(key)).expect("`BTree::remove` checked that the key exists");
                Arc::make_mut(leaf).remove(at)
            }
            Node::Branch(branch) => Arc::make_mut(branch).remove::<O>(key),
        }
    }

    /// Merges `right`, the next node at the same depth, into this node. `separator` is the key that separated them.
    fn append(&mut self, separator: B, right: Node<B>) {
        match (self, right) {
            (Node::Leaf(left), Node::Leaf(right)) => Arc::make_mut(left).append(&right),
            (Node::Branch(left), Node::Branch(right)) => {
                let left = Arc::make_mut(left);
                left.separators.push(separator);
                left.separators.extend(right.separators.iter().cloned());
                left.children.extend(right.children.iter().cloned());
                left.live.extend(&right.live);
            }
            _ => unreachable!("both nodes have the same depth"),
        }
    }
}

impl<B: Clone> Branch<B> {
    fn new(separators: Vec<B>, children: Vec<Node<B>>) -> Branch<B> {
        let live = children.iter().map(Node::live).collect();
        Branch { separators, children, live }
    }

    /// The index of the child that may have this key.
    fn child<O: SortKey<Separator = B>>(&self, key: &O::Key) -> usize {
        self.separators.partition_point(|separator| O::compare(O::key_of(separator), key).is_le())
    }

    /// The indexes of the first and the last child that may have records within the bounds.
    fn children_within<O: SortKey<Separator = B>>(&self, low: Bound<&O::Key>, high: Bound<&O::Key>) -> (usize, usize) {
        let child_of = |bound, unbounded| match bound {
            Bound::Included(key) | Bound::Excluded(key) => self.child::<O>(key),
            Bound::Unbounded => unbounded,
        };
        (child_of(low, 0), child_of(high, self.children.len() - 1))
    }

    fn insert<O: SortKey<Separator = B>>(&mut self, record: Record) -> Inserted<B> {
        let at = self.child::<O>(O::key(&record));
        let is_live = !record.is_tombstone();
        let (replaced, split) = self.children[at].insert::<O>(record);
        let Some((separator, right)) = split else {
            let was_live = replaced.as_ref().is_some_and(|replaced| !replaced.is_tombstone());
            self.live[at] = self.live[at] + u32::from(is_live) - u32::from(was_live);
            return (replaced, None);
        };
        self.live[at] = self.children[at].live();
        (replaced, self.adopt(at, separator, right))
    }

    /// Adds `right`, which was split off the child at index `at`, as the next child. This branch may split in turn.
    fn adopt(&mut self, at: usize, separator: B, mut right: Node<B>) -> Split<B> {
        // Merge the new node with the next one if both fit into one. Otherwise keys that arrive in descending order
        // just after a full leaf would each end up in a leaf of their own.
        if let Some(next) = self.children.get(at + 1)
            && right.len() + next.len() <= NODE_LEN_MAX
        {
            right.append(self.separators[at].clone(), next.clone());
            self.live[at + 1] = right.live();
            (self.separators[at], self.children[at + 1]) = (separator, right);
            return None;
        }
        self.separators.insert(at, separator);
        self.live.insert(at + 1, right.live());
        self.children.insert(at + 1, right);
        if self.children.len() <= NODE_LEN_MAX {
            return None;
        }
        let middle = if at + 2 == self.children.len() { NODE_LEN_MAX } else { NODE_LEN_MAX / 2 };
        let right = Branch {
            separators: self.separators.split_off(middle),
            children: self.children.split_off(middle),
            live: self.live.split_off(middle),
        };
        let separator = self.separators.pop().expect("each child except the first has a separator before it");
        Some((separator, Node::Branch(Arc::new(right))))
    }

    fn remove<O: SortKey<Separator = B>>(&mut self, key: &O::Key) -> Record {
        let at = self.child::<O>(key);
        let removed = self.children[at].remove::<O>(key);
        self.live[at] -= u32::from(!removed.is_tombstone());
        if self.children[at].len() < NODE_LEN_MIN {
            let fits = |left: &usize| self.children[*left].len() + self.children[*left + 1].len() <= NODE_LEN_MAX;
            let pairs = [at.checked_sub(1), Some(at).filter(|at| at + 1 < self.children.len())];
            if let Some(left) = pairs.into_iter().flatten().find(fits) {
                let (separator, right) = (self.separators.remove(left), self.children.remove(left + 1));
                self.children[left].append(separator, right);
                self.live[left] += self.live.remove(left + 1);
            }
        }
        removed
    }
}

impl Leaf {
    /// The index of the record with this key.
    fn find<O: SortKey>(&self, key: &O::Key, tag: u8) -> Option<usize> {
        (0..self.records.len()).find(|at| self.tags[*at] == tag && O::compare(O::key(&self.records[*at]), key).is_eq())
    }

    /// The number of live records in this range of indexes.
    fn live_in(&self, places: Range<usize>) -> u32 {
        let tombstones = (u64::from(self.tombstones) & ((1 << places.end) - 1)) >> places.start;
        places.len() as u32 - tombstones.count_ones()
    }

    fn insert<O: SortKey>(&mut self, record: Record) -> Inserted<O::Separator> {
        let (key, tag) = (O::key(&record), O::tag(O::key(&record)));
        if let Some(at) = self.find::<O>(key, tag) {
            self.tombstones = self.tombstones & !(1 << at) | u32::from(record.is_tombstone()) << at;
            return (Some(std::mem::replace(&mut self.records[at], record)), None);
        }
        let at = match self.records.last() {
            // Search only if the key is below the leaf's last key. Otherwise the record is simply appended.
            Some(last) if O::compare(O::key(last), key).is_gt() => {
                self.records.partition_point(|other| O::compare(O::key(other), key).is_lt())
            }
            _ => self.records.len(),
        };
        if self.records.len() < NODE_LEN_MAX {
            self.put(at, tag, record);
            return (None, None);
        }
        // If the record is appended at the end, split there, so that ascending insertions leave full leaves.
        let middle = if at == NODE_LEN_MAX { NODE_LEN_MAX } else { NODE_LEN_MAX / 2 };
        let mut right = self.split_off(middle);
        match at.checked_sub(middle) {
            Some(at) => right.put(at, tag, record),
            None => self.put(at, tag, record),
        }
        self.records.shrink_to_fit();
        (None, Some((O::separator(&right.records[0]), Node::Leaf(Arc::new(right)))))
    }

    fn put(&mut self, at: usize, tag: u8, record: Record) {
        let len = self.records.len();
        if len == self.records.capacity() {
            self.records.reserve_exact(LEAF_GROWTH.min(NODE_LEN_MAX - len));
        }
        let (below, from) = split_bits(self.tombstones, at);
        self.tombstones = (below | from << (at + 1) | u64::from(record.is_tombstone()) << at) as u32;
        self.records.insert(at, record);
        self.tags.copy_within(at..len, at + 1);
        self.tags[at] = tag;
    }

    fn remove(&mut self, at: usize) -> Record {
        self.tags.copy_within(at + 1..self.records.len(), at);
        let (below, from) = split_bits(self.tombstones, at);
        self.tombstones = (below | from >> 1 << at) as u32;
        self.records.remove(at)
    }

    fn split_off(&mut self, middle: usize) -> Leaf {
        let (below, from) = split_bits(self.tombstones, middle);
        self.tombstones = below as u32;
        let records = self.records.split_off(middle);
        let mut right = Leaf { records, tags: [0; NODE_LEN_MAX], tombstones: from as u32 };
        right.tags[..NODE_LEN_MAX - middle].copy_from_slice(&self.tags[middle..]);
        right
    }

    /// Appends the records of the next leaf, `right`. The combined records must fit into one leaf.
    fn append(&mut self, right: &Leaf) {
        let (len, more) = (self.records.len(), right.records.len());
        self.records.reserve_exact(more);
        self.records.extend(right.records.iter().cloned());
        self.tags[len..len + more].copy_from_slice(&right.tags[..more]);
        self.tombstones |= (u64::from(right.tombstones) << len) as u32;
    }
}

/// Splits a bit set into the bits below `at` and the remaining bits, which are shifted down by `at`.
fn split_bits(bits: u32, at: usize) -> (u64, u64) {
    let bits = u64::from(bits);
    (bits & ((1 << at) - 1), bits >> at)
}

/// Iterates over the leaves from both ends. A branch is replaced by its children when it is reached.
struct Leaves<'a, B> {
    nodes: VecDeque<&'a Node<B>>,
    /// Whether nodes without a live record are left out.
    skips_dead: bool,
}

impl<'a, B> Leaves<'a, B> {
    /// Returns the children of `branch` at the indexes `places`. If `skips_dead` is set, children without a live record
    /// are omitted.
    fn children(
        &self,
        branch: &'a Branch<B>,
        places: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = &'a Node<B>> + use<'a, B> {
        let (skips_dead, children) = (self.skips_dead, branch.children[places.clone()].iter());
        let wanted = children.zip(&branch.live[places]).filter(move |(_, live)| !skips_dead || **live > 0);
        wanted.map(|(child, _)| child)
    }
}

impl<'a, B: Clone> Leaves<'a, B> {
    /// Queues the subtrees of `node` that may have records between `low` and `high`, for the iterator to visit.
    fn enter<O: SortKey<Separator = B>>(&mut self, node: &'a Node<B>, low: Bound<&O::Key>, high: Bound<&O::Key>) {
        let Node::Branch(branch) = node else { return self.nodes.push_back(node) };
        let (first, last) = branch.children_within::<O>(low, high);
        if first == last {
            return self.enter::<O>(&branch.children[first], low, high);
        }
        self.enter::<O>(&branch.children[first], low, Bound::Unbounded);
        let between = self.children(branch, first + 1..last.max(first + 1));
        self.nodes.extend(between);
        self.enter::<O>(&branch.children[last], Bound::Unbounded, high);
    }
}

impl<'a, B> Iterator for Leaves<'a, B> {
    type Item = &'a [Record];

    fn next(&mut self) -> Option<&'a [Record]> {
        loop {
            match self.nodes.pop_front()? {
                Node::Leaf(leaf) => return Some(&leaf.records),
                Node::Branch(branch) => {
                    let children = self.children(branch, 0..branch.children.len());
                    children.rev().for_each(|child| self.nodes.push_front(child));
                }
            }
        }
    }
}

impl<B> DoubleEndedIterator for Leaves<'_, B> {
    fn next_back(&mut self) -> Option<Self::Item> {
        loop {
            match self.nodes.pop_back()? {
                Node::Leaf(leaf) => return Some(&leaf.records),
                Node::Branch(branch) => {
                    let children = self.children(branch, 0..branch.children.len());
                    self.nodes.extend(children);
                }
            }
        }
    }
}

fn borrowed<O: SortKey, K: Borrow<O::Key>>(bound: &Bound<K>) -> Bound<&O::Key> {
    match bound {
        Bound::Included(key) => Bound::Included(key.borrow()),
        Bound::Excluded(key) => Bound::Excluded(key.borrow()),
        Bound::Unbounded => Bound::Unbounded,
    }
}

/// The indexes of the records within the bounds.
fn places_within<O: SortKey>(leaf: &[Record], low: Bound<&O::Key>, high: Bound<&O::Key>) -> Range<usize> {
    let below = |record: &Record| match low {
        Bound::Included(low) => O::key(record) < low,
        Bound::Excluded(low) => O::key(record) <= low,
        Bound::Unbounded => false,
    };
    let above = |record: &Record| match high {
        Bound::Included(high) => O::key(record) > high,
        Bound::Excluded(high) => O::key(record) >= high,
        Bound::Unbounded => false,
    };
    // In a long range most leaves are completely within the bounds.
    let start = if leaf.first().is_some_and(below) { leaf.partition_point(below) } else { 0 };
    let rest = &leaf[start..];
    let len = if rest.last().is_some_and(above) { rest.partition_point(|record| !above(record)) } else { rest.len() };
    start..start + len
}

#[cfg(test)]
mod tests;
