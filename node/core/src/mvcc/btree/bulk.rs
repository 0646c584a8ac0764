//! Bulk operations for records in ascending order. They are faster than handling one record at a time.
use std::{iter::Peekable, sync::Arc};

use super::{BTree, Branch, Inserted, Leaf, NODE_LEN_MAX, Node, SortKey, Split};
use crate::mvcc::Record;

/// Builds a tree from records in ascending order, faster than insertion does.
#[derive(Debug)]
pub struct Builder<O: SortKey> {
    /// The last leaf, which is not full yet.
    leaf: Leaf,
    /// The finished leaves, each with the separator key that precedes it.
    leaves: Vec<(O::Separator, Node<O::Separator>)>,
    len: usize,
}

impl<O: SortKey> Default for Builder<O> {
    fn default() -> Self {
        Builder { leaf: Leaf::default(), leaves: Vec::new(), len: 0 }
    }
}

impl<O: SortKey> Builder<O> {
    /// Adds the next record. Its key must be above all keys so far.
    pub fn push(&mut self, record: Record) {
        debug_assert!(self.leaf.records.last().is_none_or(|last| O::key(last) < O::key(&record)));
        if self.leaf.records.len() == NODE_LEN_MAX {
            self.end_leaf();
        }
        self.leaf.push::<O>(record);
        self.len += 1;
    }

    fn end_leaf(&mut self) {
        let leaf = std::mem::replace(&mut self.leaf, Leaf::with_room());
        self.leaves.push((O::separator(&leaf.records[0]), Node::Leaf(Arc::new(leaf))));
    }

    pub fn finish(mut self) -> BTree<O> {
        if self.len > 0 {
            self.leaf.records.shrink_to_fit();
            self.end_leaf();
        }
        let mut nodes = self.leaves;
        while nodes.len() > 1 {
            let mut below = nodes.into_iter().peekable();
            nodes = Vec::new();
            while below.peek().is_some() {
                let (mut separators, children): (Vec<_>, Vec<_>) = below.by_ref().take(NODE_LEN_MAX).unzip();
                let separator = separators.remove(0);
                nodes.push((separator, Node::Branch(Arc::new(Branch::new(separators, children)))));
            }
        }
        let root = nodes.pop().map_or_else(|| Node::Leaf(Arc::default()), |(_, root)| root);
        BTree { root, len: self.len }
    }
}

impl<O: SortKey> BTree<O> {
    /// Returns a lookup function that works like [`BTree::get`], but must be called with keys in ascending order. It
    /// descends the tree once per leaf instead of once per key.
    pub fn get_ascending<'a>(&'a self) -> impl FnMut(&O::Key) -> Option<&'a Record> {
        let mut last: Option<(&Leaf, Option<&O::Key>)> = None;
        let mut keys_in_leaf = 0;
        move |key| {
            let same = last.filter(|(_, end)| end.is_none_or(|end| O::compare(key, end).is_lt()));
            keys_in_leaf = if same.is_some() { keys_in_leaf + 1 } else { 1 };
            // Prefetch the leaf's records. Three lookups in a row have hit this leaf, so many more probably will.
            if let (Some((leaf, _)), 3) = (same, keys_in_leaf) {
                Record::prefetch(&leaf.records);
            }
            let (leaf, _) = *last.insert(same.unwrap_or_else(|| self.leaf_of(key)));
            leaf.find::<O>(key, O::tag(key)).map(|at| &leaf.records[at])
        }
    }

    /// Returns the leaf in which `key` belongs, and the separator that is the upper bound of that leaf's keys, if any.
    fn leaf_of(&self, key: &O::Key) -> (&Leaf, Option<&O::Key>) {
        let mut node = &self.root;
        let mut end = None;
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, end),
                Node::Branch(branch) => {
                    let at = branch.child::<O>(key);
                    end = branch.separators.get(at).map(O::key_of).or(end);
                    node = &branch.children[at];
                }
            }
        }
    }

    /// Inserts records, which must be in ascending key order. It descends the tree once per leaf instead of once per
    /// record.
    pub fn insert_ascending(&mut self, records: impl Iterator<Item = Record>) {
        self.fill(records, Leaf::insert::<O>);
    }

    /// Appends records, which must be in ascending order and greater than every record that the tree has ever held.
    /// This avoids searching within a leaf.
    pub fn append(&mut self, records: impl Iterator<Item = Record>) {
        self.fill(records, |leaf, record| {
            debug_assert!(leaf.records.last().is_none_or(|last| O::key(last) < O::key(&record)));
            if leaf.records.len() < NODE_LEN_MAX {
                leaf.push::<O>(record);
                return (None, None);
            }
            let (separator, mut next) = (O::separator(&record), Leaf::with_room());
            next.push::<O>(record);
            (None, Some((separator, Node::Leaf(Arc::new(next)))))
        });
    }

    fn fill(
        &mut self,
        records: impl Iterator<Item = Record>,
        insert: impl Fn(&mut Leaf, Record) -> Inserted<O::Separator>,
    ) {
        let mut records = records.peekable();
        while records.peek().is_some() {
            let split = self.root.fill_leaf::<O>(&mut records, None, &mut |leaf, record| {
                let (replaced, split) = insert(leaf, record);
                self.len += usize::from(replaced.is_none());
                split
            });
            self.grow(split);
        }
    }
}

impl Leaf {
    fn with_room() -> Leaf {
        Leaf { records: Vec::with_capacity(NODE_LEN_MAX), ..Leaf::default() }
    }

    /// Appends a record. The leaf must not be full, and the record must be above all its records.
    fn push<O: SortKey>(&mut self, record: Record) {
        let at = self.records.len();
        self.tags[at] = O::tag(O::key(&record));
        self.tombstones |= u32::from(record.is_tombstone()) << at;
        self.records.reserve_exact(NODE_LEN_MAX - at);
        self.records.push(record);
    }
}

impl<B: Clone> Node<B> {
    /// Inserts the next record of `records`, and the following records that belong in the same leaf, until that leaf
    /// splits. `end` is the exclusive upper bound for the keys of this node.
    fn fill_leaf<O: SortKey<Separator = B>>(
        &mut self,
        records: &mut Peekable<impl Iterator<Item = Record>>,
        end: Option<&O::Key>,
        insert: &mut impl FnMut(&mut Leaf, Record) -> Split<B>,
    ) -> Split<B> {
        match self {
            Node::Leaf(leaf) => {
                let leaf = Arc::make_mut(leaf);
                while let Some(record) =
                    records.next_if(|record| end.is_none_or(|end| O::compare(O::key(record), end).is_lt()))
                {
                    let split = insert(leaf, record);
                    if split.is_some() {
                        return split;
                    }
                }
                None
            }
            Node::Branch(branch) => {
                let branch = Arc::make_mut(branch);
                let at = branch.child::<O>(O::key(records.peek()?));
                let end = branch.separators.get(at).map(O::key_of).or(end);
                let split = branch.children[at].fill_leaf::<O>(records, end, insert);
                branch.live[at] = branch.children[at].live();
                split.and_then(|(separator, right)| branch.adopt(at, separator, right))
            }
        }
    }
}
