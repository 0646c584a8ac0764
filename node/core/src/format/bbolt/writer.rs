//! Writes a whole bbolt file in one go, strictly forward, from rows in ascending order.
//!
//! The meta pages come first, but they contain the root and the high-water mark, which are known only at the end. So
//! the writer goes through the rows twice: the first pass only measures them, the second one writes them. Both passes
//! take the same steps; in the first pass the pages have no bytes.
//!
//! ```text
//! meta | meta | leaf leaf leaf branch leaf leaf leaf branch branch | ... | directory
//! ```
//!
//! A branch is written as soon as it is full, so the writer keeps one unfinished page for each level of the tree. Its
//! memory does not grow with the file. The second pass can stop after any row. The writer owns its source, so it can
//! then move to another thread.
//!
//! Invariants:
//! - Equal sources give equal bytes, regardless of the size of the chunks.
//! - A source gives the same rows each time. If it does not, the writer panics, because the file would be damaged.
use super::page::{
    BRANCH, BUCKET, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, Header, KEY_BYTES_MAX, LEAF, Meta, PAGE_BYTES, PageId,
    VALUE_BYTES_MAX,
};

/// The size up to which the only leaf of a bucket is stored in the directory, in bytes (bbolt's value).
const INLINE_BYTES_MAX: usize = PAGE_BYTES / 4;
/// The target fill level of a leaf, in sixteenths of the size of its pages. If the next row does not fit into a leaf
/// that is less full than this, the leaf grows by an overflow page. Without this rule, rows the size of a third of a
/// page would leave much of each page empty.
const FILL_SIXTEENTHS: usize = 15;
/// Once the pages of a leaf add up to this many bytes, the leaf no longer grows just because it is poorly filled.
const LEAF_BYTES: usize = 4 * PAGE_BYTES;
/// The transaction number that our writer puts into the newer meta page: the bytes of "detcd" and a zero. bbolt's own
/// numbers never get so high, so a file that has this number is unchanged since our writer created it. The number is
/// even, so this meta is on page 0, and bbolt's next transaction overwrites page 1.
pub const TRANSACTION: u64 = u64::from_be_bytes(*b"\0\0detcd\0");

/// A row of a bucket.
pub trait Row {
    fn key(&self) -> &[u8];
    fn value_len(&self) -> usize;
    /// Appends the value.
    fn put_value(&self, out: &mut Vec<u8>);
}

pub type Rows<'a, R> = Box<dyn Iterator<Item = R> + 'a>;

/// Supplies the rows of a file, in ascending key order. A source must return the same rows each time it is asked.
pub trait Source {
    type Row<'a>: Row
    where
        Self: 'a;

    /// The names of the buckets, in ascending order.
    fn buckets(&self) -> &'static [&'static str];

    /// Returns the rows of `bucket` whose keys are greater than `after`, or all of its rows if `after` is `None`.
    fn rows<'a>(&'a self, bucket: &'static str, after: Option<&[u8]>) -> Rows<'a, Self::Row<'a>>;
}

/// Writes one file. See the module's documentation.
#[derive(Debug)]
pub struct Writer<S> {
    source: S,
    pages: Pages,
    /// The index of the current bucket among the source's buckets.
    bucket: usize,
    /// The key of the last row that was written in the current bucket.
    after: Option<Vec<u8>>,
    expected: Extent,
}

/// The two results that the meta pages need: the root page of the bucket directory, and the file's size in pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Extent {
    root: PageId,
    high_water: PageId,
}

impl<S: Source> Writer<S> {
    /// Creates a writer and runs the first pass, which measures all rows. Its cost grows with the number of rows.
    pub fn new(source: S) -> Writer<S> {
        let mut pages = Pages::new(None);
        for bucket in source.buckets() {
            source.rows(bucket, None).for_each(|row| pages.row(&row));
            pages.end_bucket(bucket);
        }
        let expected = pages.end();
        let Extent { root, high_water } = expected;
        let mut bytes = Vec::new();
        for id in 0..2 {
            let meta = Meta { page_bytes: PAGE_BYTES, root, freelist: None, high_water, transaction: TRANSACTION - id };
            meta.put(id, &mut bytes);
        }
        Writer { source, pages: Pages::new(Some(bytes)), bucket: 0, after: None, expected }
    }

    /// The file's size in bytes.
    pub fn total_len(&self) -> u64 {
        self.expected.high_water * PAGE_BYTES as u64
    }

    /// Returns the next chunk of the file, or `None` after the last one. A chunk has at least `at_least` bytes, except
    /// the last one.
    pub fn next_chunk(&mut self, at_least: usize) -> Option<Vec<u8>> {
        while let Some(name) = self.source.buckets().get(self.bucket) {
            let after = self.after.take();
            for row in self.source.rows(name, after.as_deref()) {
                self.pages.row(&row);
                if self.pages.written() >= at_least.max(1) {
                    self.after = Some(row.key().to_vec());
                    return self.pages.take();
                }
            }
            self.pages.end_bucket(name);
            self.bucket += 1;
            if self.bucket == self.source.buckets().len() {
                assert_eq!(self.pages.end(), self.expected, "the source changed between the passes");
            }
        }
        self.pages.take()
    }
}

/// Finds where the rows of `bucket` are in the file that a [`Writer`] makes of `source`. Returns the offset of the
/// value of each row that `is_wanted` accepts, in the order of the rows.
///
/// A bucket that is small enough to be stored in the directory gives no offsets.
pub fn value_offsets<'a, S: Source>(source: &'a S, bucket: &str, is_wanted: impl Fn(&S::Row<'a>) -> bool) -> Vec<u64> {
    let mut pages = Pages::new(None);
    for name in source.buckets() {
        for row in source.rows(name, None) {
            pages.row(&row);
            if *name == bucket && is_wanted(&row) {
                let leaf = &mut pages.leaf;
                leaf.wanted.push(leaf.bytes - leaf.data_offset() - row.value_len());
            }
        }
        pages.end_bucket(name);
    }
    pages.offsets
}

/// Builds the pages of a file one after the other.
#[derive(Debug)]
struct Pages {
    /// The output that has not been returned to the caller yet. `None` in the first pass, which only measures sizes.
    out: Option<Vec<u8>>,
    next: PageId,
    leaf: Leaf,
    /// The unfinished branches above the leaf, lowest level first.
    branches: Vec<Branch>,
    directory: Leaf,
    /// The results of [`value_offsets`] so far.
    offsets: Vec<u64>,
}

/// An unfinished leaf.
#[derive(Debug, Default)]
struct Leaf {
    count: usize,
    /// The size of the leaf including header and elements.
    bytes: usize,
    first: Vec<u8>,
    /// The leaf's elements in their file encoding, except that each `pos` is still an offset into `data`.
    elements: Vec<u8>,
    data: Vec<u8>,
    /// The offsets among the keys and values at which the values for [`value_offsets`] begin.
    wanted: Vec<usize>,
}

/// An unfinished branch.
#[derive(Debug, Default)]
struct Branch {
    children: Vec<PageId>,
    /// The end of each child's key in `keys`.
    ends: Vec<usize>,
    keys: Vec<u8>,
}

impl Pages {
    fn new(out: Option<Vec<u8>>) -> Pages {
        Pages {
            out,
            next: 2,
            leaf: Leaf::default(),
            branches: Vec::new(),
            directory: Leaf::default(),
            offsets: Vec::new(),
        }
    }

    fn written(&self) -> usize {
        self.out.as_ref().map_or(0, Vec::len)
    }

    /// Takes the output written since the last call. The new buffer gets a little more capacity than this chunk needed,
    /// because chunk sizes vary by up to one leaf.
    fn take(&mut self) -> Option<Vec<u8>> {
        let out = self.out.as_mut().filter(|out| !out.is_empty())?;
        let room = Vec::with_capacity(out.len() + out.len() / 8);
        Some(std::mem::replace(out, room))
    }

    fn row(&mut self, row: &impl Row) {
        let value_len = row.value_len();
        if self.leaf.is_full(row.key().len() + value_len) {
            self.end_leaf();
        }
        self.leaf.push(0, row.key(), value_len, self.out.is_some().then_some(|out: &mut Vec<u8>| row.put_value(out)));
    }

    /// Ends the current bucket and adds it to the directory.
    fn end_bucket(&mut self, name: &str) {
        let mut value = Vec::with_capacity(BUCKET_BYTES);
        if self.branches.is_empty() && self.leaf.count == 0 {
            self.leaf.bytes = HEADER_BYTES; // An empty bucket has an empty leaf.
        }
        if self.branches.is_empty() && self.leaf.bytes <= INLINE_BYTES_MAX {
            let leaf = std::mem::take(&mut self.leaf);
            value.resize(BUCKET_BYTES, 0);
            match self.out {
                Some(_) => leaf.put(0, 0, &mut value),
                None => value.resize(BUCKET_BYTES + leaf.bytes, 0),
            }
        } else {
            let root = self.end_tree();
            value.extend_from_slice(&root.to_le_bytes());
            value.resize(BUCKET_BYTES, 0);
        }
        let put = self.out.is_some().then_some(|out: &mut Vec<u8>| out.extend_from_slice(&value));
        self.directory.push(BUCKET, name.as_bytes(), value.len(), put);
    }

    /// Writes the directory of buckets, which ends the file. Returns the directory's page and the file's size in pages.
    fn end(&mut self) -> Extent {
        let root = self.next;
        let directory = std::mem::take(&mut self.directory);
        self.put_leaf(&directory);
        Extent { root, high_water: self.next }
    }

    /// Ends all unfinished pages of the current tree and returns its root.
    fn end_tree(&mut self) -> PageId {
        if self.leaf.count > 0 {
            self.end_leaf();
        }
        let mut level = 0;
        loop {
            let top = level + 1 == self.branches.len();
            if let ([root], true) = (&self.branches[level].children[..], top) {
                let root = *root;
                self.branches.clear();
                return root;
            }
            if !self.branches[level].children.is_empty() {
                self.end_branch(level);
            }
            level += 1;
        }
    }

    fn end_leaf(&mut self) {
        let mut leaf = std::mem::take(&mut self.leaf);
        let id = self.put_leaf(&leaf);
        let data = id * PAGE_BYTES as u64 + leaf.data_offset() as u64;
        self.offsets.extend(leaf.wanted.drain(..).map(|offset| data + offset as u64));
        self.add_child(0, &leaf.first, id);
        leaf.clear();
        self.leaf = leaf; // Reuse the leaf's memory.
    }

    fn put_leaf(&mut self, leaf: &Leaf) -> PageId {
        let (id, pages) = (self.next, leaf.bytes.max(1).div_ceil(PAGE_BYTES));
        if let Some(out) = &mut self.out {
            let end = out.len() + pages * PAGE_BYTES;
            leaf.put(id, pages as u32 - 1, out);
            out.resize(end, 0);
        }
        self.next += pages as u64;
        id
    }

    /// Adds page `id`, whose first key is `first`, as a child of the unfinished branch at `level`.
    fn add_child(&mut self, level: usize, first: &[u8], id: PageId) {
        if level == self.branches.len() {
            self.branches.push(Branch::default());
        }
        if self.branches[level].is_full(first.len()) {
            self.end_branch(level);
        }
        self.branches[level].push(first, id);
    }

    fn end_branch(&mut self, level: usize) {
        let branch = std::mem::take(&mut self.branches[level]);
        let (id, pages) = (self.next, branch.bytes().div_ceil(PAGE_BYTES));
        if let Some(out) = &mut self.out {
            let end = out.len() + pages * PAGE_BYTES;
            branch.put(id, pages as u32 - 1, out);
            out.resize(end, 0);
        }
        self.next += pages as u64;
        self.add_child(level + 1, branch.first(), id);
    }
}

impl Leaf {
    /// Whether this leaf should be ended, so that the next row, which has `more` bytes, starts a new leaf.
    fn is_full(&self, more: usize) -> bool {
        let room = self.bytes.next_multiple_of(PAGE_BYTES);
        let fits = self.bytes + ELEMENT_BYTES + more <= room;
        let well_filled = self.bytes * 16 >= room * FILL_SIXTEENTHS || room >= LEAF_BYTES;
        self.count > 0 && !fits && well_filled
    }

    /// Adds an element. The callback `put` appends the element's value. It is `None` in the first pass, which only
    /// measures sizes.
    fn push(&mut self, flags: u32, key: &[u8], value_len: usize, put: Option<impl FnOnce(&mut Vec<u8>)>) {
        assert!((1..=KEY_BYTES_MAX).contains(&key.len()), "a key of {} bytes", key.len());
        assert!(value_len <= VALUE_BYTES_MAX, "a value of {value_len} bytes");
        if self.count == 0 {
            self.bytes = HEADER_BYTES;
            self.first.extend_from_slice(key);
        }
        self.count += 1;
        self.bytes += ELEMENT_BYTES + key.len() + value_len;
        let Some(put) = put else { return };
        let pos = self.data.len();
        self.data.extend_from_slice(key);
        put(&mut self.data);
        assert_eq!(self.data.len(), pos + key.len() + value_len, "put_value must append value_len bytes");
        for number in [flags, pos as u32, key.len() as u32, value_len as u32] {
            self.elements.extend_from_slice(&number.to_le_bytes());
        }
    }

    /// The offset in the leaf at which the keys and values begin.
    fn data_offset(&self) -> usize {
        HEADER_BYTES + self.count * ELEMENT_BYTES
    }

    fn clear(&mut self) {
        (self.count, self.bytes) = (0, 0);
        [&mut self.first, &mut self.elements, &mut self.data].into_iter().for_each(Vec::clear);
    }

    fn put(&self, id: PageId, overflow: u32, out: &mut Vec<u8>) {
        let count = u16::try_from(self.count).expect("a leaf has less than 65,536 elements");
        Header { id, flags: LEAF, count, overflow }.put(out);
        for (at, element) in self.elements.chunks_exact(ELEMENT_BYTES).enumerate() {
            let (flags, pos, lengths) = (&element[..4], &element[4..8], &element[8..]);
            let pos = u32::from_le_bytes(pos.try_into().expect("four bytes"));
            let elements_left = (self.count - at) * ELEMENT_BYTES;
            out.extend_from_slice(flags);
            out.extend_from_slice(&(pos + elements_left as u32).to_le_bytes());
            out.extend_from_slice(lengths);
        }
        out.extend_from_slice(&self.data);
    }
}

impl Branch {
    fn bytes(&self) -> usize {
        HEADER_BYTES + self.children.len() * ELEMENT_BYTES + self.keys.len()
    }

    /// Whether this branch should be ended, so that the next child, whose key has `more` bytes, starts a new branch. A
    /// branch always gets at least two children, because otherwise the levels would never narrow to a single root.
    fn is_full(&self, more: usize) -> bool {
        self.children.len() >= 2 && self.bytes() + ELEMENT_BYTES + more > PAGE_BYTES
    }

    fn push(&mut self, first: &[u8], id: PageId) {
        self.children.push(id);
        self.keys.extend_from_slice(first);
        self.ends.push(self.keys.len());
    }

    fn first(&self) -> &[u8] {
        &self.keys[..self.ends[0]]
    }

    fn put(&self, id: PageId, overflow: u32, out: &mut Vec<u8>) {
        let count = self.children.len();
        let header = Header { id, flags: BRANCH, count: count as u16, overflow };
        header.put(out);
        let mut start = 0;
        for (at, (child, end)) in self.children.iter().zip(&self.ends).enumerate() {
            let pos = (count - at) * ELEMENT_BYTES + start;
            out.extend_from_slice(&(pos as u32).to_le_bytes());
            out.extend_from_slice(&((end - start) as u32).to_le_bytes());
            out.extend_from_slice(&child.to_le_bytes());
            start = *end;
        }
        out.extend_from_slice(&self.keys);
    }
}
