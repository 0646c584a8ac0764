//! Builds a store from the rows of etcd's bucket `key`. The result equals a store that applied the log entries which
//! produced these rows.
//!
//! The rows do not say which version of a key each version replaced. So the loader sorts them by key, which puts the
//! versions of each key next to each other, and then links them. Sorting is as cheap as looking up each key. It also
//! yields the keys in the order in which a B-tree is built fastest, and no choice of keys makes it slow.
//!
//! The rows must satisfy this rule:
//! - After the last compaction the history of a key must be complete: each version continues the one before it. etcd
//!   compacts in the background and may stop halfway, so there may be older rows that the compaction should have
//!   removed. The loader leaves them out.
use std::sync::Arc;

use super::{
    Fields, Footprint, LONG_VALUE_BYTES, Position, Record, RowKey, RowValue, Store, Value, ValueFile,
    btree::{Builder, ByKey},
    value::LongValue,
};
use crate::types::Revision;

/// Up to this many rows are sorted by comparing whole keys.
const SMALL_SORT_MAX: usize = 16;
/// Bytes of memory that the loader needs for each record, beside the store that it builds.
pub const LOADER_BYTES: u64 = (size_of::<Record>() + size_of::<SortEntry>()) as u64;
/// The number of bytes of a key that are compared at once.
const CHUNK_BYTES: usize = 16;
/// Rows whose keys share a prefix of at least this many bytes are sorted by comparing whole keys. This limits the depth
/// of the recursive sort.
const PREFIX_MAX: usize = 1 << 11;

#[derive(Debug, Default)]
/// Collects the rows of a store.
pub struct Loader {
    /// The records, in the order of history.
    records: Vec<Record>,
    footprint: Footprint,
}

/// A row that contradicts the other rows.
#[derive(Debug, Clone)]
pub struct InvalidRow {
    pub row: RowKey,
    pub reason: String,
}

impl Loader {
    /// Adds a row. Rows must come in ascending order of their keys, which is the order of history.
    ///
    /// `place` is the file with the row, and the offset of `value` in it. If it is given, a long value stays there.
    pub fn row(&mut self, key: &[u8], value: &[u8], place: Option<(&Arc<dyn ValueFile>, u64)>) -> Result<(), String> {
        let (position, tombstone) = RowKey::parse(key)?;
        if self.records.last().is_some_and(|last| *last.position() >= position) {
            return Err("the row is not above the one before it".into());
        }
        let row = RowValue::parse(value)?;
        check_row(position, tombstone, &row)?;
        let RowValue { key, created, version, value, lease, .. } = row;
        let previous = Position::default();
        let fields = Fields { key, value: Value::Bytes(value), position, created, version, lease, previous };
        let record = match place.filter(|_| value.len() >= LONG_VALUE_BYTES) {
            Some((file, offset)) => {
                let long = LongValue::in_file(file, offset + fields.value_offset(), value);
                Record::new(&Fields { value: Value::Long(&long), ..fields })
            }
            None => Record::new(&fields),
        };
        self.footprint += record.footprint();
        self.records.push(record);
        Ok(())
    }

    /// Builds the store from the collected rows. `compacted` is the revision of its last compaction, or
    /// [`NEVER_COMPACTED`](super::NEVER_COMPACTED).
    pub fn finish(self, compacted: Revision) -> Result<Store, InvalidRow> {
        let Loader { records, footprint } = self;
        let last = records.last().map_or(1, |record| record.position().main);
        // Create the sort entries only now that their number is known, because a growing `Vec` needs twice the memory.
        let entry = |(at, record): (usize, &Record)| SortEntry {
            chunk: chunk(record.key(), 0),
            at: at as u32,
            length: record.key().len() as u32,
        };
        let mut entries: Vec<_> = records.iter().enumerate().map(entry).collect();
        let mut linker =
            Linker { obsolete: vec![false; records.len()], records, compacted, newest: Builder::default() };
        linker.sort_and_link(&mut entries, 0)?;
        drop(entries);
        let Linker { records, obsolete, newest, .. } = linker;
        let mut store = Store {
            compacted,
            cleaned: compacted,
            revision: Revision(last.max(compacted.0)),
            footprint,
            ..Store::default()
        };
        let mut history = Builder::default();
        for (record, obsolete) in records.into_iter().zip(obsolete) {
            match obsolete {
                true => store.footprint -= record.footprint(),
                false => history.push(record),
            }
        }
        (store.keys, store.log) = (newest.finish(), history.finish());
        Ok(store)
    }
}

/// Links the versions of each key and builds the tree of newest records.
struct Linker {
    records: Vec<Record>,
    /// For each record, whether the compaction removed it.
    obsolete: Vec<bool>,
    compacted: Revision,
    newest: Builder<ByKey>,
}

/// One element of the array that is sorted: a record's index, and the chunk of its key that is being compared.
#[derive(Debug, Clone, Copy)]
struct SortEntry {
    chunk: [u64; 2],
    at: u32,
    length: u32,
}

impl Linker {
    /// Sorts records by key and links the versions of each key. The first `depth` bytes of all keys must be equal, and
    /// each entry's `chunk` must hold its key's bytes from `depth` on. The sort is stable, so the versions of a key
    /// stay in the order of history.
    fn sort_and_link(&mut self, entries: &mut [SortEntry], depth: usize) -> Result<(), InvalidRow> {
        if entries.len() <= SMALL_SORT_MAX || depth >= PREFIX_MAX {
            entries.sort_by(|a, b| self.key(a).cmp(self.key(b)));
            let mut rest = &entries[..];
            while let [first, ..] = rest {
                let same = rest.iter().take_while(|entry| self.key(entry) == self.key(first)).count();
                self.link(&rest[..same])?;
                rest = &rest[same..];
            }
            return Ok(());
        }
        let end = depth + CHUNK_BYTES;
        // Chunks are padded with zeros, so the length is needed to tell a key that ends within the chunk from one that
        // continues with zero bytes.
        entries.sort_by_key(|entry| (entry.chunk, entry.length.min(end as u32)));
        for run in
            entries.chunk_by_mut(|a, b| a.chunk == b.chunk && a.length.min(end as u32) == b.length.min(end as u32))
        {
            if run.len() == 1 || (run[0].length as usize) < end {
                self.link(run)?;
            } else {
                run.iter_mut().for_each(|entry| entry.chunk = chunk(self.key(entry), end));
                self.sort_and_link(run, end)?;
            }
        }
        Ok(())
    }

    fn key(&self, entry: &SortEntry) -> &[u8] {
        self.records[entry.at as usize].key()
    }

    /// Links the versions of one key, and adds the newest one that the compaction keeps to the tree. Keys must come in
    /// ascending order.
    fn link(&mut self, entries: &[SortEntry]) -> Result<(), InvalidRow> {
        let mut before: Option<(usize, Version)> = None;
        for &SortEntry { at, length, .. } in entries {
            let (at, is_bump) = (at as usize, length == 0);
            let Fields { position, created, version: number, .. } = self.records[at].fields();
            let version = Version { position, created, number };
            if let Some((_, before)) = &before {
                self.records[at].set_previous(before.position);
            }
            if version.modified() > self.compacted {
                if !is_bump {
                    version
                        .check_link(before.map(|(_, version)| version))
                        .map_err(|reason| InvalidRow { row: self.records[at].row_key(), reason: reason.into() })?;
                }
            } else if let Some((earlier, _)) = before {
                self.obsolete[earlier] = true;
            }
            self.obsolete[at] = version.number == 0 && !is_bump && version.modified() < self.compacted;
            before = Some((at, version));
        }
        let (newest, _) = before.expect("a key has versions");
        if !self.obsolete[newest] {
            self.newest.push(self.records[newest].clone());
        }
        Ok(())
    }
}

/// The fields of a record that are needed to check that the key's next version is a valid successor.
#[derive(Debug, Clone, Copy)]
struct Version {
    position: Position,
    created: Revision,
    /// The version number, which is 0 for a tombstone.
    number: i64,
}

impl Version {
    fn modified(&self) -> Revision {
        Revision(self.position.main)
    }

    /// Checks that this version is a valid successor of `before`. Call it only for a version that is newer than the
    /// last compaction.
    fn check_link(&self, before: Option<Version>) -> Result<(), &'static str> {
        let existing = before.filter(|before| before.number > 0);
        if self.number == 0 {
            return if existing.is_some() { Ok(()) } else { Err("the row deletes a key that does not exist") };
        }
        let expected = match existing {
            Some(existing) => (
                existing.created,
                existing.number.checked_add(1).ok_or("the previous version has the largest possible number")?,
            ),
            None => (self.modified(), 1),
        };
        match (self.created, self.number) == expected {
            true => Ok(()),
            false => Err("the row does not continue the key's history"),
        }
    }
}

/// Checks a row without regard to other rows.
fn check_row(position: Position, tombstone: bool, row: &RowValue<'_>) -> Result<(), String> {
    let rest = RowValue { key: &[], ..*row };
    if tombstone && !row.key.is_empty() {
        return if rest == RowValue::default() { Ok(()) } else { Err("a tombstone has more than a key".into()) };
    }
    if row.key.is_empty() {
        let bump = !tombstone && rest == RowValue::default();
        return if bump { Ok(()) } else { Err("the row has no key".into()) };
    }
    let (main, created) = (position.main, row.created.0);
    if row.modified.0 != main {
        Err(format!("the row's key and value have different revisions; the value has {}", row.modified))
    } else if created < 1 || created > main || row.version < 1 || (row.version == 1 && created != main) {
        Err(format!("version {} of a key created at revision {created} is not valid", row.version))
    } else {
        Ok(())
    }
}

/// Returns one chunk of the key, starting at byte `depth` and padded with zeros. It is encoded as numbers that sort in
/// the same order as the bytes.
fn chunk(key: &[u8], depth: usize) -> [u64; 2] {
    let rest = &key[depth.min(key.len())..];
    let mut chunk = [0; CHUNK_BYTES];
    let len = rest.len().min(CHUNK_BYTES);
    chunk[..len].copy_from_slice(&rest[..len]);
    let (first, second) = chunk.split_at(CHUNK_BYTES / 2);
    [first, second].map(|half| u64::from_be_bytes(half.try_into().expect("half of a chunk")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::{
        mvcc::{KeyRange, RangeEnd},
        types::LeaseId,
    };

    fn rows(store: &Store) -> Vec<(Vec<u8>, Vec<u8>)> {
        let row = |record: &Record| {
            let mut value = Vec::new();
            record.put_row_value(&mut value);
            (record.row_key().to_vec(), value)
        };
        store.history(Revision(0)).map(row).collect()
    }

    fn load(rows: &[(Vec<u8>, Vec<u8>)], compacted: Revision) -> Result<Store, String> {
        let mut loader = Loader::default();
        for (key, value) in rows {
            loader.row(key, value, None)?;
        }
        let store = loader.finish(compacted).map_err(|invalid| invalid.reason)?;
        store.check();
        Ok(store)
    }

    /// A row of `key` at revision `main`. Version 0 is a tombstone.
    fn row(main: i64, key: &str, created: i64, version: i64) -> (Vec<u8>, Vec<u8>) {
        let record = Record::new(&Fields {
            key: key.as_bytes(),
            value: Value::Bytes(if version == 0 { b"" } else { b"v" }),
            position: Position { main, sub: 0 },
            created: Revision(created),
            version,
            ..Fields::default()
        });
        let mut value = Vec::new();
        record.put_row_value(&mut value);
        (record.row_key().to_vec(), value)
    }

    #[test]
    fn inconsistent_histories_are_rejected() {
        #[track_caller]
        fn check(rows: &[(i64, &str, i64, i64)], compacted: i64, expected: Result<usize, &str>) {
            let rows: Vec<_> =
                rows.iter().map(|(main, key, created, version)| row(*main, key, *created, *version)).collect();
            let loaded = load(&rows, Revision(compacted)).map(|store| store.history(Revision(0)).count());
            match (loaded, expected) {
                (Ok(versions), Ok(expected)) => assert_eq!(versions, expected),
                (Err(reason), Err(part)) => assert!(reason.contains(part), "{reason}"),
                (loaded, _) => panic!("{loaded:?}"),
            }
        }
        check(&[(2, "a", 2, 1), (3, "a", 2, 2), (4, "a", 0, 0), (5, "a", 5, 1)], 0, Ok(4));
        check(&[(2, "a", 2, 1), (3, "a", 2, 3)], 0, Err("continue"));
        check(&[(2, "a", 2, 1), (3, "a", 3, 1)], 0, Err("continue"));
        check(&[(2, "a", 2, 1), (3, "a", 0, 0), (4, "a", 2, 2)], 0, Err("continue"));
        check(&[(3, "a", 2, 2)], 2, Err("continue"));
        check(&[(3, "a", 2, 2)], 3, Ok(1)); // The earlier versions are compacted.
        check(&[(3, "a", 0, 0)], 2, Err("does not exist"));
        check(&[(3, "a", 0, 0)], 3, Ok(1));
        check(&[(3, "a", 0, 0)], 4, Ok(0));
        check(&[(3, "a", 3, 1), (2, "b", 2, 1)], 0, Err("is not above the one before it"));
        check(&[(3, "a", 3, 1), (3, "b", 3, 1)], 0, Err("is not above the one before it"));
        check(&[(3, "a", 4, 2)], 0, Err("is not valid"));
        check(&[(3, "a", 2, 1)], 3, Err("is not valid"));
        // The loader completes a compaction that stopped halfway.
        check(&[(2, "a", 2, 1), (3, "a", 2, 2), (4, "b", 0, 0), (5, "a", 2, 3), (6, "a", 2, 4)], 5, Ok(2));
    }

    #[test]
    fn a_bump_record_survives_compactions() {
        let bump = RowKey::new(Position { main: 1_000, sub: 0 }, false).to_vec();
        let rows = vec![row(2, "a", 2, 1), row(3, "b", 3, 1), (bump, Vec::new())];
        let mut store = load(&rows, Revision(1_000)).unwrap();
        assert_eq!((store.revision(), store.compacted()), (Revision(1_000), Revision(1_000)));
        assert_eq!(self::rows(&store), rows);
        let everything = KeyRange { start: Bytes::from_static(b"\0"), end: RangeEnd::Unbounded };
        let mut writer = store.write();
        assert_eq!(writer.delete(&everything), 2);
        let _ = writer.finish();
        store.compact_at_once(Revision(1_001));
        store.check();
        assert_eq!(self::rows(&store).len(), 3, "the bump record and the tombstones at the compacted revision");
    }

    proptest! {
        #[test]
        fn keys_are_sorted_and_their_versions_stay_in_order(keys in vec((0usize..60, vec(0u8..2, 1..5)), 0..300)) {
            // The keys have long common prefixes and end with zeros, the value that pads a chunk.
            let keys: Vec<_> = keys.into_iter().map(|(zeros, end)| [vec![0; zeros], end].concat()).collect();
            let mut loader = Loader::default();
            let mut versions = BTreeMap::<_, i64>::new();
            for (at, key) in keys.iter().enumerate() {
                let version = versions.entry(key.clone()).or_default();
                *version += 1;
                let created = 2 + keys.iter().position(|first| first == key).unwrap() as i64;
                let (row, value) = row(2 + at as i64, std::str::from_utf8(key).unwrap(), created, *version);
                loader.row(&row, &value, None).unwrap();
            }
            let store = loader.finish(Revision(0)).unwrap();
            store.check();
            let found = store.keys.iter().map(|record| (record.key().to_vec(), record.version()));
            prop_assert_eq!(found.collect::<Vec<_>>(), versions.into_iter().collect::<Vec<_>>());
        }

        /// A store that was written to and compacted equals the one that is loaded from its rows. Both stay equal after
        /// further writes.
        #[test]
        fn a_loaded_store_equals_the_original(steps in vec((0u8..12, 0u8..6, 0u8..6), 0..80), split in 0usize..80) {
            let split = split.min(steps.len());
            let mut store = Store::default();
            steps[..split].iter().for_each(|step| apply(&mut store, *step));
            let mut loaded = load(&rows(&store), store.compacted()).unwrap();
            prop_assert_eq!(state(&loaded), state(&store));
            for step in &steps[split..] {
                apply(&mut store, *step);
                apply(&mut loaded, *step);
                loaded.check();
                prop_assert_eq!(state(&loaded), state(&store));
            }
        }
    }

    fn apply(store: &mut Store, (kind, from, to): (u8, u8, u8)) {
        let key = |n: u8| Bytes::from(vec![b'a' + n; 1 + usize::from(n) * 7]);
        let mut writer = store.write();
        match kind {
            0..=6 => drop(writer.put(&key(from), &key(to), LeaseId(i64::from(to)))),
            7..=8 => drop(writer.delete(&KeyRange { start: key(from), end: RangeEnd::Before(key(to)) })),
            9 => {
                writer.delete(&KeyRange { start: key(from), end: RangeEnd::Unbounded });
                writer.put(&key(to), &key(from), LeaseId(0));
            }
            _ => {
                drop(writer.finish());
                let back = i64::from(from) + i64::from(to);
                let _ = store.compact(Revision(store.revision().0 - back));
                store.remove_obsolete(usize::MAX);
                return;
            }
        }
        drop(writer.finish());
    }

    type State = (Vec<Record>, Vec<Position>, [i64; 2], u64, BTreeMap<i64, u32>);

    /// Everything that a reader can observe of a store. A record's link to its previous version is left out if the
    /// store no longer has that version.
    fn state(store: &Store) -> State {
        let visible = |record: &Record| {
            let previous = if store.holds(record.previous()) { record.previous() } else { Position::default() };
            Record::new(&Fields { previous, ..record.fields() })
        };
        let hashes =
            (store.compacted().0.max(1)..=store.revision().0).map(|at| (at, store.hash(Revision(at)).unwrap().hash));
        let records = store.history(Revision(0)).map(visible).collect();
        let newest = store.keys.iter().map(|record| *record.position()).collect();
        (records, newest, [store.revision().0, store.compacted().0], store.bytes(), hashes.collect())
    }
}
