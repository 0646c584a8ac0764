//! Traverses one tree from its first leaf to its last, and checks it on the way.
//!
//! Invariants:
//! - Every key in a page is at or above the key that the parent has for this page, and below the key that the parent
//!   has for the next page. Keys ascend in each page, so they ascend in the whole tree.
//! - Keys and values follow in the order of their elements, without gaps. So no byte belongs to two rows.
use std::ops::Range;

use bytes::Bytes;

use super::{
    Damage,
    page::{
        BRANCH, BUCKET, ELEMENT_BYTES, HEADER_BYTES, Header, KEY_BYTES_MAX, LEAF, PageId, VALUE_BYTES_MAX, u32_at,
        u64_at,
    },
};

/// The largest number of branches above a leaf. A tree of 2^64 rows needs fewer.
const DEPTH_MAX: usize = 64;

/// A page with its overflow pages, or the leaf of a small bucket.
#[derive(Debug)]
pub(super) struct Page {
    pub bytes: Bytes,
    /// The page's offset in the file, in bytes.
    pub offset: u64,
    /// Whether this is the leaf of a small bucket. Such a leaf must fill the bucket's value.
    pub inline: bool,
}

/// The next item of a tree.
#[derive(Debug)]
pub(super) enum TreeItem {
    /// The tree needs this page. The caller passes it to [`Tree::enter`].
    Page(Pointer),
    Element(Element),
    End,
}

/// A reference to a page.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pointer {
    /// The offset of this reference in the file.
    pub offset: u64,
    pub id: PageId,
}

/// An element of the current leaf. `key` and `value` are ranges in the leaf's bytes.
#[derive(Debug)]
pub(super) struct Element {
    /// The offset of this element in the file.
    pub offset: u64,
    pub is_bucket: bool,
    pub key: Range<usize>,
    pub value: Range<usize>,
}

#[derive(Debug)]
pub(super) struct Tree {
    /// The pointer to the root page. `None` once that page has been requested.
    root: Option<Pointer>,
    /// The path from the root to the current leaf.
    branches: Vec<Branch>,
    leaf: Option<Leaf>,
}

#[derive(Debug)]
struct Branch {
    children: Vec<Child>,
    /// The index of the next child to visit.
    next: usize,
    bounds: Bounds,
}

#[derive(Debug)]
struct Child {
    key: Vec<u8>,
    page: Pointer,
}

/// The range of keys that a page may have: from `floor` up to, but excluding, `ceiling`.
#[derive(Debug, Clone, Default)]
struct Bounds {
    floor: Option<Vec<u8>>,
    ceiling: Option<Vec<u8>>,
}

#[derive(Debug)]
struct Leaf {
    page: Page,
    count: usize,
    next: usize,
    /// The offset where the key of the next element must begin.
    data: usize,
    /// The byte range of the previous element's key within the page. Empty before the first element.
    last: Range<usize>,
    bounds: Bounds,
}

impl Tree {
    pub fn new(root: Pointer) -> Tree {
        Tree { root: Some(root), branches: Vec::new(), leaf: None }
    }

    /// The tree of a small bucket, which is a single leaf.
    pub fn inline(page: Page) -> Result<Tree, Damage> {
        let mut tree = Tree { root: None, branches: Vec::new(), leaf: None };
        let header = Header::parse(&page.bytes);
        if (header.id, header.flags, header.overflow) != (0, LEAF, 0) {
            return Err(Damage::new(page.offset, format!("{header:?} is not the leaf of a small bucket")));
        }
        tree.enter(page)?;
        Ok(tree)
    }

    /// Returns the next item.
    pub fn advance(&mut self) -> Result<TreeItem, Damage> {
        if let Some(root) = self.root.take() {
            return Ok(TreeItem::Page(root));
        }
        if let Some(leaf) = &mut self.leaf {
            if let Some(element) = leaf.element()? {
                return Ok(TreeItem::Element(element));
            }
            self.leaf = None;
        }
        while let Some(branch) = self.branches.last_mut() {
            if let Some(child) = branch.children.get(branch.next) {
                branch.next += 1;
                return Ok(TreeItem::Page(child.page));
            }
            self.branches.pop();
        }
        Ok(TreeItem::End)
    }

    /// The bytes of the current leaf.
    pub fn leaf(&self) -> &Bytes {
        &self.leaf.as_ref().expect("the last item was an element of this leaf").page.bytes
    }

    /// The offset of the current leaf in the file.
    pub fn leaf_offset(&self) -> u64 {
        self.leaf.as_ref().expect("the last item was an element of this leaf").page.offset
    }

    /// Continues with the page that was requested. `page` includes its overflow pages, and the caller has checked the
    /// page id in its header.
    pub fn enter(&mut self, page: Page) -> Result<(), Damage> {
        let header = Header::parse(&page.bytes);
        let bounds = self.branches.last().map_or_else(Bounds::default, Branch::bounds);
        let (count, has_parent) = (usize::from(header.count), !self.branches.is_empty());
        let data = HEADER_BYTES + count * ELEMENT_BYTES;
        if data > page.bytes.len() {
            return Err(Damage::new(page.offset, format!("{count} elements do not fit in the page")));
        }
        if count == 0 && (header.flags == BRANCH || has_parent) {
            return Err(Damage::new(page.offset, "a page inside a tree is empty"));
        }
        // An empty page must have only zeros after its header, because bbolt fills the unused part of a page with
        // zeros.
        if count == 0 && page.bytes[data..].iter().take(ELEMENT_BYTES).any(|byte| *byte != 0) {
            return Err(Damage::new(page.offset, "a page without elements is not followed by zeros"));
        }
        match header.flags {
            BRANCH if self.branches.len() == DEPTH_MAX => {
                Err(Damage::new(page.offset, format!("the tree has more than {DEPTH_MAX} levels")))
            }
            BRANCH => {
                self.branches.push(Branch::parse(&page, count, bounds)?);
                Ok(())
            }
            LEAF => {
                self.leaf = Some(Leaf { page, count, next: 0, data, last: 0..0, bounds });
                Ok(())
            }
            flags => Err(Damage::new(page.offset, format!("a page with flags {flags:#x} cannot be part of a tree"))),
        }
    }
}

impl Branch {
    fn parse(page: &Page, count: usize, bounds: Bounds) -> Result<Branch, Damage> {
        let mut data = HEADER_BYTES + count * ELEMENT_BYTES;
        let mut children: Vec<Child> = Vec::with_capacity(count);
        for at in (HEADER_BYTES..).step_by(ELEMENT_BYTES).take(count) {
            let offset = page.offset + at as u64;
            let damage = |reason: &str| Damage::new(offset, reason);
            let (pos, length) = (u32_at(&page.bytes, at), u32_at(&page.bytes, at + 4));
            let key = data_range(&page.bytes, at, pos, data, length as usize).map_err(damage)?;
            data = key.end;
            let key = &page.bytes[key];
            check_key(key, children.last().map(|child| &child.key[..]), &bounds).map_err(damage)?;
            children.push(Child { key: key.to_vec(), page: Pointer { offset, id: u64_at(&page.bytes, at + 8) } });
        }
        Ok(Branch { children, next: 0, bounds })
    }

    /// Returns the range of keys that the child being visited may contain.
    fn bounds(&self) -> Bounds {
        let ceiling = self.children.get(self.next).map(|child| child.key.clone());
        Bounds {
            floor: Some(self.children[self.next - 1].key.clone()),
            ceiling: ceiling.or_else(|| self.bounds.ceiling.clone()),
        }
    }
}

impl Leaf {
    fn element(&mut self) -> Result<Option<Element>, Damage> {
        let bytes = &self.page.bytes;
        if self.next == self.count {
            return match self.page.inline && self.data != bytes.len() {
                true => {
                    Err(Damage::new(self.page.offset, "the leaf of a small bucket does not fill the bucket's value"))
                }
                false => Ok(None),
            };
        }
        let at = HEADER_BYTES + self.next * ELEMENT_BYTES;
        let offset = self.page.offset + at as u64;
        let damage = |reason: &str| Damage::new(offset, reason);
        let [flags, pos, key_length, value_length] = [0, 4, 8, 12].map(|field| u32_at(bytes, at + field));
        if flags & !BUCKET != 0 {
            return Err(Damage::new(offset, format!("an element has the unknown flags {flags:#x}")));
        }
        let (key_length, value_length) = (key_length as usize, value_length as usize);
        if value_length > VALUE_BYTES_MAX {
            return Err(damage("a value is too long"));
        }
        let data = data_range(bytes, at, pos, self.data, key_length + value_length).map_err(damage)?;
        let (key, value) = (data.start..data.start + key_length, data.start + key_length..data.end);
        let last = Some(&bytes[self.last.clone()]).filter(|last| !last.is_empty());
        check_key(&bytes[key.clone()], last, &self.bounds).map_err(damage)?;
        (self.next, self.data, self.last) = (self.next + 1, data.end, key.clone());
        Ok(Some(Element { offset, is_bucket: flags == BUCKET, key, value }))
    }
}

/// Returns the byte range in `page` of an element's data, which has `length` bytes. `at` is the element's offset, and
/// `pos` is relative to it. Fails unless the data begins at `expected` and ends within the page.
fn data_range(page: &[u8], at: usize, pos: u32, expected: usize, length: usize) -> Result<Range<usize>, &'static str> {
    if at + pos as usize != expected {
        return Err("an element does not continue where the one before it ends");
    }
    let range = expected..expected + length;
    if range.end > page.len() { Err("an element ends after its page") } else { Ok(range) }
}

fn check_key(key: &[u8], last: Option<&[u8]>, bounds: &Bounds) -> Result<(), &'static str> {
    if key.is_empty() {
        Err("a key is empty")
    } else if key.len() > KEY_BYTES_MAX {
        Err("a key is too long")
    } else if last.is_some_and(|last| last >= key) {
        Err("a key is not above the one before it")
    } else if last.is_none() && bounds.floor.as_deref().is_some_and(|floor| floor > key) {
        Err("a key is below the key of its page in the parent")
    } else if bounds.ceiling.as_deref().is_some_and(|ceiling| ceiling <= key) {
        Err("a key is not below the key of the next page in the parent")
    } else {
        Ok(())
    }
}
