//! Writes to the store: all changes of one transaction share one revision.
use super::{Fields, KeyRange, Position, Record, Store};
use crate::types::{LeaseId, Revision};

/// A transaction that is being written. If it changes nothing, the store's revision stays the same.
///
/// Reads through [`Writer::store`] see the changes made so far. Dropping the writer without [`Writer::finish`] would
/// leave records beyond the store's revision. So the caller checks everything that can fail before the first change.
///
#[must_use]
pub struct Writer<'a> {
    store: &'a mut Store,
    changes: Vec<Record>,
}

impl Store {
    pub fn write(&mut self) -> Writer<'_> {
        Writer { store: self, changes: Vec::new() }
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
        assert!(!key.is_empty(), "an empty key must be rejected before");
        let position = self.next();
        let newest = self.store.keys.get(key);
        let previous = newest.map_or(Position::default(), |record| *record.position());
        let replaced = newest.filter(|record| !record.is_tombstone()).cloned();
        let (created, version) = match &replaced {
            Some(record) => (record.created(), record.version() + 1),
            None => (Revision(position.main), 1),
        };
        self.push(&Fields { key, value, position, created, version, lease, previous });
        replaced
    }

    /// Deletes every key in `range` by writing tombstones. Returns their number.
    pub fn delete(&mut self, range: &KeyRange) -> usize {
        self.delete_chosen(range, |_| true)
    }

    /// The same for the keys that `chooses` accepts. It sees the records in the order of their keys.
    pub fn delete_chosen(&mut self, range: &KeyRange, mut chooses: impl FnMut(&Record) -> bool) -> usize {
        let first = self.changes.len();
        let mut bytes = 0;
        for record in self.store.live(range).filter(|record| chooses(record)) {
            let (key, previous) = (record.key(), *record.position());
            let tombstone = Record::new(&Fields { key, position: self.next(), previous, ..Fields::default() });
            bytes += tombstone.stored_bytes();
            self.changes.push(tombstone);
        }
        self.store.bytes += bytes;
        self.store.keys.insert_ascending(self.changes[first..].iter().cloned());
        self.store.log.insert_ascending(self.changes[first..].iter().cloned());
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

    fn push(&mut self, version: &Fields<'_>) {
        let record = Record::new(version);
        self.store.bytes += record.stored_bytes();
        self.store.keys.insert(record.clone());
        self.store.log.insert(record.clone());
        self.changes.push(record);
    }
}
