//! bbolt's file format, in which etcd keeps its backend: buckets of rows, each bucket a B+tree of pages. bbolt defines
//! it in `internal/common/page.go` and `internal/common/meta.go`.
//!
//! ```text
//! file:    page 0 | page 1 | ... | page high_water-1 | unused
//! page:    id: u64 | flags: u16 | count: u16 | overflow: u32 | body      and `overflow` more pages of body
//!   meta:     pages 0 and 1; the valid one with the newer transaction counts
//!             magic: u32 | version: u32 | page size: u32 | 0: u32 | root: u64, 0: u64 | freelist: u64
//!             | high_water: u64 | transaction: u64 | FNV-1a of the fields before: u64
//!   branch:   count x (pos: u32 | key length: u32 | page: u64), then the keys
//!   leaf:     count x (flags: u32 | pos: u32 | key length: u32 | value length: u32), then keys and values
//!   freelist: count x page: u64; if count is 0xffff, the count is a u64 before them
//! ```
//!
//! All numbers are little-endian. A `pos` is relative to its own element. The keys and values follow in the order of
//! their elements, without gaps. The tree at the root is the directory: it has an element for each bucket. The value of
//! such an element is `root: u64 | sequence: u64`. If that root is 0, the bucket is small, and its only leaf follows in
//! the value.
//!
//! etcd on Linux stores no list of free pages (`freelist` is all ones). Pages that no tree reaches are free.
//!
//! Only meta pages have a checksum. The reader therefore checks all redundant information in the structure. It cannot
//! detect every changed byte in a key or a value. Such changes may be detected by the code that interprets the rows, or
//! by the checksum of the whole file that detcd keeps at [`CHECKSUM_PLACE`].
//!
//! This module does not know about files, caches and locks. It works on bytes in memory.
mod page;
mod reader;
mod tree;
mod writer;

use std::ops::Range;

#[cfg(test)]
mod tests;

pub use reader::{Next, Reader, Totals};
pub use writer::{Row, Rows, Source, TRANSACTION, Writer, value_offsets};

/// The byte range in which a file may store a checksum of all its pages. It lies in page 0, right after the meta. bbolt
/// ignores these bytes, and the writer leaves them zero.
pub const CHECKSUM_PLACE: Range<usize> = page::META_BYTES..page::META_BYTES + 16;

/// Damage in a bbolt file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("offset {offset}: {reason}")]
pub struct Damage {
    /// The offset in the file of the damaged element or page, in bytes.
    pub offset: u64,
    pub reason: String,
}

impl Damage {
    fn new(offset: u64, reason: impl Into<String>) -> Damage {
        Damage { offset, reason: reason.into() }
    }
}
