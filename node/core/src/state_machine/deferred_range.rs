//! A range read that is part of a replicated command, but is executed only after the command has been applied.
//!
//! Only the member that answers the client needs the result, and the state does not depend on it. So later entries need
//! not wait for the read.
use super::command::Range;
use crate::mvcc::{RangeResult, Store};

#[derive(Debug, Clone)]
pub struct DeferredRange {
    /// A clone of the store, taken at the point in the transaction at which the range request appears.
    store: Store,
    range: Range,
}

impl DeferredRange {
    /// Defers a range. The store must be able to read the range's revision.
    pub(super) fn new(store: &Store, range: &Range) -> DeferredRange {
        DeferredRange { store: store.clone(), range: range.clone() }
    }

    pub fn keys_only(&self) -> bool {
        self.range.keys_only
    }

    /// An upper bound for the number of records that [`DeferredRange::read`] looks at.
    pub fn work(&self) -> usize {
        self.store.range_cost(&self.range.range, &self.range.options)
    }

    /// An upper bound for the number of records in the result.
    pub fn returned(&self) -> usize {
        self.store.range_len_max(&self.range.range, &self.range.options)
    }

    pub fn read(&self) -> RangeResult {
        self.store.range(&self.range.range, &self.range.options).expect("the store has the revision")
    }
}

impl PartialEq for DeferredRange {
    fn eq(&self, other: &DeferredRange) -> bool {
        self.range == other.range && self.read() == other.read()
    }
}

impl Eq for DeferredRange {}
