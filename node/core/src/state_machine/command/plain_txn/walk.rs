//! Visits the parts of an encoded transaction one at a time.
//!
//! Decoded, a transaction takes up to 30 times the memory. To get that from the kernel takes longer than all that a preview does with it.
use std::iter::from_fn;

use bytes::Bytes;

use super::{COMPARE, FAILURE, Flat, FlatCompare, NESTED, SUCCESS, count_operations, encode, only_field, take_field};
use crate::state_machine::command::{Compare, Op, Txn};

const CHECKED: &str = "what was counted can be read";

/// A transaction in the plain form. The id of each nested one is the offset of its message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlainTxn {
    bytes: Bytes,
    operations: usize,
}

impl PlainTxn {
    /// `None` if the form is not plain.
    pub fn read(bytes: Bytes) -> Option<PlainTxn> {
        Some(PlainTxn { operations: count_operations(&bytes, usize::MAX)?, bytes })
    }

    /// `None` if it is nested more deeply than a client of detcd may.
    pub fn of(txn: Txn) -> Option<PlainTxn> {
        PlainTxn::read(encode(txn).into())
    }

    pub fn decode(&self) -> Txn {
        super::decode(&self.bytes).expect(CHECKED)
    }

    /// See [`Txn::operations`].
    pub fn operations(&self) -> usize {
        self.operations
    }

    /// All ids are below this.
    pub fn ids(&self) -> usize {
        self.bytes.len() + 1
    }

    /// Visits the compares in both branches, each with the id of its transaction.
    pub fn for_each_compare(&self, mut visit: impl FnMut(u32, Compare)) {
        self.compares_in(&self.bytes, &mut visit);
    }

    /// Visits the operations in order, without the transactions that contain them. `succeeds` tells for an id which branch runs; `None`
    /// for both.
    pub fn for_each_op(&self, succeeds: impl Fn(u32) -> Option<bool>, mut visit: impl FnMut(Op)) {
        self.ops_in(&self.bytes, &succeeds, &mut visit);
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

    fn ops_in(&self, txn: &[u8], succeeds: &impl Fn(u32) -> Option<bool>, visit: &mut impl FnMut(Op)) {
        let skipped = succeeds(self.id(txn)).map(|succeeds| if succeeds { FAILURE } else { SUCCESS });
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
