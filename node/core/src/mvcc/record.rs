//! A record: one version of one key, in a single allocation. Most of a node's memory is used by records.
//!
//! ```text
//! | references | position | previous | length of key | length of the rest | key | created, version, lease | value |
//! ```
//!
//! The last three numbers are varints. The revision of creation is stored as the distance to the record's own revision.
//! So these numbers take three bytes in most records. A record shares no memory with the request that wrote it or with
//! other records, so dropping it frees all of its memory.
use std::fmt;

use bytes::Bytes;
use triomphe::{Arc, HeaderWithLength, ThinArc, UniqueArc};

use super::Position;
use crate::types::{LeaseId, Revision};

/// One version of one key; see the module's documentation. A clone refers to the same allocation. A deletion is also a
/// record: a tombstone has `version` 0 and no fields but the key.
#[derive(Clone)]
pub struct Record(ThinArc<Head, u8>);

#[derive(Debug, Clone, Copy)]
struct Head {
    position: Position,
    previous: Position,
    key_bytes: u32,
}

/// The content of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Fields<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub position: Position,
    /// The revision at which the key was created. A put after a deletion creates the key again.
    pub created: Revision,
    /// The number of puts since the key was created, counting from 1; 0 for a tombstone.
    pub version: i64,
    pub lease: LeaseId,
    /// The position of the version before this one, or [`Position::default`] if there was none.
    pub previous: Position,
}

/// The largest size of three varints.
const NUMBERS_BYTES_MAX: usize = 30;

impl Record {
    pub fn new(fields: &Fields<'_>) -> Record {
        let mut space = [0; NUMBERS_BYTES_MAX];
        let numbers = [fields.position.main.wrapping_sub(fields.created.0), fields.version, fields.lease.0];
        let len = numbers.into_iter().fold(0, |at, number| at + put_varint(number as u64, &mut space[at..]));
        let key_bytes = u32::try_from(fields.key.len()).expect("a key is smaller than a request, which is below 4 GiB");
        let head = Head { position: fields.position, previous: fields.previous, key_bytes };
        Record(allocate(head, [fields.key, &space[..len], fields.value]))
    }

    #[inline]
    pub fn fields(&self) -> Fields<'_> {
        let Head { position, previous, .. } = *self.head();
        let (key, mut rest) = self.0.slice.split_at(self.head().key_bytes as usize);
        let mut number = || take_varint(&mut rest) as i64;
        let [back, version, lease] = [number(), number(), number()];
        let created = Revision(position.main.wrapping_sub(back));
        Fields { key, value: rest, position, created, version, lease: LeaseId(lease), previous }
    }

    /// Brings records into the processor's cache. It waits for all of them at once, and not for one after another.
    pub(super) fn prefetch<'a>(records: impl IntoIterator<Item = &'a Record>) {
        std::hint::black_box(records.into_iter().fold(0, |all, record| all | record.head().key_bytes));
    }

    fn head(&self) -> &Head {
        &self.0.header.header
    }

    pub fn key(&self) -> &[u8] {
        &self.0.slice[..self.head().key_bytes as usize]
    }

    pub fn value(&self) -> &[u8] {
        self.fields().value
    }

    /// The value without a copy. It keeps the record in memory.
    pub fn value_bytes(&self) -> Bytes {
        struct Value(Record);
        impl AsRef<[u8]> for Value {
            fn as_ref(&self) -> &[u8] {
                self.0.value()
            }
        }
        Bytes::from_owner(Value(self.clone()))
    }

    pub fn position(&self) -> &Position {
        &self.head().position
    }

    pub fn previous(&self) -> Position {
        self.head().previous
    }

    pub fn created(&self) -> Revision {
        self.fields().created
    }

    pub fn version(&self) -> i64 {
        self.fields().version
    }

    pub fn lease(&self) -> LeaseId {
        self.fields().lease
    }

    pub fn modified(&self) -> Revision {
        Revision(self.head().position.main)
    }

    pub fn is_tombstone(&self) -> bool {
        self.version() == 0 && !self.is_bump()
    }

    /// Whether this is a bump record, which only raises the revision. Its key is empty, which no client can write. See
    /// [`super::row`].
    pub(super) fn is_bump(&self) -> bool {
        self.head().key_bytes == 0
    }

    /// The approximate size of the record in etcd's backend, in bytes. A quota counts it.
    pub(super) fn stored_bytes(&self) -> u64 {
        let Fields { key, value, .. } = self.fields();
        (key.len() + value.len() + 64) as u64
    }

    /// Sets `previous`. There must be no other reference to the record.
    pub(super) fn set_previous(&mut self, previous: Position) {
        self.0.with_arc_mut(|arc| {
            let record = Arc::get_mut(arc).expect("only the loader refers to the record");
            record.header_mut().previous = previous;
        });
    }
}

/// Returns the length. This and [`take_varint`] are much faster than prost's, which must expect any bytes in any buffer.
fn put_varint(mut number: u64, out: &mut [u8]) -> usize {
    let mut len = 0;
    while number >= 0x80 {
        out[len] = number as u8 | 0x80;
        number >>= 7;
        len += 1;
    }
    out[len] = number as u8;
    len + 1
}

#[inline]
fn take_varint(bytes: &mut &[u8]) -> u64 {
    let mut number = 0;
    let mut shift = 0;
    loop {
        let byte = *bytes.split_off_first().expect("`put_varint` wrote the number");
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return number;
        }
        shift += 7;
    }
}

/// An allocation with a head and these parts, one after another. Each byte is copied once.
fn allocate(head: Head, parts: [&[u8]; 3]) -> ThinArc<Head, u8> {
    let size = parts.iter().map(|part| part.len()).sum();
    let mut new = UniqueArc::from_header_and_uninit_slice(HeaderWithLength::new(head, size), size);
    let mut rest = &mut new.slice;
    for part in parts {
        let (room, after) = rest.split_at_mut(part.len());
        room.write_copy_of_slice(part);
        rest = after;
    }
    assert!(rest.is_empty());
    // SAFETY: the parts have filled the whole slice.
    Arc::into_thin(unsafe { new.assume_init_slice_with_header() }.shareable())
}

impl PartialEq for Record {
    fn eq(&self, other: &Record) -> bool {
        self.fields() == other.fields()
    }
}

impl Eq for Record {}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        self.fields().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    fn position() -> impl Strategy<Value = Position> {
        (any::<i64>(), any::<u32>()).prop_map(|(main, sub)| Position { main, sub })
    }

    proptest! {
        #[test]
        fn a_record_returns_the_fields_it_was_created_with(
            (key, value) in (vec(any::<u8>(), 0..40), vec(any::<u8>(), 0..300)),
            (position, previous, later) in (position(), position(), position()),
            [created, version, lease] in any::<[i64; 3]>(),
        ) {
            let (key, value) = (&key[..], &value[..]);
            let (created, lease) = (Revision(created), LeaseId(lease));
            let fields = Fields { key, value, position, created, version, lease, previous };
            let mut record = Record::new(&fields);
            prop_assert_eq!(record.fields(), fields);
            prop_assert_eq!((record.key(), record.value()), (key, value));
            prop_assert_eq!(record.clone().value_bytes(), value);
            record.set_previous(later);
            prop_assert_eq!(record.fields(), Fields { previous: later, ..fields });
        }
    }

    #[test]
    fn a_record_has_a_header_of_28_bytes() {
        assert_eq!(size_of::<Record>(), size_of::<usize>());
        assert_eq!(size_of::<Head>(), 28);
    }
}
