//! Reads an encoded transaction without building its protobuf message first.
//!
//! A nested transaction may have 200,000 operations, and every later entry of the log waits while it is decoded.
//! Building the protobuf message first would double the memory, and would account for most of the decoding time.
//!
//! This module reads only the plain form: the encoding that etcd and detcd members write. For anything else it returns
//! `None`, and the caller falls back to prost.
use bytes::Bytes;
use prost::Message;

use super::{Compare, Op, Put, Txn};
use crate::{
    limits::TXN_DEPTH_MAX,
    proto::{
        etcdserverpb::{
            self as pb,
            compare::TargetUnion,
            range_request::{SortOrder, SortTarget},
        },
        wire::{self, Value},
    },
    types::LeaseId,
};

/// The number of the first numeric protobuf field in a range, put or delete request. All later fields are numeric too.
const FIRST_NUMBER: u32 = pb::RangeRequest::LIMIT;
/// The number of fields in `RangeRequest` after the key and the range end. No other operation has as many.
const NUMBERS_MAX: usize = 11;

/// Splits an entry's data into the still encoded transaction and the decoded request header. Returns `None` unless the
/// entry consists of exactly these two fields, in that order.
pub(super) fn split_entry(data: &Bytes) -> Option<(Bytes, pb::RequestHeader)> {
    let mut rest = &data[..];
    let (pb::InternalRaftRequest::TXN, txn) = wire::take_delimited(&mut rest)? else { return None };
    let (pb::InternalRaftRequest::HEADER, header) = wire::take_delimited(&mut rest)? else { return None };
    let header = decode_plain(data, header).filter(|_| rest.is_empty())?;
    Some((data.slice_ref(txn), header))
}

/// Decodes a transaction. Returns `None` if it is not in the plain form.
pub fn decode(txn: &Bytes) -> Option<Txn> {
    decode_part(txn, txn, TXN_DEPTH_MAX)
}

fn decode_part(whole: &Bytes, mut message: &[u8], depth: usize) -> Option<Txn> {
    let depth = depth.checked_sub(1)?;
    let mut txn = Txn::default();
    let [compares, success, failure] = count_fields(message);
    txn.compare.reserve_exact(compares);
    txn.success.reserve_exact(success);
    txn.failure.reserve_exact(failure);
    while !message.is_empty() {
        let (ops, op) = match wire::take_delimited(&mut message)? {
            (pb::TxnRequest::COMPARE, compare) => {
                txn.compare.push(FlatCompare::read(compare)?.to_compare(whole));
                continue;
            }
            (pb::TxnRequest::SUCCESS, op) => (&mut txn.success, op),
            (pb::TxnRequest::FAILURE, op) => (&mut txn.failure, op),
            _ => return None,
        };
        match only_field(op)? {
            (pb::RequestOp::REQUEST_TXN, nested) => ops.push(Op::Txn(decode_part(whole, nested, depth)?)),
            (kind, op) => ops.push(Flat::default().read(kind, op)?.to_op(kind, whole)),
        }
    }
    Some(txn)
}

/// Counts the [`Txn::operations`] of an encoded transaction without allocating. Returns `None` if there are more than
/// `max`, or if it is not in the plain form.
pub fn count_operations(txn: &[u8], max: usize) -> Option<usize> {
    Some(max - count_down(txn, TXN_DEPTH_MAX, max)?)
}

/// Returns `left` minus the number of operations in the encoded transaction `message`. Returns `None` if `left` runs
/// out, if the nesting exceeds `depth`, or if the transaction is not in the plain form.
fn count_down(mut message: &[u8], depth: usize, mut left: usize) -> Option<usize> {
    let depth = depth.checked_sub(1)?;
    while !message.is_empty() {
        left = left.checked_sub(1)?;
        match wire::take_delimited(&mut message)? {
            (pb::TxnRequest::COMPARE, compare) => _ = FlatCompare::read(compare)?,
            (pb::TxnRequest::SUCCESS | pb::TxnRequest::FAILURE, op) => match only_field(op)? {
                (pb::RequestOp::REQUEST_TXN, nested) => left = count_down(nested, depth, left)?,
                (kind, op) => _ = Flat::default().read(kind, op)?,
            },
            _ => return None,
        }
    }
    Some(left)
}

/// Whether an encoded transaction contains only compares and range reads. Returns false if there is an unknown field,
/// because that field could be a write.
pub fn has_only_ranges(mut txn: &[u8]) -> bool {
    while !txn.is_empty() {
        match wire::take_delimited(&mut txn) {
            Some((pb::TxnRequest::COMPARE, _)) => {}
            Some((pb::TxnRequest::SUCCESS | pb::TxnRequest::FAILURE, op))
                if matches!(only_field(op), Some((pb::RequestOp::REQUEST_RANGE, _))) => {}
            _ => return false,
        }
    }
    true
}

/// The protobuf fields of a range, put or delete request. In all three, the first two fields are byte strings and the
/// rest are numbers.
#[derive(Default)]
struct Flat<'a> {
    bytes: [&'a [u8]; 2],
    numbers: [u64; NUMBERS_MAX],
}

impl<'a> Flat<'a> {
    /// Reads an operation. Returns `None` if it is not in the plain form, or if members would reject it.
    #[inline(always)]
    fn read(&mut self, kind: u32, mut message: &'a [u8]) -> Option<&Self> {
        let numbers = match kind {
            pb::RequestOp::REQUEST_RANGE => &mut self.numbers[..],
            pb::RequestOp::REQUEST_PUT => &mut self.numbers[..4],
            pb::RequestOp::REQUEST_DELETE_RANGE => &mut self.numbers[..1],
            _ => return None,
        };
        while !message.is_empty() {
            match wire::take(&mut message)? {
                (field, Value::Number(number)) => *numbers.get_mut(field.checked_sub(FIRST_NUMBER)? as usize)? = number,
                (field, Value::Delimited(bytes)) => *self.bytes.get_mut(field as usize - 1)? = bytes,
                (_, Value::Other) => return None,
            }
        }
        let is_valid = match (kind, &self.numbers) {
            (pb::RequestOp::REQUEST_RANGE, [_, _, order, target, ..]) => {
                *order <= SortOrder::Descend as u64 && *target <= SortTarget::Value as u64
            }
            _ => kind == pb::RequestOp::REQUEST_DELETE_RANGE || !self.bytes[0].is_empty(),
        };
        is_valid.then_some(self)
    }

    #[inline(always)]
    fn to_op(&self, kind: u32, whole: &Bytes) -> Op {
        let key = whole.slice_ref(self.bytes[0]);
        let second = part_of(whole, self.bytes[1]);
        let number = |field: u32| self.numbers[(field - FIRST_NUMBER) as usize] as i64;
        let flag = |field| number(field) != 0;
        match kind {
            pb::RequestOp::REQUEST_PUT => Op::Put(Put {
                key,
                value: second,
                lease: LeaseId(number(pb::PutRequest::LEASE)),
                previous: flag(pb::PutRequest::PREV_KV),
                ignore_value: flag(pb::PutRequest::IGNORE_VALUE),
                ignore_lease: flag(pb::PutRequest::IGNORE_LEASE),
            }),
            pb::RequestOp::REQUEST_DELETE_RANGE => Op::Delete(
                pb::DeleteRangeRequest { key, range_end: second, prev_kv: flag(pb::DeleteRangeRequest::PREV_KV) }
                    .into(),
            ),
            _ => {
                let range = pb::RangeRequest {
                    key,
                    range_end: second,
                    limit: number(pb::RangeRequest::LIMIT),
                    revision: number(pb::RangeRequest::REVISION),
                    sort_order: number(pb::RangeRequest::SORT_ORDER) as i32,
                    sort_target: number(pb::RangeRequest::SORT_TARGET) as i32,
                    serializable: flag(pb::RangeRequest::SERIALIZABLE),
                    keys_only: flag(pb::RangeRequest::KEYS_ONLY),
                    count_only: flag(pb::RangeRequest::COUNT_ONLY),
                    min_mod_revision: number(pb::RangeRequest::MIN_MOD_REVISION),
                    max_mod_revision: number(pb::RangeRequest::MAX_MOD_REVISION),
                    min_create_revision: number(pb::RangeRequest::MIN_CREATE_REVISION),
                    max_create_revision: number(pb::RangeRequest::MAX_CREATE_REVISION),
                };
                Op::Range(Box::new(range.try_into().expect("`read` has checked its order")))
            }
        }
    }
}

/// The fields of a `Compare`.
#[derive(Default)]
struct FlatCompare<'a> {
    result: u64,
    target: u64,
    key: &'a [u8],
    range_end: &'a [u8],
    /// The protobuf field number under which the compare's operand was encoded. The operand itself is in `number` or
    /// `value`.
    operand_field: u32,
    number: u64,
    value: &'a [u8],
}

impl<'a> FlatCompare<'a> {
    #[inline(always)]
    fn read(mut message: &'a [u8]) -> Option<FlatCompare<'a>> {
        let mut compare = FlatCompare::default();
        while !message.is_empty() {
            match wire::take(&mut message)? {
                (pb::Compare::RESULT, Value::Number(result)) => compare.result = result,
                (pb::Compare::TARGET, Value::Number(target)) => compare.target = target,
                (pb::Compare::KEY, Value::Delimited(key)) => compare.key = key,
                (pb::Compare::RANGE_END, Value::Delimited(end)) => compare.range_end = end,
                (
                    field @ (pb::Compare::VERSION
                    | pb::Compare::CREATE_REVISION
                    | pb::Compare::MOD_REVISION
                    | pb::Compare::LEASE),
                    Value::Number(number),
                ) => {
                    compare.operand_field = field;
                    compare.number = number;
                }
                (pb::Compare::VALUE, Value::Delimited(value)) => {
                    compare.operand_field = pb::Compare::VALUE;
                    compare.value = value;
                }
                _ => return None,
            }
        }
        Some(compare)
    }

    #[inline(always)]
    fn to_compare(&self, whole: &Bytes) -> Compare {
        let number = self.number as i64;
        let target_union = match self.operand_field {
            pb::Compare::VERSION => Some(TargetUnion::Version(number)),
            pb::Compare::CREATE_REVISION => Some(TargetUnion::CreateRevision(number)),
            pb::Compare::MOD_REVISION => Some(TargetUnion::ModRevision(number)),
            pb::Compare::LEASE => Some(TargetUnion::Lease(number)),
            pb::Compare::VALUE => Some(TargetUnion::Value(part_of(whole, self.value))),
            _ => None,
        };
        Compare::from(pb::Compare {
            result: self.result as i32,
            target: self.target as i32,
            key: part_of(whole, self.key),
            range_end: part_of(whole, self.range_end),
            target_union,
        })
    }
}

/// Returns `part`, which must lie within `whole`, as `Bytes` that share its memory. An empty part shares nothing, which
/// is cheaper, and most range ends and values are empty.
#[inline(always)]
fn part_of(whole: &Bytes, part: &[u8]) -> Bytes {
    if part.is_empty() { Bytes::new() } else { whole.slice_ref(part) }
}

#[inline(always)]
fn only_field(mut message: &[u8]) -> Option<(u32, &[u8])> {
    wire::take_delimited(&mut message).filter(|_| message.is_empty())
}

/// Decodes `part`, which must be a slice of `whole`. Returns `None` if it is malformed or has unknown fields.
fn decode_plain<M: Message + Default>(whole: &Bytes, part: &[u8]) -> Option<M> {
    M::decode(whole.slice_ref(part)).ok().filter(|message| message.encoded_len() == part.len())
}

/// Counts the elements in the `compare`, `success` and `failure` lists of an encoded transaction.
fn count_fields(mut message: &[u8]) -> [usize; 3] {
    let mut counts = [0; 3];
    while let Some((number @ pb::TxnRequest::COMPARE..=pb::TxnRequest::FAILURE, _)) = wire::take_delimited(&mut message)
    {
        counts[(number - pb::TxnRequest::COMPARE) as usize] += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use pb::request_op::Request;
    use proptest::{collection::vec, prelude::*, sample::Index};

    use super::*;

    fn key() -> impl Strategy<Value = Bytes> {
        vec(any::<u8>(), 1..3).prop_map(Bytes::from)
    }

    fn compare() -> impl Strategy<Value = pb::Compare> {
        let parts = ([-1..5, -1..6], key(), prop::option::of(key()), any::<i64>(), 0..6usize);
        parts.prop_map(|([result, target], key, end, number, operand)| {
            use TargetUnion::*;
            let operands =
                [Version(number), CreateRevision(number), ModRevision(number), Lease(number), Value(key.clone())];
            let target_union = operands.into_iter().nth(operand);
            pb::Compare { result, target, key, range_end: end.unwrap_or_default(), target_union }
        })
    }

    fn txn_of(op: impl Strategy<Value = Request> + Clone) -> impl Strategy<Value = pb::TxnRequest> {
        let ops = vec(op.prop_map(|request| pb::RequestOp { request: Some(request) }), 0..4);
        let parts = (vec(compare(), 0..3), ops.clone(), ops);
        parts.prop_map(|(compare, success, failure)| pb::TxnRequest { compare, success, failure })
    }

    fn txn() -> impl Strategy<Value = pb::TxnRequest> {
        let parts = (0..3, [key(), key()], any::<[i64; 6]>(), any::<[bool; 3]>(), [0..3, 0..5]);
        let plain = parts.prop_map(|(kind, [key, second], numbers, flags, [sort_order, sort_target])| match kind {
            0 => Request::RequestRange(pb::RangeRequest {
                key,
                range_end: second,
                limit: numbers[0],
                revision: numbers[1],
                sort_order,
                sort_target,
                serializable: flags[0],
                keys_only: flags[1],
                count_only: flags[2],
                min_mod_revision: numbers[2],
                max_mod_revision: numbers[3],
                min_create_revision: numbers[4],
                max_create_revision: numbers[5],
            }),
            1 => Request::RequestPut(pb::PutRequest {
                key,
                value: second,
                lease: numbers[0],
                prev_kv: flags[0],
                ignore_value: flags[1],
                ignore_lease: flags[2],
            }),
            _ => Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end: second, prev_kv: flags[0] }),
        });
        txn_of(plain.prop_recursive(3, 20, 4, |op| txn_of(op).prop_map(Request::RequestTxn)).boxed())
    }

    fn by_prost(bytes: &Bytes) -> Option<Txn> {
        pb::TxnRequest::decode(bytes.clone()).ok()?.try_into().ok()
    }

    fn reads_only(txn: &Txn) -> bool {
        txn.success.iter().chain(&txn.failure).all(|op| matches!(op, Op::Range(_)))
    }

    proptest! {
        #[test]
        fn a_plain_transaction_is_read_and_counted(request in txn()) {
            let bytes = Bytes::from(request.encode_to_vec());
            let txn = Txn::try_from(request).unwrap();
            let count = txn.operations();
            prop_assert_eq!(has_only_ranges(&bytes), reads_only(&txn));
            // Field 9 is unknown, and has the value 1.
            prop_assert!(!has_only_ranges(&[&[9 << 3, 1], &bytes[..]].concat()));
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
            prop_assert!(!has_only_ranges(&bytes) || by_prost(&bytes).as_ref().is_none_or(reads_only));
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
