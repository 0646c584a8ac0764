//! Visits the parts of an encoded transaction one at a time.
//!
//! Decoded, a transaction takes up to 30 times the memory. To get that from the kernel takes longer than all that a preview does with it.
use std::iter::from_fn;

use bytes::Bytes;

use super::{
    COMPARE, FAILURE, Flat, FlatCompare, NESTED, SUCCESS, count_operations, decode_part, encode, only_field, take_field,
};
use crate::{
    limits::TXN_DEPTH_MAX,
    state_machine::command::{Compare, Op, Txn},
};

const CHECKED: &str = "what was counted can be read";

/// A transaction in the plain form. The id of each nested one is the offset of its message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlainTxn {
    bytes: Bytes,
    operations: usize,
    /// A bit for each id, which is set if a compare of that transaction fails. `None` until they are decided.
    failed: Option<Vec<u8>>,
}

impl PlainTxn {
    /// `None` if the form is not plain.
    pub fn read(bytes: Bytes) -> Option<PlainTxn> {
        Some(PlainTxn { operations: count_operations(&bytes, usize::MAX)?, bytes, failed: None })
    }

    /// `None` if it is nested more deeply than a client of detcd may.
    pub fn of(txn: Txn) -> Option<PlainTxn> {
        PlainTxn::read(encode(txn).into())
    }

    /// After [`PlainTxn::decide`], it takes the same branches in any store, and its compares take no time.
    pub fn decode(&self) -> Txn {
        decode_part(&self.bytes, &self.bytes, TXN_DEPTH_MAX, &|txn| self.succeeds(txn)).expect(CHECKED)
    }

    /// See [`Txn::operations`].
    pub fn operations(&self) -> usize {
        self.operations
    }

    /// Keeps the results of the compares. `failed` has the id of each transaction with one that does not hold.
    pub fn decide(&mut self, failed: &[u32]) {
        let bits = self.failed.insert(vec![0; self.bytes.len() / 8 + 1]);
        failed.iter().for_each(|id| bits[*id as usize / 8] |= 1 << (id % 8));
    }

    /// Visits the compares in both branches, each with the id of its transaction.
    pub fn for_each_compare(&self, mut visit: impl FnMut(u32, Compare)) {
        self.compares_in(&self.bytes, &mut visit);
    }

    /// Visits the operations of both branches in order, without the transactions that contain them.
    pub fn for_each_op(&self, mut visit: impl FnMut(Op)) {
        self.ops_in(&self.bytes, &|_| None, &mut visit);
    }

    /// The same for the branches that run. The compares must be decided.
    pub fn for_each_chosen_op(&self, mut visit: impl FnMut(Op)) {
        assert!(self.failed.is_some(), "the compares are decided");
        self.ops_in(&self.bytes, &|txn| self.succeeds(txn), &mut visit);
    }

    fn succeeds(&self, txn: &[u8]) -> Option<bool> {
        let id = self.id(txn) as usize;
        self.failed.as_ref().map(|bits| bits[id / 8] & 1 << (id % 8) == 0)
    }

    fn compares_in(&self, txn: &[u8], visit: &mut impl FnMut(u32, Compare)) {
        for (field, content) in fields(txn) {
            if field == COMPARE {
                visit(self.id(txn), FlatCompare::read(content).expect(CHECKED).to_compare(&self.bytes));
            } else if let Some((NESTED, nested)) = only_field(content) {
                self.compares_in(nested, visit);
            }
        }
    }

    fn ops_in(&self, txn: &[u8], succeeds: &impl Fn(&[u8]) -> Option<bool>, visit: &mut impl FnMut(Op)) {
        let skipped = succeeds(txn).map(|succeeds| if succeeds { FAILURE } else { SUCCESS });
        for (_, op) in fields(txn).filter(|(field, _)| *field != COMPARE && Some(*field) != skipped) {
            match only_field(op).expect(CHECKED) {
                (NESTED, nested) => self.ops_in(nested, succeeds, visit),
                (kind, op) => visit(Flat::default().read(kind, op).expect(CHECKED).to_op(kind, &self.bytes)),
            }
        }
    }

    fn id(&self, txn: &[u8]) -> u32 {
        (txn.as_ptr().addr() - self.bytes.as_ptr().addr()) as u32
    }
}

fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    from_fn(move || (!message.is_empty()).then(|| take_field(&mut message).expect(CHECKED)))
}
