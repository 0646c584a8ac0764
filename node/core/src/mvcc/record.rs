//! A record: one version of one key, in a single allocation. Most of a node's memory is used by records.
//!
//! ```text
//! | references | position | previous | length of key | length of the rest | key | created, version, lease | value |
//! ```
//!
//! The last three numbers are varints. The revision of creation is stored as the distance to the record's own revision.
//! So these numbers take three bytes in most records. A record shares no memory with the request that wrote it.
//!
//! A put with `ignore_value` keeps the old value of its key, so a small transaction could copy gigabytes. To avoid
//! these copies, the record of such a put refers to the record that owns the value.
use std::fmt;

use bytes::Bytes;
use triomphe::{Arc, HeaderWithLength, ThinArc, UniqueArc};

use super::Position;
use crate::types::{LeaseId, Revision};

/// One version of one key; see the module's documentation. A clone refers to the same allocation. A deletion is also a
/// record: a tombstone has `version` 0 and no fields but the key.
#[derive(Clone)]
pub struct Record(ThinArc<Head, u8>);

enum Head {
    OwnValue(Place),
    /// The head of a record that has no value of its own, and shares the value of the `Record` in the box. The box
    /// keeps this variant from making the head of every record larger.
    KeptValue(Box<(Place, Record)>),
}

#[derive(Clone, Copy)]
struct Place {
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
/// A put with `ignore_value` copies the old value instead of sharing it if the value has at most this many bytes. Such
/// a copy takes no more memory than a reference.
const COPIED_BYTES_MAX: usize = 48;

impl Record {
    pub fn new(fields: &Fields<'_>) -> Record {
        Record::with_head(fields, Head::OwnValue)
    }

    /// Makes a record from `fields`, whose value must equal this record's value. A long value is shared, not copied.
    pub(super) fn with_same_value(&self, fields: &Fields<'_>) -> Record {
        let owner = match &self.0.header.header {
            _ if fields.value.len() <= COPIED_BYTES_MAX => return Record::new(fields),
            Head::OwnValue(_) => self,
            Head::KeptValue(kept) => &kept.1,
        };
        Record::with_head(&Fields { value: &[], ..*fields }, |place| Head::KeptValue(Box::new((place, owner.clone()))))
    }

    fn with_head(fields: &Fields<'_>, head: impl FnOnce(Place) -> Head) -> Record {
        let mut space = [0; NUMBERS_BYTES_MAX];
        let numbers = [fields.position.main.wrapping_sub(fields.created.0), fields.version, fields.lease.0];
        let len = numbers.into_iter().fold(0, |at, number| at + put_varint(number as u64, &mut space[at..]));
        let key_bytes = u32::try_from(fields.key.len()).expect("a key is smaller than a request, which is below 4 GiB");
        let head = head(Place { position: fields.position, previous: fields.previous, key_bytes });
        Record(allocate(head, [fields.key, &space[..len], fields.value]))
    }

    #[inline(always)]
    pub fn fields(&self) -> Fields<'_> {
        let Place { position, previous, key_bytes } = *self.place();
        let (key, mut rest) = self.0.slice.split_at(key_bytes as usize);
        let mut number = || take_varint(&mut rest) as i64;
        let [back, version, lease] = [number(), number(), number()];
        let created = Revision(position.main.wrapping_sub(back));
        let value = match &self.0.header.header {
            Head::OwnValue(_) => rest,
            Head::KeptValue(kept) => kept.1.owned_value(),
        };
        Fields { key, value, position, created, version, lease: LeaseId(lease), previous }
    }

    /// Returns this record's value on behalf of another record that shares it. This function is kept out of line so
    /// that its caller, [`Record::fields`], can be inlined.
    #[cold]
    #[inline(never)]
    fn owned_value(&self) -> &[u8] {
        self.fields().value
    }

    /// Loads records into the CPU cache together, so that the cache misses overlap.
    pub(super) fn prefetch<'a>(records: impl IntoIterator<Item = &'a Record>) {
        std::hint::black_box(records.into_iter().fold(0, |all, record| all | record.place().key_bytes));
    }

    #[inline]
    fn place(&self) -> &Place {
        match &self.0.header.header {
            Head::OwnValue(place) => place,
            Head::KeptValue(kept) => &kept.0,
        }
    }

    pub fn key(&self) -> &[u8] {
        &self.0.slice[..self.place().key_bytes as usize]
    }

    pub fn value(&self) -> &[u8] {
        self.fields().value
    }

    /// Returns the value without copying it. The returned `Bytes` keep the whole record alive.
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
        &self.place().position
    }

    pub fn previous(&self) -> Position {
        self.place().previous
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
        Revision(self.place().position.main)
    }

    pub fn is_tombstone(&self) -> bool {
        let mut numbers = &self.0.slice[self.place().key_bytes as usize..];
        take_varint(&mut numbers);
        numbers[0] == 0 && !self.is_bump()
    }

    /// Whether this is a bump record, which only raises the revision. Its key is empty, which no client can write. See
    /// [`super::row`].
    pub(super) fn is_bump(&self) -> bool {
        self.place().key_bytes == 0
    }

    /// The approximate size of the record in etcd's backend, in bytes. This size counts toward the storage quota.
    pub(super) fn stored_bytes(&self) -> u64 {
        let Fields { key, value, .. } = self.fields();
        (key.len() + value.len() + 64) as u64
    }

    /// Sets `previous`. There must be no other reference to the record.
    pub(super) fn set_previous(&mut self, previous: Position) {
        self.0.with_arc_mut(|arc| {
            let record = Arc::get_mut(arc).expect("only the loader refers to the record");
            let Head::OwnValue(place) = record.header_mut() else { unreachable!("a loaded record has its value") };
            place.previous = previous;
        });
    }
}

/// Writes a varint and returns its length. This and [`take_varint`] are much faster than prost's functions, which must
/// handle invalid bytes and any kind of buffer.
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

/// Allocates a record that consists of `head` followed by the concatenated `parts`. Each byte is copied only once.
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
    fn a_long_value_that_is_kept_is_not_copied() {
        for (len, is_shared) in [(COPIED_BYTES_MAX, false), (COPIED_BYTES_MAX + 1, true)] {
            let value = vec![7; len];
            let version = |version| Fields { key: b"key", value: &value, version, ..Fields::default() };
            let first = Record::new(&version(1));
            let address = first.value().as_ptr();
            let second = first.with_same_value(&version(2));
            let third = second.with_same_value(&version(3));
            assert_eq!(ThinArc::strong_count(&second.0), 1, "records form no chain");
            assert_eq!(third.value().as_ptr() == address, is_shared);
            drop((first, second));
            assert_eq!(third.fields(), version(3));
        }
    }

    #[test]
    fn a_record_has_a_head_of_32_bytes() {
        assert_eq!(size_of::<Record>(), size_of::<usize>());
        assert_eq!(size_of::<Head>(), 32);
    }
}
