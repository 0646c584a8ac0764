//! Writes to the store: all changes of one transaction share one revision.
use super::{Fields, Footprint, KeyRange, Position, Record, Store, Value};
use crate::types::{LeaseId, Revision};

/// A transaction that is being written. If it changes nothing, the store's revision stays the same.
///
/// Reads through [`Writer::store`] see the changes made so far. Dropping the writer without [`Writer::finish`] would
/// leave records beyond the store's revision. So the caller checks everything that can fail before the first change.
#[must_use]
pub struct Writer<'a> {
    store: &'a mut Store,
    changes: Vec<Record>,
}

impl Record {
    /// Makes the record for a put. `before` is the key's newest record, if any. If `value` is `None`, the put keeps the
    /// old value, and `before` must exist.
    fn after(before: Option<&Record>, key: &[u8], value: Option<&[u8]>, lease: LeaseId, position: Position) -> Record {
        assert!(!key.is_empty(), "an empty key must be rejected before");
        let old = before.map(Record::fields).unwrap_or_default();
        Record::new(&Fields {
            key,
            value: value.map_or(old.value, Value::Bytes),
            position,
            created: if old.version == 0 { Revision(position.main) } else { old.created },
            version: old.version + 1,
            lease,
            previous: old.position,
        })
    }

    /// Returns a tombstone at `position` that marks this record's key as deleted.
    fn tombstone(&self, position: Position) -> Record {
        Record::new(&Fields { key: self.key(), position, previous: *self.position(), ..Fields::default() })
    }
}

impl Store {
    pub fn write(&mut self) -> Writer<'_> {
        Writer { store: self, changes: Vec::new() }
    }

    /// Advances to the next revision without writing its records. Only a preview does this.
    pub(crate) fn skip_revision(&mut self) {
        self.revision.0 += 1;
    }
}

impl Writer<'_> {
    pub fn store(&self) -> &Store {
        self.store
    }

    /// The revision that the store would have if the transaction ended now.
    pub fn revision(&self) -> Revision {
        Revision(self.store.revision.0 + i64::from(!self.changes.is_empty()))
    }

    /// Writes a new version of `key` and returns the record that it replaces. `key` must not be empty.
    pub fn put(&mut self, key: &[u8], value: &[u8], lease: LeaseId) -> Option<Record> {
        self.add(Record::after(self.store.keys.get(key), key, Some(value), lease, self.next()))
    }

    /// Like [`Writer::put`], but with the key and value of `old`, which must be the newest record of its key. A long
    /// value is not copied.
    pub fn put_again(&mut self, old: &Record, lease: LeaseId) -> Option<Record> {
        self.add(Record::after(Some(old), old.key(), None, lease, self.next()))
    }

    fn add(&mut self, record: Record) -> Option<Record> {
        self.store.footprint += record.footprint();
        let replaced = self.store.keys.insert(record.clone());
        self.store.log.insert(record.clone());
        self.changes.push(record);
        replaced.filter(|record| !record.is_tombstone())
    }

    /// Deletes every key in `range` by writing tombstones. Returns their number.
    pub fn delete(&mut self, range: &KeyRange) -> usize {
        self.delete_chosen(range, |_| true)
    }

    /// Like [`Writer::delete`], but only for the keys that `chooses` accepts. `chooses` is called in key order.
    pub fn delete_chosen(&mut self, range: &KeyRange, mut chooses: impl FnMut(&Record) -> bool) -> usize {
        let first = self.changes.len();
        let mut footprint = Footprint::default();
        for record in self.store.live(range).filter(|record| chooses(record)) {
            let tombstone = record.tombstone(self.next());
            footprint += tombstone.footprint();
            self.changes.push(tombstone);
        }
        self.store.footprint += footprint;
        self.store.keys.insert_ascending(self.changes[first..].iter().cloned());
        self.store.log.append(self.changes[first..].iter().cloned());
        self.changes.len() - first
    }

    /// Ends the transaction and returns its changes in order.
    pub fn finish(self) -> Vec<Record> {
        self.store.revision = self.revision();
        self.changes
    }

    fn next(&self) -> Position {
        Position { main: self.store.revision.0 + 1, sub: self.changes.len() as u32 }
    }
}
