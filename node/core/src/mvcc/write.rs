//! Writes to the store: all changes of one transaction share one revision.
use std::hint::black_box;

use super::{Fields, KeyRange, Position, Record, Store};
use crate::types::{LeaseId, Revision};

/// Records that are brought into the processor's cache together.
const FETCHED_TOGETHER: usize = 32;

/// A transaction that is being written. If it changes nothing, the store's revision stays the same.
///
/// Reads through [`Writer::store`] see the changes made so far. Dropping the writer without [`Writer::finish`] would
/// leave records beyond the store's revision. So the caller checks everything that can fail before the first change.
#[must_use]
pub struct Writer<'a> {
    store: &'a mut Store,
    changes: Vec<Record>,
}

/// What a put writes.
#[derive(Debug, Clone, Copy)]
pub struct NewValue<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub lease: LeaseId,
}

impl<'a> NewValue<'a> {
    fn after(self, newest: Newest, position: Position) -> Fields<'a> {
        let NewValue { key, value, lease } = self;
        assert!(!key.is_empty(), "an empty key must be rejected before");
        let created = if newest.version == 0 { Revision(position.main) } else { newest.created };
        Fields { key, value, position, created, version: newest.version + 1, lease, previous: newest.position }
    }
}

/// What a put needs of the newest record of its key. All is 0 if there is none.
#[derive(Clone, Copy, Default)]
struct Newest {
    position: Position,
    created: Revision,
    version: i64,
    lease: LeaseId,
}

impl Newest {
    fn of(record: Option<&Record>) -> Newest {
        record.map(|record| record.fields().into()).unwrap_or_default()
    }
}

impl From<Fields<'_>> for Newest {
    fn from(Fields { position, created, version, lease, .. }: Fields<'_>) -> Newest {
        Newest { position, created, version, lease }
    }
}

/// A put in the order of keys. `at` is its place in the order of the transaction.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Sorted<'a> {
    /// The first eight bytes in which the keys differ. Mostly they decide.
    number: u64,
    key: &'a [u8],
    at: usize,
}

fn order_of_keys<'a>(puts: &[NewValue<'a>]) -> Vec<Sorted<'a>> {
    let first = puts.first().map_or(&[][..], |put| put.key);
    let common =
        |most: usize, put: &NewValue<'_>| first[..most].iter().zip(put.key).take_while(|(a, b)| a == b).count();
    let common = puts.iter().fold(first.len(), common);
    let sorted = |(at, &NewValue { key, .. }): (usize, &NewValue<'a>)| {
        let bytes = key[common..].iter().chain(&[0; 8]).take(8);
        Sorted { number: bytes.fold(0, |number, byte| number << 8 | u64::from(*byte)), key, at }
    };
    let mut order: Vec<_> = puts.iter().enumerate().map(sorted).collect();
    // Numbers alone are compared much faster.
    order.sort_unstable_by_key(|put| put.number);
    order.chunk_by_mut(|a, b| a.number == b.number).for_each(<[_]>::sort_unstable);
    order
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
        let newest = Newest::of(self.store.keys.get(key));
        self.add(Record::new(&NewValue { key, value, lease }.after(newest, self.next())))
    }

    /// The same with the key and the value of `old`, which must be the newest record of its key. A long value is not copied.
    pub fn put_again(&mut self, old: &Record, lease: LeaseId) -> Option<Record> {
        let put = NewValue { key: old.key(), value: old.value(), lease };
        self.add(old.with_same_value(&put.after(Newest::of(Some(old)), self.next())))
    }

    fn add(&mut self, record: Record) -> Option<Record> {
        self.store.bytes += record.stored_bytes();
        let replaced = self.store.keys.insert(record.clone());
        self.store.log.insert(record.clone());
        self.changes.push(record);
        replaced.filter(|record| !record.is_tombstone())
    }

    /// The same as a [`Writer::put`] for each, but several times faster, because it goes through the keys in their order. `replaces` gets
    /// each put with the lease that the key had.
    pub fn put_all(&mut self, puts: &[NewValue<'_>], mut replaces: impl FnMut(&NewValue<'_>, LeaseId)) {
        let order = order_of_keys(puts);
        let first = self.next();
        let position = |at: usize| Position { sub: first.sub + at as u32, ..first };
        let mut before = vec![Newest::default(); puts.len()];
        let mut stored = self.store.keys.get_ascending();
        let mut last: Option<&Sorted<'_>> = None;
        for chunk in order.chunks(FETCHED_TOGETHER) {
            // As `Record::prefetch` does.
            black_box(chunk.iter().fold(0, |all, put| all | put.key[0] | before[put.at].version as u8));
            for put in chunk {
                before[put.at] = match last.replace(put).filter(|last| last.number == put.number && last.key == put.key)
                {
                    Some(&Sorted { at, .. }) => puts[at].after(before[at], position(at)).into(),
                    None => Newest::of(stored(put.key)),
                };
            }
        }
        drop(stored);
        // In this order the records lie in memory as later passes read them.
        for (at, (put, newest)) in puts.iter().zip(before).enumerate() {
            let record = Record::new(&put.after(newest, position(at)));
            self.store.bytes += record.stored_bytes();
            self.changes.push(record);
            replaces(put, newest.lease);
        }
        let records = &self.changes[first.sub as usize..];
        self.store.log.append(records.iter().cloned());
        self.store.keys.insert_ascending(order.chunks(FETCHED_TOGETHER).flat_map(|chunk| {
            let chunk = chunk.iter().map(|put| &records[put.at]);
            Record::prefetch(chunk.clone());
            chunk.cloned()
        }));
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
