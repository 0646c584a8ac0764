//! The multi-version store: the history of every key, ordered by key and by revision.
//!
//! A record is one version of one key. Two persistent (structure-sharing) B-trees hold the same records: `keys` has the
//! newest record of each key, and `log` has all records in the order of history. A clone of the [`Store`] is a
//! consistent view and costs a few pointers. So readers work on a clone, and writers never wait for them. A record
//! takes about 70 bytes in addition to its key and value. Long values move to the file of the next checkpoint.
//!
//! ```text
//! keys:  a -> (4,0)      log: (2,0) a=1   <-.
//!        b -> (3,0)†          (3,0) b †     | previous
//!                             (4,0) a=2   --'
//! ```
//!
//! † is a tombstone, the record of a deletion. The put of `b` before it was compacted.
//!
//! Invariants:
//! - The `previous` of a record is the position of the version before it of the same key. If the log does not have that
//!   position, the version was compacted or never existed.
//! - `keys` has the newest record of every key in `log`, and no others.
//! - `cleaned <= compacted <= revision`. Each key has at most one record up to the revision `cleaned`.
//!
//! This module may use the basic types.
mod btree;
mod compact;
mod footprint;
mod image;
mod key_list;
mod key_order;
mod load;
pub mod prefixes;
mod range;
mod record;
mod row;
mod value;
mod write;

use std::{ops::Bound, sync::Arc};

use self::{
    btree::{BTree, ByKey, ByPosition},
    compact::Cleaning,
    footprint::Footprint,
};
pub use btree::Cursor;
pub use compact::HistoryHash;
#[cfg(test)]
pub(crate) use footprint::allocated;
pub(crate) use key_list::{KeyList, SortedKeys};
pub(crate) use key_order::{HEAD_BYTES, head_of};
pub use load::{LOADER_BYTES, Loader};
pub use range::{KeyRange, Order, RangeEnd, RangeOptions, RangeResult, SortTarget};
pub use record::{Fields, Record};
pub use row::{RowKey, RowValue};
pub use value::{LONG_VALUE_BYTES, Value, ValueFile, long_values_in_memory};
pub use write::Writer;

use crate::{error::RequestError, types::Revision};

/// The position of a record in history: the revision of its transaction, and its place among the changes of that
/// transaction. It is packed, because every record has two positions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[repr(Rust, packed(4))]
pub struct Position {
    pub main: i64,
    pub sub: u32,
}

/// The bytes of a key, kept independently of a record.
pub type Key = Arc<[u8]>;

impl Position {
    pub const fn start_of(revision: Revision) -> Position {
        Position { main: revision.0, sub: 0 }
    }
}

/// The compacted revision of a store that was never compacted. A client can compact it at revision 0, as in etcd.
pub(crate) const NEVER_COMPACTED: Revision = Revision(-1);

/// The store; see the module's documentation. A clone is a read-only view by convention.
#[derive(Debug, Clone)]
pub struct Store {
    keys: BTree<ByKey>,
    log: BTree<ByPosition>,
    revision: Revision,
    compacted: Revision,
    /// The revision of the last compaction whose obsolete records have all been removed.
    cleaned: Revision,
    cleaning: Option<Cleaning>,
    footprint: Footprint,
}

impl Default for Store {
    fn default() -> Self {
        Store {
            keys: BTree::default(),
            log: BTree::default(),
            revision: Revision(1),
            compacted: NEVER_COMPACTED,
            cleaned: NEVER_COMPACTED,
            cleaning: None,
            footprint: Footprint::default(),
        }
    }
}

impl Store {
    /// The revision of the last transaction that changed something, or 1 if there was none.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The revision of the last compaction, or [`NEVER_COMPACTED`]. Reads below it fail.
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Returns the revision of the last compaction whose obsolete records have all been removed.
    pub fn cleaned(&self) -> Revision {
        self.cleaned
    }

    /// The approximate size of all records in etcd's backend, in bytes. This size counts toward the storage quota.
    pub fn bytes(&self) -> u64 {
        self.footprint.stored
    }

    /// The memory that the store takes, in bytes, without the bytes of its long values. It includes the copies of keys
    /// that leases hold.
    pub fn memory_bytes(&self) -> u64 {
        self.footprint.memory
    }

    pub fn has_long_values(&self) -> bool {
        self.footprint.long_values > 0
    }

    /// The number of records, which are the versions of all keys.
    pub fn records(&self) -> usize {
        self.log.len()
    }

    /// The number of keys in the store. It includes keys whose newest record is a tombstone.
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// The number of keys that are not deleted.
    pub fn live_keys(&self) -> usize {
        self.keys.count_live::<&[u8]>(Bound::Unbounded, Bound::Unbounded)
    }

    /// The newest record of `key`, unless the key is deleted.
    pub fn get(&self, key: &[u8]) -> Option<&Record> {
        self.keys.get(key).filter(|record| !record.is_tombstone())
    }

    /// Returns the version that `record`'s key had before the transaction that wrote `record`. Returns `None` if that
    /// version was compacted, was a tombstone or never existed, or if the transaction deleted the key and created it
    /// again.
    pub fn before(&self, record: &Record) -> Option<&Record> {
        // There is no previous version to return if the revision before the record's is compacted, or if the key was
        // created at the record's revision.
        if record.modified() <= self.compacted || record.created() == record.modified() {
            return None;
        }
        let mut before = self.log.get(&record.previous())?;
        // The transaction may have written the key more than once.
        while before.modified() == record.modified() {
            before = self.log.get(&before.previous())?;
        }
        Some(before).filter(|before| !before.is_tombstone())
    }

    /// All records from revision `first` on, in the order of history.
    pub fn history(&self, first: Revision) -> impl Iterator<Item = &Record> {
        self.versions_from(Position::start_of(first))
    }

    /// All records from `position` on, in the order of history.
    pub(crate) fn versions_from(&self, position: Position) -> impl Iterator<Item = &Record> {
        self.log.range(Bound::Included(position), Bound::Unbounded)
    }

    /// All records after `position`, in the order of history.
    pub(crate) fn versions_after(&self, position: Position) -> impl Iterator<Item = &Record> {
        self.log.range(Bound::Excluded(position), Bound::Unbounded)
    }

    /// Checks that `revision` can be read. 0 and below mean the current revision.
    pub(crate) fn check_revision(&self, revision: Revision) -> Result<(), RequestError> {
        if revision > self.revision {
            Err(RequestError::FutureRevision)
        } else if revision.0 > 0 && revision < self.compacted {
            Err(RequestError::Compacted)
        } else {
            Ok(())
        }
    }

    /// Compacts and removes all obsolete records.
    #[cfg(test)]
    pub(crate) fn compact_at_once(&mut self, revision: Revision) {
        self.compact(revision).unwrap();
        self.remove_obsolete(usize::MAX);
    }

    /// Checks the invariants of the module's documentation.
    #[cfg(test)]
    pub(crate) fn check(&self) {
        assert!(self.cleaned <= self.compacted && self.compacted <= self.revision);
        let mut newest = std::collections::BTreeMap::new();
        let mut footprint = Footprint::default();
        self.keys.check();
        self.log.check();
        for record in self.log.iter() {
            assert!(record.previous() < *record.position());
            footprint += record.footprint();
            if let Some(before) = newest.insert(record.key(), record) {
                assert_eq!(*before.position(), record.previous(), "{record:?} does not link to the version before it");
                assert!(
                    record.modified() > self.cleaned,
                    "the compaction should have removed the version before {record:?}"
                );
            }
        }
        assert_eq!(footprint, self.footprint);
        assert!(newest.into_values().eq(self.keys.iter()), "keys must have the newest record of each key");
    }
}

#[cfg(test)]
mod tests;
