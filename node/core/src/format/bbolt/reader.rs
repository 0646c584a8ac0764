//! A pull parser for bbolt files. It needs only a few pages in memory, and it accepts any input: damage leads to an
//! error.
//!
//! ```text
//! loop {
//!     match reader.pull()? {
//!         Next::Bytes { offset, len } => reader.give(`len` bytes of the file from `offset` on),
//!         Next::Bucket(name) => ...,       buckets in ascending order, including empty ones
//!         Next::Row { bucket, key, value, .. } => ...,
//!         Next::End(totals) => break,
//!     }
//! }
//! ```
//!
//! The reader requests pages one by one. In a file that our writer wrote they are mostly in ascending order; in a file
//! that etcd wrote they may be anywhere. The caller should therefore read ahead in large chunks, cache some of them,
//! and return slices.
//!
//! Invariants:
//! - Each page is reached at most once. At the end every page below the high-water mark is either reached or free.
//! - Reading ends for any input, because each iteration consumes an element or a page that was not read before.
//! - Memory use depends only on how many bytes were read. A length or count in the file cannot increase it.
use bytes::Bytes;

use super::{
    Damage,
    page::{
        BUCKET_BYTES, FREELIST, HEADER_BYTES, Header, META_BYTES, Meta, PAGE_BYTES_MAX, PAGE_BYTES_MIN, PageId,
        PageSet, u64_at,
    },
    tree::{Element, Page, Pointer, Tree, TreeItem},
};

/// The result of [`Reader::pull`]: the next item of the file, or a request for more bytes.
#[derive(Debug)]
pub enum Next<'a> {
    /// The reader needs these bytes of the file. The caller passes them to [`Reader::give`].
    Bytes { offset: u64, len: usize },
    /// A bucket begins.
    Bucket(&'a [u8]),
    Row {
        bucket: &'a [u8],
        key: &'a [u8],
        value: &'a [u8],
        /// The offset of `value` in the file.
        offset: u64,
    },
    /// The whole file was read and is valid.
    End(Totals),
}

/// Totals over a whole file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Totals {
    pub buckets: u64,
    /// The number of rows in all buckets.
    pub rows: u64,
    /// The size of all pages below the high-water mark, in bytes: the file's size as etcd reports it.
    pub bytes: u64,
    /// The number of pages that no tree reaches. Our writer leaves no such pages, so if one of its files has any, the
    /// pointer to a tree's root is damaged.
    pub free_pages: u64,
    /// The transaction number in the newest meta page. It shows whether the file was changed after our writer created
    /// it.
    pub transaction: u64,
}

#[derive(Debug)]
pub struct Reader {
    file_bytes: u64,
    pending: Option<PendingRead>,
    given: Option<Bytes>,
    /// The result of parsing the first meta page. It is kept until the second meta page has been read.
    first: Result<Meta, Damage>,
    meta: Meta,
    reached: PageSet,
    /// The pages in the freelist, if the file has one.
    free: Option<PageSet>,
    directory: Tree,
    bucket: Option<Bucket>,
    totals: Totals,
}

#[derive(Debug)]
struct Bucket {
    name: Bytes,
    tree: Tree,
}

#[derive(Debug, Clone, Copy)]
struct PendingRead {
    offset: u64,
    len: usize,
    purpose: ReadPurpose,
}

#[derive(Debug, Clone, Copy)]
enum ReadPurpose {
    FirstMeta,
    /// The second meta page, whose offset in the file equals the page size. If the first meta is invalid, the real page
    /// size is unknown, and the reader tries every possible size.
    SecondMeta {
        page_bytes: usize,
    },
    /// A page of a tree or of the freelist. The reader first requests the page alone, to learn from its header how many
    /// overflow pages follow. Then it requests the page together with its overflow pages.
    Page {
        id: PageId,
        whole: bool,
    },
}

/// [`Next`] without borrowed data.
enum Item {
    Bytes { offset: u64, len: usize },
    Bucket,
    Row(Element),
    End(Totals),
}

impl Reader {
    /// Creates a reader. `file_bytes` is the size of the file without the checksum that follows a snapshot.
    pub fn new(file_bytes: u64) -> Reader {
        Reader {
            file_bytes,
            pending: Some(PendingRead { offset: 0, len: META_BYTES, purpose: ReadPurpose::FirstMeta }),
            given: None,
            first: Err(Damage::new(0, "meta page 0 was not read")),
            meta: Meta { page_bytes: PAGE_BYTES_MIN, root: 0, freelist: None, high_water: 0, transaction: 0 },
            reached: PageSet::default(),
            free: None,
            directory: Tree::new(Pointer { offset: 0, id: 0 }),
            bucket: None,
            totals: Totals::default(),
        }
    }

    /// The size of all pages below the high-water mark, in bytes; 0 until the metas are read. What follows in the file
    /// is unused.
    pub fn used_bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// See [`Totals::transaction`]; 0 until the metas are read.
    pub fn transaction(&self) -> u64 {
        self.meta.transaction
    }

    /// Passes the bytes that [`Reader::pull`] requested. Until this is called, `pull` keeps repeating its request.
    ///
    /// Panics if no bytes were requested, or if `bytes` does not have the requested length.
    pub fn give(&mut self, bytes: Bytes) {
        let pending = self.pending.expect("the reader requested bytes");
        assert_eq!(bytes.len(), pending.len, "length of the bytes at {}", pending.offset);
        self.given = Some(bytes);
    }

    /// Returns the next item. It must not be called again after an error or the end.
    pub fn pull(&mut self) -> Result<Next<'_>, Damage> {
        Ok(match self.step()? {
            Item::Bytes { offset, len } => Next::Bytes { offset, len },
            Item::Bucket => Next::Bucket(&self.bucket().name),
            Item::Row(element) => {
                let Bucket { name, tree } = self.bucket();
                let leaf = tree.leaf();
                let offset = tree.leaf_offset() + element.value.start as u64;
                Next::Row { bucket: name, key: &leaf[element.key], value: &leaf[element.value], offset }
            }
            Item::End(totals) => Next::End(totals),
        })
    }

    fn bucket(&self) -> &Bucket {
        self.bucket.as_ref().expect("a bucket is open")
    }

    fn step(&mut self) -> Result<Item, Damage> {
        loop {
            if let Some(PendingRead { offset, len, purpose }) = self.pending {
                if offset.checked_add(len as u64).is_none_or(|end| end > self.file_bytes) {
                    let reason = format!("{len} bytes are needed here, but the file ends at {}", self.file_bytes);
                    return Err(Damage::new(offset, reason));
                }
                let Some(bytes) = self.given.take() else { return Ok(Item::Bytes { offset, len }) };
                self.pending = None;
                self.take(purpose, offset, bytes)?;
            } else if let Some(bucket) = &mut self.bucket {
                match bucket.tree.advance()? {
                    TreeItem::Page(page) => self.request_page(page)?,
                    TreeItem::Element(element) if element.is_bucket => {
                        return Err(Damage::new(element.offset, "a bucket contains another bucket"));
                    }
                    TreeItem::Element(element) => {
                        self.totals.rows += 1;
                        return Ok(Item::Row(element));
                    }
                    TreeItem::End => self.bucket = None,
                }
            } else {
                match self.directory.advance()? {
                    TreeItem::Page(page) => self.request_page(page)?,
                    TreeItem::Element(element) => {
                        self.bucket = Some(self.open(element)?);
                        self.totals.buckets += 1;
                        return Ok(Item::Bucket);
                    }
                    TreeItem::End => return self.finish().map(Item::End),
                }
            }
        }
    }

    /// Processes bytes that were requested.
    fn take(&mut self, purpose: ReadPurpose, offset: u64, bytes: Bytes) -> Result<(), Damage> {
        match purpose {
            ReadPurpose::FirstMeta => {
                self.first = Meta::parse(&bytes, 0, 0);
                let page_bytes = self.first.as_ref().map_or(PAGE_BYTES_MIN, |meta| meta.page_bytes);
                self.request_second_meta(page_bytes)
            }
            ReadPurpose::SecondMeta { page_bytes } => {
                let second = Meta::parse(&bytes, 1, offset).and_then(|meta| match meta.page_bytes == page_bytes {
                    true => Ok(meta),
                    false => {
                        Err(Damage::new(offset, "meta page 1 is not at the offset that follows from its page size"))
                    }
                });
                match (self.first.clone(), second) {
                    (Ok(first), Ok(second)) if second.transaction > first.transaction => self.begin(second, offset),
                    (Ok(first), _) => self.begin(first, 0),
                    (Err(_), Ok(second)) => self.begin(second, offset),
                    (Err(_), Err(_)) => self.request_second_meta(page_bytes * 2),
                }
            }
            ReadPurpose::Page { id, whole } => self.take_page(id, whole, offset, bytes),
        }
    }

    fn request_second_meta(&mut self, page_bytes: usize) -> Result<(), Damage> {
        let offset = page_bytes as u64;
        let fits = page_bytes <= PAGE_BYTES_MAX && offset + META_BYTES as u64 <= self.file_bytes;
        match &self.first {
            Err(first) if !fits => Err(Damage::new(0, format!("no meta page is valid: {}", first.reason))),
            _ => {
                self.pending =
                    Some(PendingRead { offset, len: META_BYTES, purpose: ReadPurpose::SecondMeta { page_bytes } });
                Ok(())
            }
        }
    }

    /// Checks the chosen meta page against the file's size, and starts reading the pages that it points to. `offset` is
    /// the meta's offset in the file.
    fn begin(&mut self, meta: Meta, offset: u64) -> Result<(), Damage> {
        let file_pages = self.file_bytes / meta.page_bytes as u64;
        if meta.high_water > file_pages {
            let reason = format!("the meta counts {} pages, but the file has {file_pages}", meta.high_water);
            return Err(Damage::new(offset, reason));
        }
        if meta.high_water < 3 {
            return Err(Damage::new(offset, format!("a file of {} pages cannot hold a tree", meta.high_water)));
        }
        self.meta = meta;
        self.reached = PageSet::new(meta.high_water);
        self.totals.bytes = meta.high_water * meta.page_bytes as u64;
        self.reached.insert(0);
        self.reached.insert(1);
        self.directory = Tree::new(Pointer { offset, id: meta.root });
        match meta.freelist {
            Some(id) => self.request_page(Pointer { offset, id }),
            None => Ok(()),
        }
    }

    fn request_page(&mut self, Pointer { offset, id }: Pointer) -> Result<(), Damage> {
        let page_bytes = self.meta.page_bytes;
        if id < 2 || id >= self.meta.high_water {
            return Err(Damage::new(
                offset,
                format!("this points to page {id}, but there are {} pages", self.meta.high_water),
            ));
        }
        let purpose = ReadPurpose::Page { id, whole: false };
        self.pending = Some(PendingRead { offset: id * page_bytes as u64, len: page_bytes, purpose });
        Ok(())
    }

    fn take_page(&mut self, id: PageId, whole: bool, offset: u64, bytes: Bytes) -> Result<(), Damage> {
        let header = Header::parse(&bytes);
        if !whole {
            self.mark_reached(id, &header, offset)?;
            if header.overflow > 0 {
                let len = (header.overflow as usize + 1) * self.meta.page_bytes;
                self.pending = Some(PendingRead { offset, len, purpose: ReadPurpose::Page { id, whole: true } });
                return Ok(());
            }
        }
        if self.meta.freelist == Some(id) {
            return self.take_freelist(&header, offset, &bytes);
        }
        let page = Page { bytes, offset, inline: false };
        match &mut self.bucket {
            Some(bucket) => bucket.tree.enter(page),
            None => self.directory.enter(page),
        }
    }

    /// Marks a page and its overflow pages as reached.
    fn mark_reached(&mut self, id: PageId, header: &Header, offset: u64) -> Result<(), Damage> {
        if header.id != id {
            return Err(Damage::new(offset, format!("the header of page {id} has page number {}", header.id)));
        }
        let end = id + u64::from(header.overflow) + 1;
        if end > self.meta.high_water {
            let reason = format!(
                "page {id} has {} overflow pages, but there are only {} pages",
                header.overflow, self.meta.high_water
            );
            return Err(Damage::new(offset, reason));
        }
        for part in id..end {
            if !self.reached.insert(part) {
                return Err(Damage::new(offset, format!("page {part} is reached twice")));
            }
            if self.free.as_ref().is_some_and(|free| free.contains(part)) {
                return Err(Damage::new(offset, format!("page {part} is in use and also in the freelist")));
            }
        }
        Ok(())
    }

    fn take_freelist(&mut self, header: &Header, offset: u64, page: &[u8]) -> Result<(), Damage> {
        let damage = |at: usize, reason: String| Damage::new(offset + at as u64, reason);
        if header.flags != FREELIST {
            return Err(damage(0, format!("a page with flags {:#x} is not a freelist", header.flags)));
        }
        let room = (page.len() - HEADER_BYTES) / 8;
        let (start, count) = match header.count {
            u16::MAX => (HEADER_BYTES + 8, u64_at(page, HEADER_BYTES)),
            count => (HEADER_BYTES, u64::from(count)),
        };
        let room = room - (start - HEADER_BYTES) / 8;
        let count = usize::try_from(count).ok().filter(|count| *count <= room);
        let count = count.ok_or_else(|| damage(0, "the freelist does not fit in its page".into()))?;
        let mut free = PageSet::new(self.meta.high_water);
        for at in (start..).step_by(8).take(count) {
            let id = u64_at(page, at);
            if id < 2 || id >= self.meta.high_water {
                return Err(damage(
                    at,
                    format!("the freelist has page {id}, but there are {} pages", self.meta.high_water),
                ));
            }
            if !free.insert(id) {
                return Err(damage(at, format!("the freelist has page {id} twice")));
            }
            if self.reached.contains(id) {
                return Err(damage(at, format!("page {id} holds the freelist and is also in it")));
            }
        }
        self.free = Some(free);
        Ok(())
    }

    /// Opens the bucket that an element of the directory describes.
    fn open(&self, element: Element) -> Result<Bucket, Damage> {
        let damage = |reason: &str| Err(Damage::new(element.offset, reason));
        if !element.is_bucket {
            return damage("a row is outside of all buckets");
        }
        let leaf = self.directory.leaf();
        let (name, value) = (leaf.slice(element.key), leaf.slice(element.value.clone()));
        if value.len() < BUCKET_BYTES {
            return damage("a bucket has no root");
        }
        let tree = match u64_at(&value, 0) {
            0 if value.len() < BUCKET_BYTES + HEADER_BYTES => return damage("a small bucket has no leaf"),
            0 => {
                let offset = self.directory.leaf_offset() + (element.value.start + BUCKET_BYTES) as u64;
                Tree::inline(Page { bytes: value.slice(BUCKET_BYTES..), offset, inline: true })?
            }
            id if value.len() == BUCKET_BYTES => Tree::new(Pointer { offset: element.offset, id }),
            _ => return damage("a bucket has both a root and a leaf"),
        };
        Ok(Bucket { name, tree })
    }

    /// Checks that every page is accounted for, and returns the totals.
    fn finish(&mut self) -> Result<Totals, Damage> {
        let high_water = self.meta.high_water;
        if let Some(free) = &self.free {
            let lost = (2..high_water).find(|id| !self.reached.contains(*id) && !free.contains(*id));
            if let Some(id) = lost {
                let offset = id * self.meta.page_bytes as u64;
                return Err(Damage::new(offset, format!("page {id} is neither in use nor free")));
            }
        }
        self.totals.free_pages = high_water - self.reached.len();
        self.totals.transaction = self.meta.transaction;
        Ok(self.totals)
    }
}
