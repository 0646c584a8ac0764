//! Encodes a record as etcd's backend stores it: as one row of the bucket `key`. etcd encodes the key in
//! `server/storage/mvcc/revision.go`.
//!
//! ```text
//! key:   main: i64 BE | '_' | sub: i64 BE | 't' for a tombstone
//! value: mvccpb.KeyValue; a tombstone has only the key
//! ```
//!
//! Invariant: a row that is accepted encodes to the same bytes again. HashKV depends on it, because it hashes these
//! bytes.
//!
//! A bump record is an exception. When a snapshot is restored with `--bump-revision`, etcd adds a row without a value
//! that only raises the revision. In the store it is a record with an empty key, as in etcd. No client can write an
//! empty key.
use std::{ops::Deref, sync::Arc};

use bytes::Bytes;

use super::{Fields, Position, Record, Value, ValueFile};
use crate::{
    proto::{mvccpb::KeyValue, wire, wire::Inexact},
    types::{LeaseId, Revision},
};

/// The highest revision that a row may have. It leaves room for more writes than a cluster can ever make.
const REVISION_MAX: i64 = i64::MAX - (1 << 48);
const KEY_BYTES: usize = 17;
const TOMBSTONE_KEY_BYTES: usize = 18;

/// The key of a row, stored without an allocation.
#[derive(Debug, Clone, Copy)]
pub struct RowKey {
    bytes: [u8; TOMBSTONE_KEY_BYTES],
    length: usize,
}

impl Deref for RowKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl RowKey {
    pub fn new(position: Position, tombstone: bool) -> RowKey {
        let mut bytes = [b't'; TOMBSTONE_KEY_BYTES];
        bytes[..8].copy_from_slice(&{ position.main }.to_be_bytes());
        bytes[8] = b'_';
        bytes[9..KEY_BYTES].copy_from_slice(&i64::from(position.sub).to_be_bytes());
        RowKey { bytes, length: if tombstone { TOMBSTONE_KEY_BYTES } else { KEY_BYTES } }
    }

    /// Parses a row key into the record's position and a flag that is true for a tombstone.
    pub fn parse(key: &[u8]) -> Result<(Position, bool), String> {
        let tombstone = key.len() == TOMBSTONE_KEY_BYTES;
        if !(key.len() == KEY_BYTES || tombstone && key[KEY_BYTES] == b't') || key[8] != b'_' {
            return Err("the key is not a revision".into());
        }
        let number = |bytes: &[u8]| i64::from_be_bytes(bytes.try_into().expect("eight bytes"));
        let (main, sub) = (number(&key[..8]), number(&key[9..KEY_BYTES]));
        match u32::try_from(sub) {
            Ok(sub) if (1..=REVISION_MAX).contains(&main) => Ok((Position { main, sub }, tombstone)),
            _ => Err(format!("the revision {main}, {sub} is not valid")),
        }
    }

    /// Parses the revision of a compaction, which the bucket `meta` stores in the form of a row key. It may be 0,
    /// because a client can compact at revision 0.
    pub fn parse_compaction(value: &[u8]) -> Result<Revision, String> {
        if *value == *RowKey::new(Position::default(), false) {
            return Ok(Revision(0));
        }
        RowKey::parse(value).map(|(position, _)| Revision(position.main))
    }
}

impl Record {
    pub fn row_key(&self) -> RowKey {
        RowKey::new(*self.position(), self.is_tombstone())
    }

    pub fn row_value_len(&self) -> usize {
        if self.is_tombstone() { wire::bytes_len(KeyValue::KEY, self.key()) } else { self.fields().proto_len() }
    }

    /// Appends the value of the row.
    pub fn put_row_value(&self, out: &mut Vec<u8>) {
        if self.is_tombstone() { wire::put_bytes(KeyValue::KEY, self.key(), out) } else { self.fields().put_proto(out) }
    }

    /// Moves a long value to `file`, in which the row's encoded `KeyValue` begins at `offset`. Without an offset, it
    /// moves the value to memory.
    pub(crate) fn move_value_to(&self, file: &Arc<dyn ValueFile>, offset: Option<u64>) {
        let fields = self.fields();
        match (fields.value, offset) {
            (Value::Long(value), Some(offset)) => value.move_to(file, offset + fields.value_offset()),
            (Value::Long(value), None) => value.move_to_memory(),
            (Value::Bytes(_), _) => {}
        }
    }

    pub fn to_proto(&self) -> KeyValue {
        let Fields { key, created, version, lease, .. } = self.fields();
        KeyValue {
            key: Bytes::copy_from_slice(key),
            create_revision: created.0,
            mod_revision: self.modified().0,
            version,
            value: self.value_bytes(),
            lease: lease.0,
        }
    }
}

/// Encodes the fields as a `mvccpb.KeyValue`.
impl Fields<'_> {
    /// The size of the encoding, in bytes.
    pub fn proto_len(&self) -> usize {
        let numbers = self.numbers().iter().map(|(field, number)| wire::number_len(*field, *number)).sum::<usize>();
        let value = if self.value.is_empty() { 0 } else { wire::delimited_len(KeyValue::VALUE, self.value.len()) };
        numbers + wire::bytes_len(KeyValue::KEY, self.key) + value
    }

    /// The offset of the value's bytes in the encoding. Only the lease follows them.
    pub(super) fn value_offset(&self) -> u64 {
        (self.proto_len() - wire::number_len(KeyValue::LEASE, self.lease.0 as u64) - self.value.len()) as u64
    }

    /// Appends the encoding to `out`.
    pub fn put_proto(&self, out: &mut Vec<u8>) {
        wire::put_bytes(KeyValue::KEY, self.key, out);
        let [created, modified, version, lease] = self.numbers();
        [created, modified, version].into_iter().for_each(|(field, number)| wire::put_number(field, number, out));
        if !self.value.is_empty() {
            wire::put_prefix(KeyValue::VALUE, self.value.len(), out);
            self.value.put(out);
        }
        wire::put_number(lease.0, lease.1, out);
    }

    fn numbers(&self) -> [(u32, u64); 4] {
        // A bump record's row has an empty value, so its revision appears only in the row's key.
        let modified = if self.key.is_empty() { 0 } else { self.position.main };
        [
            (KeyValue::CREATE_REVISION, self.created.0),
            (KeyValue::MOD_REVISION, modified),
            (KeyValue::VERSION, self.version),
            (KeyValue::LEASE, self.lease.0),
        ]
        .map(|(field, number)| (field, number as u64))
    }
}

/// The parsed value of a row. It borrows from the row's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RowValue<'a> {
    pub key: &'a [u8],
    pub created: Revision,
    pub modified: Revision,
    pub version: i64,
    pub value: &'a [u8],
    pub lease: LeaseId,
}

impl<'a> RowValue<'a> {
    /// Parses the value of a row. Only the encoding that etcd writes is accepted: fields must be in ascending order,
    /// must not repeat, and must not have a zero value.
    pub fn parse(mut bytes: &'a [u8]) -> Result<RowValue<'a>, String> {
        match (RowValue::take(&mut bytes), bytes.first()) {
            (Ok(row), None) => Ok(row),
            (Ok(_), Some(tag)) => Err(format!("field {tag:#04x} is duplicate, unknown or out of order")),
            (Err(Inexact::Number(tag)), _) => Err(format!("field {tag:#04x} is not a number as etcd encodes it")),
            (Err(Inexact::CutOff(tag)), _) => Err(format!("field {tag:#04x} ends after the row")),
        }
    }

    fn take(rest: &mut &'a [u8]) -> Result<RowValue<'a>, Inexact> {
        Ok(RowValue {
            key: wire::take_exact_bytes(KeyValue::KEY, rest)?,
            created: Revision(wire::take_exact_number(KeyValue::CREATE_REVISION, rest)? as i64),
            modified: Revision(wire::take_exact_number(KeyValue::MOD_REVISION, rest)? as i64),
            version: wire::take_exact_number(KeyValue::VERSION, rest)? as i64,
            value: wire::take_exact_bytes(KeyValue::VALUE, rest)?,
            lease: LeaseId(wire::take_exact_number(KeyValue::LEASE, rest)? as i64),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};
    use prost::Message;

    use super::*;

    fn record() -> impl Strategy<Value = Record> {
        let position = (1i64.., any::<u32>()).prop_map(|(main, sub)| Position { main, sub });
        let alive = (vec(any::<u8>(), 0..300), 1i64.., 1i64.., any::<i64>());
        let rest = prop_oneof![1 => Just(None), 3 => alive.prop_map(Some)];
        (vec(any::<u8>(), 1..200), position, rest).prop_map(|(key, position, rest)| {
            let (value, created, version, lease) = rest.unwrap_or_default();
            let (created, lease, previous) = (Revision(created), LeaseId(lease), Position::default());
            Record::new(&Fields { key: &key, value: Value::Bytes(&value), position, created, version, lease, previous })
        })
    }

    fn value_of(record: &Record) -> Vec<u8> {
        let mut value = Vec::new();
        record.put_row_value(&mut value);
        value
    }

    proptest! {
        #[test]
        fn rows_are_valid_protobuf_and_are_read_back(record in record()) {
            let value = value_of(&record);
            let expected = match record.is_tombstone() {
                true => KeyValue { key: Bytes::copy_from_slice(record.key()), ..Default::default() },
                false => record.to_proto(),
            };
            prop_assert_eq!(&value, &expected.encode_to_vec());
            prop_assert_eq!(value.len(), record.row_value_len());
            let parsed = RowValue::parse(&value).unwrap();
            prop_assert_eq!((parsed.key, parsed.value), (&expected.key[..], &expected.value[..]));
            prop_assert_eq!((parsed.created.0, parsed.modified.0), (expected.create_revision, expected.mod_revision));
            prop_assert_eq!((parsed.version, parsed.lease.0), (expected.version, expected.lease));
            prop_assert_eq!(RowKey::parse(&record.row_key()), Ok((*record.position(), record.is_tombstone())));
        }

        #[test]
        fn an_accepted_row_encodes_to_the_same_bytes(record in record(), at in any::<usize>(), byte in any::<u8>()) {
            let mut value = value_of(&record);
            let at = at % value.len();
            value[at] = byte;
            if let Ok(RowValue { key, created, modified, version, value: text, lease }) = RowValue::parse(&value) {
                let (key, text) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(text));
                let (create_revision, mod_revision, lease) = (created.0, modified.0, lease.0);
                let again = KeyValue { key, create_revision, mod_revision, version, value: text, lease };
                prop_assert_eq!(again.encode_to_vec(), value);
            }
        }
    }

    #[test]
    fn keys_that_are_not_a_revision_are_rejected() {
        #[track_caller]
        fn check(key: &[u8], expected: Option<(i64, u32, bool)>) {
            let parsed = RowKey::parse(key).ok().map(|(at, tombstone)| (at.main, at.sub, tombstone));
            assert_eq!(parsed, expected);
        }
        check(b"\0\0\0\0\0\0\0\x05_\0\0\0\0\0\0\0\x02", Some((5, 2, false)));
        check(b"\0\0\0\0\0\0\0\x05_\0\0\0\0\0\0\0\x02t", Some((5, 2, true)));
        check(b"\0\0\0\0\0\0\0\x05_\0\0\0\0\0\0\0\x02u", None);
        check(b"\0\0\0\0\0\0\0\x05-\0\0\0\0\0\0\0\x02", None);
        check(b"\0\0\0\0\0\0\0\0_\0\0\0\0\0\0\0\x02", None);
        check(b"\xff\0\0\0\0\0\0\0_\0\0\0\0\0\0\0\x02", None);
        // The sub-revision in this key is larger than any transaction can reach.
        check(b"\0\0\0\0\0\0\0\x05_\0\0\0\x01\0\0\0\0", None);
        check(b"\0\0\0\0\0\0\0\x05_\0\0\0\0\0\0\0", None);
        check(b"", None);
    }
}
