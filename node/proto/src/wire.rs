//! Hand-written protobuf encoding and decoding, for places where a generated message would cost a copy or too much
//! memory.
//!
//! Callers identify a field by a generated constant for its number, such as `RangeResponse::KVS`. `tests/build.rs`
//! lists the messages for which these constants are generated. A *delimited* field is one with a length: bytes, a
//! string or a message.
use prost::{
    Message,
    bytes::BufMut,
    encoding::{
        self, DecodeContext, WireType, decode_key, decode_varint, encode_key, encode_varint, encoded_len_varint,
        key_len,
    },
};

/// Appends the key and the length that come before the content of a delimited field.
#[inline]
pub fn put_prefix(field: u32, len: usize, out: &mut impl BufMut) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
}

/// Appends a delimited field, even an empty one.
#[inline]
pub fn put_delimited(field: u32, content: &[u8], out: &mut Vec<u8>) {
    put_prefix(field, content.len(), out);
    out.extend_from_slice(content);
}

pub fn put_message(field: u32, message: &impl Message, out: &mut Vec<u8>) {
    encoding::message::encode(field, message, out);
}

/// The encoded size of a delimited field whose content has `len` bytes.
#[inline]
pub fn delimited_len(field: u32, len: usize) -> usize {
    key_len(field) + encoded_len_varint(len as u64) + len
}

/// Appends bytes unless they are empty, as proto3 does.
#[inline]
pub fn put_bytes(field: u32, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        put_delimited(field, bytes, out);
    }
}

#[inline]
pub fn bytes_len(field: u32, bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { delimited_len(field, bytes.len()) }
}

/// Appends a number unless it is 0, as proto3 does.
#[inline]
pub fn put_number(field: u32, number: u64, out: &mut Vec<u8>) {
    if number != 0 {
        put_any_number(field, number, out);
    }
}

/// Appends a number, even if it is 0.
#[inline]
pub fn put_any_number(field: u32, number: u64, out: &mut Vec<u8>) {
    encode_key(field, WireType::Varint, out);
    encode_varint(number, out);
}

#[inline]
pub fn number_len(field: u32, number: u64) -> usize {
    if number == 0 { 0 } else { key_len(field) + encoded_len_varint(number) }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value<'a> {
    Number(u64),
    Delimited(&'a [u8]),
    /// A protobuf group or a fixed-width number. etcd's messages use neither.
    Other,
}

/// Takes the first field of a message. Returns `None`, and leaves `message` unchanged, at the end or if the field is
/// damaged.
#[inline(always)]
pub fn take<'a>(message: &mut &'a [u8]) -> Option<(u32, Value<'a>)> {
    // Check for the end first, because prost would allocate an error there.
    message.first()?;
    let mut rest = *message;
    let (field, kind) = decode_key(&mut rest).ok()?;
    let value = match kind {
        WireType::Varint => Value::Number(decode_varint(&mut rest).ok()?),
        WireType::LengthDelimited => {
            let len = usize::try_from(decode_varint(&mut rest).ok()?).ok()?;
            Value::Delimited(rest.split_off(..len)?)
        }
        _ => encoding::skip_field(kind, field, &mut rest, DecodeContext::default()).ok().map(|()| Value::Other)?,
    };
    *message = rest;
    Some((field, value))
}

/// Takes the first field, and returns it if it is a delimited one.
#[inline(always)]
pub fn take_delimited<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (field, Value::Delimited(content)) = take(message)? else { return None };
    Some((field, content))
}

/// Iterates over the values of the repeated length-delimited field `wanted`. Stops at the first malformed field.
pub fn repeated(mut message: &[u8], wanted: u32) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take(&mut message)).filter_map(move |field| match field {
        (field, Value::Delimited(content)) if field == wanted => Some(content),
        _ => None,
    })
}

/// Whether `message` begins with the key of this delimited field. The rest of the field may be missing. The field's
/// number must be below 16.
pub fn begins_with(message: &[u8], field: u32) -> bool {
    message.first() == Some(&short_key(field, WireType::LengthDelimited))
}

#[inline]
fn short_key(field: u32, kind: WireType) -> u8 {
    assert!(field < 16, "the key of field {field} has more than one byte");
    (field as u8) << 3 | kind as u8
}

/// The way in which a field's encoding differs from what this module would write. Each variant holds the field's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Inexact {
    /// The field's value or length is 0, is damaged, or has more bytes than it needs.
    Number(u8),
    /// The field extends past the end of the message.
    CutOff(u8),
}

/// Takes a field exactly as [`put_number`] writes it. Returns 0 if `message` begins with another field. The field's
/// number must be below 16.
#[inline]
pub fn take_exact_number(field: u32, message: &mut &[u8]) -> Result<u64, Inexact> {
    take_exact_varint(short_key(field, WireType::Varint), message)
}

/// Like [`take_exact_number`], but for a field that [`put_bytes`] writes.
#[inline]
pub fn take_exact_bytes<'a>(field: u32, message: &mut &'a [u8]) -> Result<&'a [u8], Inexact> {
    let key = short_key(field, WireType::LengthDelimited);
    let len = take_exact_varint(key, message)?;
    usize::try_from(len).ok().and_then(|len| message.split_off(..len)).ok_or(Inexact::CutOff(key))
}

#[inline]
fn take_exact_varint(key: u8, message: &mut &[u8]) -> Result<u64, Inexact> {
    let Some(digits) = message.strip_prefix(&[key]) else { return Ok(0) };
    *message = digits;
    match decode_varint(message) {
        Ok(number @ 1..) if encoded_len_varint(number) == digits.len() - message.len() => Ok(number),
        _ => Err(Inexact::Number(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvccpb::KeyValue;

    #[test]
    fn fields_are_written_as_prost_does_and_read_back() {
        for (len, lease) in [(0, 0), (1, 127), (127, 128), (128, i64::MAX), (20_000, -1)] {
            let key = vec![7; len];
            let mut out = Vec::new();
            put_bytes(KeyValue::KEY, &key, &mut out);
            put_number(KeyValue::LEASE, lease as u64, &mut out);
            assert_eq!(out, KeyValue { key: key.clone().into(), lease, ..KeyValue::default() }.encode_to_vec());
            assert_eq!(out.len(), bytes_len(KeyValue::KEY, &key) + number_len(KeyValue::LEASE, lease as u64));
            let mut rest = &out[..];
            assert_eq!(take_exact_bytes(KeyValue::KEY, &mut rest), Ok(&key[..]));
            assert_eq!(take_exact_number(KeyValue::LEASE, &mut rest), Ok(lease as u64));
            assert!(rest.is_empty());
        }
    }

    #[test]
    fn any_bytes_are_read_as_prost_does_and_exact_fields_are_written_back() {
        const BYTES: [u8; 10] = [0, 1, 2, 0x08, 0x0a, 0x0b, 0x0c, 0x81, 0x88, 0x8a];
        for digits in 0..10_000 {
            let message = [1, 10, 100, 1_000].map(|place| BYTES[digits / place % 10]);
            let mut rest = &message[..];
            while take(&mut rest).is_some() {}
            assert_eq!(rest.is_empty(), <()>::decode(&message[..]).is_ok(), "{message:?}");
            let mut rest = &message[..];
            let Ok(number) = take_exact_number(1, &mut rest) else { continue };
            let Ok(bytes) = take_exact_bytes(1, &mut rest) else { continue };
            let mut again = Vec::new();
            put_number(1, number, &mut again);
            put_bytes(1, bytes, &mut again);
            assert_eq!([&again, rest].concat(), message);
        }
    }
}
