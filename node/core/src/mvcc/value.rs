//! The value of a record, which is either in memory or in a checkpoint's file.
//!
//! A short value is part of its record, and always stays in memory. A long one starts in memory too. Once a checkpoint
//! has it, [`LongValue::move_to`] frees the memory, and from then on it is read from that file. This happens in place,
//! so it affects all clones of the store, and the replica need not know of it: the bytes of a value never change.
use std::{
    cmp::Ordering,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::footprint::allocated;

/// A value of at least this many bytes is long. For a shorter one, the reference to a file would save little memory.
pub const LONG_VALUE_BYTES: usize = 512;

/// See [`long_values_in_memory`].
static IN_MEMORY: AtomicU64 = AtomicU64::new(0);

/// Returns the bytes of memory that the long values of this process take, including those that only a backup or a
/// recording still needs. No output of a replica depends on it.
pub fn long_values_in_memory() -> u64 {
    IN_MEMORY.load(Relaxed)
}

/// A file that holds long values, and that never changes. A store cannot do without any of its values, so neither
/// method returns if the file has failed.
pub trait ValueFile: Send + Sync {
    /// Appends the `len` bytes at `offset` to `out`.
    fn read(&self, offset: u64, len: usize, out: &mut Vec<u8>);

    /// Reports that the value at `offset` does not match its checksum.
    fn damaged(&self, offset: u64) -> !;
}

/// A reference to a value.
#[derive(Clone, Copy)]
pub enum Value<'a> {
    Bytes(&'a [u8]),
    Long(&'a LongValue),
}

/// A value that can move to a file. Clones refer to the same value.
#[derive(Clone)]
pub struct LongValue(Arc<Shared>);

struct Shared {
    len: usize,
    location: Mutex<Location>,
}

#[derive(Clone)]
enum Location {
    Memory(Arc<[u8]>),
    File { file: Arc<dyn ValueFile>, offset: u64, checksums: Checksums },
}

#[derive(Clone, Copy)]
struct Checksums {
    /// The checksum of the first [`LONG_VALUE_BYTES`], which decide most comparisons.
    start: u32,
    whole: u32,
}

impl Value<'_> {
    /// Returns the length in bytes, without reading the value.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Value::Bytes(bytes) => bytes.len(),
            Value::Long(long) => long.0.len,
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Appends the bytes to `out`.
    #[inline]
    pub fn put(self, out: &mut Vec<u8>) {
        match self {
            Value::Bytes(bytes) => out.extend_from_slice(bytes),
            Value::Long(long) => long.put(out),
        }
    }

    /// Calls `read` with the bytes. They are not copied if they are in memory.
    #[inline]
    pub fn with<T>(self, read: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Value::Bytes(bytes) => read(bytes),
            Value::Long(long) => read(&long.bytes()),
        }
    }

    /// Calls `read` with the first `len` bytes, or with all if there are fewer. Little of a file is read for a small
    /// `len`, however long the value is.
    pub fn with_start<T>(self, len: usize, read: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Value::Long(long) if len <= LONG_VALUE_BYTES => read(&long.start()[..len]),
            _ => self.with(|bytes| read(&bytes[..len.min(bytes.len())])),
        }
    }

    pub fn to_vec(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.len());
        self.put(&mut bytes);
        bytes
    }

    /// Compares the bytes of two values.
    pub fn compare(self, other: Value<'_>) -> Ordering {
        let up_to = |len| self.with_start(len, |own| other.with_start(len, |other| own.cmp(other)));
        match self.len().min(other.len()) {
            ..LONG_VALUE_BYTES => up_to(LONG_VALUE_BYTES),
            _ => up_to(LONG_VALUE_BYTES).then_with(|| up_to(usize::MAX)),
        }
    }
}

impl LongValue {
    /// The bytes of memory that a long value takes even when it is in a file.
    pub(super) const REFERENCE_BYTES: u64 = allocated(2 * size_of::<usize>() + size_of::<Shared>());

    pub(super) fn new(bytes: &[u8]) -> LongValue {
        LongValue(Arc::new(Shared { len: bytes.len(), location: Mutex::new(Location::in_memory(bytes)) }))
    }

    /// Refers to `bytes`, which are at `offset` in the file.
    pub(super) fn in_file(file: &Arc<dyn ValueFile>, offset: u64, bytes: &[u8]) -> LongValue {
        let location = Location::File { file: file.clone(), offset, checksums: Checksums::of(bytes) };
        LongValue(Arc::new(Shared { len: bytes.len(), location: Mutex::new(location) }))
    }

    /// Lets go of the memory or the file that has held the value so far. The value must be at `offset` in `file`.
    pub(super) fn move_to(&self, file: &Arc<dyn ValueFile>, offset: u64) {
        let checksums = match self.location() {
            Location::Memory(bytes) => Checksums::of(&bytes),
            Location::File { checksums, .. } => checksums,
        };
        let old = std::mem::replace(&mut *self.0.lock(), Location::File { file: file.clone(), offset, checksums });
        old.release();
    }

    /// Lets go of the file that has held the value so far.
    pub(super) fn move_to_memory(&self) {
        let location = Location::in_memory(&self.bytes());
        std::mem::replace(&mut *self.0.lock(), location).release();
    }

    pub(super) fn bytes(&self) -> Bytes {
        match self.location() {
            Location::Memory(bytes) => Bytes::from_owner(bytes),
            Location::File { .. } => Value::Long(self).to_vec().into(),
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self.location() {
            Location::Memory(bytes) => out.extend_from_slice(&bytes),
            Location::File { file, offset, checksums } => {
                read_checked(&*file, offset, self.0.len, checksums.whole, out)
            }
        }
    }

    /// Returns the first [`LONG_VALUE_BYTES`].
    fn start(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(LONG_VALUE_BYTES);
        match self.location() {
            Location::Memory(bytes) => out.extend_from_slice(&bytes[..LONG_VALUE_BYTES]),
            Location::File { file, offset, checksums } => {
                read_checked(&*file, offset, LONG_VALUE_BYTES, checksums.start, &mut out);
            }
        }
        out
    }

    /// Returns a copy of the location, so that no lock is held while the value is read.
    fn location(&self) -> Location {
        self.0.lock().clone()
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Location> {
        self.location.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.lock().release();
    }
}

impl Location {
    fn in_memory(bytes: &[u8]) -> Location {
        IN_MEMORY.fetch_add(memory_of(bytes), Relaxed);
        Location::Memory(bytes.into())
    }

    /// Records that a value is no longer kept here.
    fn release(&self) {
        if let Location::Memory(bytes) = self {
            IN_MEMORY.fetch_sub(memory_of(bytes), Relaxed);
        }
    }
}

fn memory_of(bytes: &[u8]) -> u64 {
    allocated(2 * size_of::<usize>() + bytes.len())
}

impl Checksums {
    fn of(bytes: &[u8]) -> Checksums {
        Checksums { start: checksum_of(&bytes[..LONG_VALUE_BYTES]), whole: checksum_of(bytes) }
    }
}

fn read_checked(file: &dyn ValueFile, offset: u64, len: usize, checksum: u32, out: &mut Vec<u8>) {
    let start = out.len();
    file.read(offset, len, out);
    if checksum_of(&out[start..]) != checksum {
        file.damaged(offset);
    }
}

fn checksum_of(bytes: &[u8]) -> u32 {
    xxh3_64(bytes) as u32
}

impl Default for Value<'_> {
    fn default() -> Self {
        Value::Bytes(&[])
    }
}

impl<'a> From<&'a [u8]> for Value<'a> {
    fn from(bytes: &'a [u8]) -> Value<'a> {
        Value::Bytes(bytes)
    }
}

impl PartialEq for Value<'_> {
    /// Values of different lengths are not read.
    fn eq(&self, other: &Value<'_>) -> bool {
        self.len() == other.len() && self.compare(*other).is_eq()
    }
}

impl Eq for Value<'_> {}

impl fmt::Debug for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.with(|bytes| bytes.fmt(f))
    }
}

/// A file in memory, which panics if it is damaged.
#[cfg(test)]
impl ValueFile for Bytes {
    fn read(&self, offset: u64, len: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self[offset as usize..][..len]);
    }

    fn damaged(&self, offset: u64) -> ! {
        panic!("the value at {offset} is damaged")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALUE: [u8; 2 * LONG_VALUE_BYTES] = [7; 2 * LONG_VALUE_BYTES];

    /// Returns a file that has the value at offset 4. If `wrong` is given, that byte of the value is damaged.
    fn file(wrong: Option<usize>) -> Arc<dyn ValueFile> {
        let mut bytes = [&[0; 4][..], &VALUE].concat();
        wrong.into_iter().for_each(|at| bytes[4 + at] ^= 1);
        Arc::new(Bytes::from(bytes))
    }

    #[test]
    fn a_value_and_its_clones_let_go_of_the_old_file_when_it_moves() {
        let value = LongValue::new(&VALUE);
        let clone = value.clone();
        let first = file(None);
        value.move_to(&first, 4);
        assert_eq!((&clone.bytes()[..], Arc::strong_count(&first)), (&VALUE[..], 2));
        value.move_to(&file(None), 4);
        assert_eq!((&clone.bytes()[..], Arc::strong_count(&first)), (&VALUE[..], 1));
    }

    /// The checksum is not computed anew for each file, so a wrong copy cannot become the truth.
    #[test]
    #[should_panic(expected = "the value at 4 is damaged")]
    fn a_wrong_copy_is_never_returned() {
        let value = LongValue::in_file(&file(None), 4, &VALUE);
        value.move_to(&file(Some(VALUE.len() - 1)), 4);
        value.bytes();
    }

    #[test]
    #[should_panic(expected = "the value at 4 is damaged")]
    fn a_wrong_start_decides_no_comparison() {
        Value::Long(&LongValue::in_file(&file(Some(0)), 4, &VALUE)).compare(Value::Bytes(b"short"));
    }

    #[test]
    fn a_comparison_reads_the_rest_of_a_value_only_if_the_start_is_equal() {
        let damaged_rest = LongValue::in_file(&file(Some(LONG_VALUE_BYTES)), 4, &VALUE);
        assert!(Value::Long(&damaged_rest).compare(Value::Bytes(&VALUE[..LONG_VALUE_BYTES - 1])).is_gt());
        assert!(Value::Long(&damaged_rest).compare(Value::Bytes(&[8; LONG_VALUE_BYTES])).is_lt());
        let value = LongValue::in_file(&file(None), 4, &VALUE);
        for len in [LONG_VALUE_BYTES, VALUE.len(), VALUE.len() + 1] {
            assert_eq!(Value::Long(&value).compare(Value::Bytes(&vec![7; len])), VALUE.len().cmp(&len));
        }
    }
}
