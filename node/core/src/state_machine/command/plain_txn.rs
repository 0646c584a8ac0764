//! Reads and writes an encoded transaction without building its protobuf message first.
//!
//! A nested transaction may have 200,000 operations, and every later entry of the log waits while it is decoded. The message would take
//! twice the memory, and most of the time.
//!
//! Only the plain form is read, which members of etcd and detcd write. For anything else the result is `None`, and prost decides.
use bytes::Bytes;
use prost::{
    Message,
    encoding::{self, WireType, decode_key, decode_varint},
};

use super::{Op, Put, Txn, entry::HEADER_BYTES};
use crate::{limits::TXN_DEPTH_MAX, proto::etcdserverpb as pb};

/// Fields of `InternalRaftRequest`.
const TXN: u32 = 6;
pub(super) const HEADER: u32 = 100;
/// Fields of `TxnRequest`.
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
/// Fields of `RequestOp`.
const RANGE: u32 = 1;
const PUT: u32 = 2;
const DELETE: u32 = 3;
const NESTED: u32 = 4;
/// Fields of `PutRequest`.
const KEY: u32 = 1;
const VALUE: u32 = 2;

/// The encoded transaction of an entry, and its header.
pub(super) fn split_entry(data: &Bytes) -> Option<(Bytes, pb::RequestHeader)> {
    let mut rest = &data[..];
    let (TXN, txn) = take_field(&mut rest)? else { return None };
    let (HEADER, header) = take_field(&mut rest)? else { return None };
    let header = decode_plain(data, header).filter(|_| rest.is_empty())?;
    Some((data.slice_ref(txn), header))
}

/// The data of an entry without its header. These are the bytes that prost writes.
pub(super) fn encode_entry(txn: Txn) -> Vec<u8> {
    let mut entry = as_field(TXN, encode(txn));
    entry.reserve_exact(HEADER_BYTES);
    entry
}

fn encode(txn: Txn) -> Vec<u8> {
    let mut out = Vec::new();
    txn.compare.into_iter().for_each(|compare| encoding::message::encode(COMPARE, &compare.into_proto(), &mut out));
    for (field, ops) in [(SUCCESS, txn.success), (FAILURE, txn.failure)] {
        for op in ops {
            match op {
                Op::Txn(nested) => encoding::bytes::encode(field, &as_field(NESTED, encode(nested)), &mut out),
                op => encoding::message::encode(field, &op.into_proto(), &mut out),
            }
        }
    }
    out
}

fn as_field(number: u32, message: Vec<u8>) -> Vec<u8> {
    let mut out = Vec::new();
    encoding::bytes::encode(number, &message, &mut out);
    out
}

/// `None` if the form is not plain.
pub fn decode(txn: &Bytes) -> Option<Txn> {
    Reader { whole: txn, keeps: true, left: usize::MAX }.txn(txn, TXN_DEPTH_MAX)
}

/// [`Txn::operations`] of an encoded transaction. `None` if they are more than `max`, or the form is not plain. This needs no memory.
pub fn count_operations(txn: &Bytes, max: usize) -> Option<usize> {
    let mut reader = Reader { whole: txn, keeps: false, left: max };
    reader.txn(txn, TXN_DEPTH_MAX)?;
    Some(max - reader.left)
}

struct Reader<'a> {
    whole: &'a Bytes,
    /// If not, the transactions that it returns are empty.
    keeps: bool,
    /// It gives up after so many further operations.
    left: usize,
}

impl Reader<'_> {
    fn txn(&mut self, mut message: &[u8], depth: usize) -> Option<Txn> {
        let depth = depth.checked_sub(1)?;
        let mut txn = Txn::default();
        if self.keeps {
            txn.success.reserve_exact(count_fields(message, SUCCESS));
        }
        while !message.is_empty() {
            self.left = self.left.checked_sub(1)?;
            let keeps = self.keeps;
            match take_field(&mut message)? {
                (COMPARE, compare) => {
                    let compare: pb::Compare = decode_plain(self.whole, compare)?;
                    txn.compare.extend(keeps.then(|| compare.into()));
                }
                (SUCCESS, op) => txn.success.extend(keeps.then_some(self.op(op, depth)?)),
                (FAILURE, op) => txn.failure.extend(keeps.then_some(self.op(op, depth)?)),
                _ => return None,
            }
        }
        Some(txn)
    }

    fn op(&mut self, mut message: &[u8], depth: usize) -> Option<Op> {
        let (field, op) = take_field(&mut message).filter(|_| message.is_empty())?;
        match field {
            RANGE => Some(Op::Range(Box::new(decode_plain::<pb::RangeRequest>(self.whole, op)?.try_into().ok()?))),
            PUT => self.put(op).map(Op::Put),
            DELETE => Some(Op::Delete(decode_plain::<pb::DeleteRangeRequest>(self.whole, op)?.into())),
            NESTED => self.txn(op, depth).map(Op::Txn),
            _ => None,
        }
    }

    /// The largest transactions consist of puts. Those with no more than a key and a value need no message either.
    fn put(&self, message: &[u8]) -> Option<Put> {
        let put = match key_and_value(message) {
            Some(_) if !self.keeps => return Some(pb::PutRequest::default().into()),
            Some(parts) => {
                let [key, value] = parts.map(|part| self.whole.slice_ref(part));
                pb::PutRequest { key, value, ..Default::default() }
            }
            None => decode_plain(self.whole, message)?,
        };
        (!put.key.is_empty()).then(|| put.into())
    }
}

fn key_and_value(mut put: &[u8]) -> Option<[&[u8]; 2]> {
    let (KEY, key @ [_, ..]) = take_field(&mut put)? else { return None };
    let (VALUE, value) = (if put.is_empty() { (VALUE, put) } else { take_field(&mut put)? }) else { return None };
    put.is_empty().then_some([key, value])
}

/// Decodes a part of `whole`, unless it has unknown fields.
fn decode_plain<M: Message + Default>(whole: &Bytes, part: &[u8]) -> Option<M> {
    M::decode(whole.slice_ref(part)).ok().filter(|message| message.encoded_len() == part.len())
}

/// Takes the number and the content of the first field, if that is a message.
#[inline]
fn take_field<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, WireType::LengthDelimited) = decode_key(message).ok()? else { return None };
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    Some((number, message.split_off(..length)?))
}

fn count_fields(mut message: &[u8], wanted: u32) -> usize {
    std::iter::from_fn(|| take_field(&mut message)).filter(|(number, _)| *number == wanted).count()
}

#[cfg(test)]
mod tests {
    use pb::request_op::Request;
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        vec(any::<u8>(), 1..3).prop_map(Bytes::from)
    }

    fn txn_of(op: impl Strategy<Value = Request> + Clone) -> impl Strategy<Value = pb::TxnRequest> {
        let compare = (key(), 0..5).prop_map(|(key, target)| pb::Compare { key, target, ..Default::default() });
        let ops = vec(op.prop_map(|request| pb::RequestOp { request: Some(request) }), 0..4);
        let parts = (vec(compare, 0..3), ops.clone(), ops);
        parts.prop_map(|(compare, success, failure)| pb::TxnRequest { compare, success, failure })
    }

    fn txn() -> impl Strategy<Value = pb::TxnRequest> {
        let plain = (0..3, key(), key(), any::<i64>()).prop_map(|(kind, key, range_end, number)| match kind {
            0 => Request::RequestRange(pb::RangeRequest { key, range_end, limit: number, ..Default::default() }),
            1 => Request::RequestPut(pb::PutRequest { key, value: range_end, lease: number, ..Default::default() }),
            _ => Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: number > 0 }),
        });
        txn_of(plain.prop_recursive(3, 20, 4, |op| txn_of(op).prop_map(Request::RequestTxn)).boxed())
    }

    fn by_prost(bytes: &Bytes) -> Option<Txn> {
        pb::TxnRequest::decode(bytes.clone()).ok()?.try_into().ok()
    }

    proptest! {
        #[test]
        fn a_plain_transaction_is_read_counted_and_written(request in txn()) {
            let bytes = Bytes::from(request.encode_to_vec());
            let txn = Txn::try_from(request).unwrap();
            let count = txn.operations();
            let entry = pb::InternalRaftRequest { txn: Some(txn.clone().into_proto()), ..Default::default() };
            prop_assert_eq!(encode_entry(txn.clone()), entry.encode_to_vec());
            prop_assert_eq!(decode(&bytes), Some(txn));
            prop_assert_eq!(count_operations(&bytes, count), Some(count));
            prop_assert!(count == 0 || count_operations(&bytes, count - 1).is_none());
        }

        #[test]
        fn damaged_bytes_are_read_as_prost_does_or_not_at_all(request in txn(), damage in vec(any::<(Index, u8)>(), 1..3)) {
            let mut bytes = request.encode_to_vec();
            prop_assume!(!bytes.is_empty());
            for (place, byte) in damage {
                *place.get_mut(&mut bytes) = byte;
            }
            let bytes = Bytes::from(bytes);
            let txn = decode(&bytes);
            prop_assert_eq!(count_operations(&bytes, usize::MAX), txn.as_ref().map(Txn::operations));
            prop_assert!(txn.is_none() || txn == by_prost(&bytes));
        }
    }

    #[test]
    fn prost_decides_about_deeper_nesting_than_clients_may_use() {
        let is_read = |depth| {
            let nest = |txn, _| {
                let success = vec![pb::RequestOp { request: Some(Request::RequestTxn(txn)) }];
                pb::TxnRequest { success, ..Default::default() }
            };
            decode(&(1..depth).fold(pb::TxnRequest::default(), nest).encode_to_vec().into()).is_some()
        };
        assert_eq!([TXN_DEPTH_MAX, TXN_DEPTH_MAX + 1].map(is_read), [true, false]);
    }
}
