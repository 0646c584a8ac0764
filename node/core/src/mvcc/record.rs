//! A record: one version of one key, in a single allocation. Most of a node's memory is used by records.
//!
//! ```text
//! | references | position | previous | length of key | length of the rest | key | created, version, lease | value |
//! ```
//!
//! The last three numbers are varints. The revision of creation is stored as the distance to the record's own revision.
//! So these numbers take three bytes in most records. A record shares no memory with the request that wrote it.
//!
//! A long value is not part of that allocation, so that it can [move to a file](super::value). Several records may
//! share it: a put with `ignore_value` keeps the old value of its key, and a small transaction would otherwise copy
//! gigabytes.
use std::fmt;

use bytes::Bytes;
use triomphe::{Arc, HeaderWithLength, ThinArc, UniqueArc};

use super::{
    Position,
    footprint::{Footprint, allocated, references_bytes, stored_bytes},
    value::{LONG_VALUE_BYTES, LongValue, Value},
};
use crate::types::{LeaseId, Revision};

/// One version of one key; see the module's documentation. A clone refers to the same allocation. A deletion is also a
/// record: a tombstone has `version` 0 and no fields but the key.
#[derive(Clone)]
pub struct Record(ThinArc<Head, u8>);

struct Head {
    position: Position,
    key_bytes: u32,
    links: Links,
}

/// The position of the previous version, and the value if it is long. The box keeps the second variant from making the
/// head of every record larger.
enum Links {
    Short(Position),
    Long(Box<(Position, LongValue)>),
}

/// The content of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Fields<'a> {
    pub key: &'a [u8],
    pub value: Value<'a>,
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
    /// Makes a record. A [`Value::Long`] is shared, and any other value is copied.
    pub fn new(fields: &Fields<'_>) -> Record {
        let mut space = [0; NUMBERS_BYTES_MAX];
        let numbers = [fields.position.main.wrapping_sub(fields.created.0), fields.version, fields.lease.0];
        let len = numbers.into_iter().fold(0, |at, number| at + put_varint(number as u64, &mut space[at..]));
        let key_bytes = u32::try_from(fields.key.len()).expect("a key is smaller than a request, which is below 4 GiB");
        let long = |value| (Links::Long(Box::new((fields.previous, value))), &[][..]);
        let (links, short) = match fields.value {
            Value::Bytes(bytes) if bytes.len() < LONG_VALUE_BYTES => (Links::Short(fields.previous), bytes),
            Value::Bytes(bytes) => long(LongValue::new(bytes)),
            Value::Long(value) => long(value.clone()),
        };
        Record(allocate(Head { position: fields.position, key_bytes, links }, [fields.key, &space[..len], short]))
    }

    #[inline(always)]
    pub fn fields(&self) -> Fields<'_> {
        let Head { position, key_bytes, ref links } = *self.head();
        let (key, mut rest) = self.0.slice.split_at(key_bytes as usize);
        let mut number = || take_varint(&mut rest) as i64;
        let [back, version, lease] = [number(), number(), number()];
        let created = Revision(position.main.wrapping_sub(back));
        let (previous, value) = match links {
            Links::Short(previous) => (*previous, Value::Bytes(rest)),
            Links::Long(long) => (long.0, Value::Long(&long.1)),
        };
        Fields { key, value, position, created, version, lease: LeaseId(lease), previous }
    }

    /// Loads records into the CPU cache together, so that the cache misses overlap.
    pub(super) fn prefetch<'a>(records: impl IntoIterator<Item = &'a Record>) {
        std::hint::black_box(records.into_iter().fold(0, |all, record| all | record.head().key_bytes));
    }

    #[inline]
    fn head(&self) -> &Head {
        &self.0.header.header
    }

    pub fn key(&self) -> &[u8] {
        &self.0.slice[..self.head().key_bytes as usize]
    }

    pub fn value(&self) -> Value<'_> {
        self.fields().value
    }

    /// Returns the value. It is not copied if it is in memory, and the returned `Bytes` then keep that memory alive.
    pub fn value_bytes(&self) -> Bytes {
        struct Whole(Record);
        impl AsRef<[u8]> for Whole {
            fn as_ref(&self) -> &[u8] {
                &self.0.0.slice
            }
        }
        match self.value() {
            Value::Bytes(short) => Bytes::from_owner(Whole(self.clone())).slice_ref(short),
            Value::Long(long) => long.bytes(),
        }
    }

    pub fn has_long_value(&self) -> bool {
        matches!(self.head().links, Links::Long(_))
    }

    pub fn position(&self) -> &Position {
        &self.head().position
    }

    pub fn previous(&self) -> Position {
        match &self.head().links {
            Links::Short(previous) => *previous,
            Links::Long(long) => long.0,
        }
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
        let mut numbers = &self.0.slice[self.head().key_bytes as usize..];
        take_varint(&mut numbers);
        numbers[0] == 0 && !self.is_bump()
    }

    /// Whether this is a bump record, which only raises the revision. Its key is empty, which no client can write. See
    /// [`super::row`].
    pub(super) fn is_bump(&self) -> bool {
        self.head().key_bytes == 0
    }

    pub(super) fn footprint(&self) -> Footprint {
        const LONG_BYTES: u64 = allocated(size_of::<(Position, LongValue)>()) + LongValue::REFERENCE_BYTES;
        let Fields { key, value, lease, .. } = self.fields();
        let own = allocated(2 * size_of::<usize>() + size_of::<Head>() + self.0.slice.len());
        let long_values = u64::from(self.has_long_value());
        Footprint {
            stored: stored_bytes(key.len(), value.len()),
            memory: own + long_values * LONG_BYTES + references_bytes(key.len(), lease != LeaseId(0)),
            long_values,
        }
    }

    /// Sets `previous`. There must be no other reference to the record.
    pub(super) fn set_previous(&mut self, previous: Position) {
        self.0.with_arc_mut(|arc| {
            let record = Arc::get_mut(arc).expect("only the loader refers to the record");
            match &mut record.header_mut().links {
                Links::Short(own) => *own = previous,
                Links::Long(long) => long.0 = previous,
            }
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
            (key, value) in (vec(any::<u8>(), 0..40), vec(any::<u8>(), 0..2 * LONG_VALUE_BYTES)),
            (position, previous, later) in (position(), position(), position()),
            [created, version, lease] in any::<[i64; 3]>(),
        ) {
            let key = &key[..];
            let value = Value::Bytes(&value);
            let (created, lease) = (Revision(created), LeaseId(lease));
            let fields = Fields { key, value, position, created, version, lease, previous };
            let mut record = Record::new(&fields);
            prop_assert_eq!(record.fields(), fields);
            prop_assert_eq!((record.key(), record.value()), (key, value));
            prop_assert_eq!(record.clone().value_bytes(), value.to_vec());
            record.set_previous(later);
            prop_assert_eq!(record.fields(), Fields { previous: later, ..fields });
        }
    }

    #[test]
    fn a_long_value_that_is_kept_is_not_copied() {
        for (len, is_shared) in [(LONG_VALUE_BYTES - 1, false), (LONG_VALUE_BYTES, true)] {
            let value = vec![7; len];
            let first = Record::new(&Fields { key: b"key", value: Value::Bytes(&value), ..Fields::default() });
            let second = Record::new(&Fields { version: 2, ..first.fields() });
            assert_eq!(second.value_bytes().as_ptr() == first.value_bytes().as_ptr(), is_shared);
            drop(first);
            assert_eq!(second.value_bytes(), value);
        }
    }

    #[test]
    fn a_record_has_a_head_of_32_bytes() {
        assert_eq!(size_of::<Record>(), size_of::<usize>());
        assert_eq!(size_of::<Head>(), 32);
    }
}
