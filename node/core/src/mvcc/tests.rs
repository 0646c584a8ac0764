//! Compares the store with a simple model: a list that has a copy of all keys for each revision.
use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::types::LeaseId;

type State = BTreeMap<Bytes, (Bytes, i64, i64, i64)>;

/// A copy of all keys for each revision; 0 and 1 are empty.
struct Model {
    revisions: Vec<State>,
    compacted: i64,
}

impl Model {
    fn put(state: &mut State, revision: i64, key: &Bytes, value: &Bytes) {
        let entry = state.entry(key.clone()).or_insert((Bytes::new(), revision, 0, 0));
        *entry = (value.clone(), entry.1, revision, entry.3 + 1);
    }
}

#[derive(Debug, Clone)]
enum Change {
    Put(u8, u8),
    Delete(u8, u8),
    Compact(u8),
    DeleteThenPut(u8, u8),
}

fn key(n: u8) -> Bytes {
    Bytes::from(vec![b'a' + n % 6])
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let change = prop_oneof![
        4 => (any::<u8>(), any::<u8>()).prop_map(|(k, v)| Change::Put(k, v)),
        2 => (any::<u8>(), any::<u8>()).prop_map(|(a, b)| Change::Delete(a, b)),
        1 => any::<u8>().prop_map(Change::Compact),
        1 => (any::<u8>(), any::<u8>()).prop_map(|(a, b)| Change::DeleteThenPut(a, b)),
    ];
    vec(change, 0..60)
}

fn run(changes: &[Change]) -> (Store, Model) {
    let mut store = Store::default();
    let mut model = Model { revisions: vec![State::new(), State::new()], compacted: 0 };
    for change in changes {
        let mut state = model.revisions.last().unwrap().clone();
        let revision = model.revisions.len() as i64;
        let mut writer = store.write();
        match change {
            Change::Put(k, v) => {
                let value = Bytes::from(vec![*v]);
                writer.put(&key(*k), &value, LeaseId(0));
                Model::put(&mut state, revision, &key(*k), &value);
            }
            Change::Delete(a, b) => {
                let range = KeyRange { start: key(*a), end: RangeEnd::Before(key(*b)) };
                let dead = writer.delete(&range);
                let before = state.len();
                state.retain(|key, _| !range.contains(key));
                assert_eq!(dead, before - state.len());
            }
            Change::DeleteThenPut(a, b) => {
                // The transaction deletes a key and creates it again at the same revision.
                let range = KeyRange { start: key(*a), end: RangeEnd::Unbounded };
                writer.delete(&range);
                writer.put(&key(*b), b"again", LeaseId(0));
                state.retain(|key, _| !range.contains(key));
                Model::put(&mut state, revision, &key(*b), &Bytes::from_static(b"again"));
            }
            Change::Compact(_) => {}
        }
        let changed = !writer.finish().is_empty();
        if changed {
            model.revisions.push(state);
        }
        if let Change::Compact(n) = change {
            let revision = Revision(i64::from(*n) % (store.revision().0 + 2));
            if store.compact(revision).is_ok() {
                model.compacted = revision.0;
            }
        }
        // A compaction may still be running when the next one begins.
        store.remove_obsolete(2);
        store.check();
    }
    (store, model)
}

proptest! {
    #[test]
    fn a_read_at_a_revision_returns_what_was_current_then(changes in changes()) {
        let (store, model) = run(&changes);
        prop_assert_eq!(store.revision().0, model.revisions.len() as i64 - 1);
        let all = KeyRange { start: Bytes::from_static(b"\0"), end: RangeEnd::Unbounded };
        for revision in 1..=store.revision().0 + 1 {
            let options = RangeOptions { revision: Revision(revision), ..Default::default() };
            let read = store.range(&all, &options);
            if revision > store.revision().0 {
                prop_assert_eq!(read, Err(RequestError::FutureRevision));
            } else if revision < model.compacted {
                prop_assert_eq!(read, Err(RequestError::Compacted));
            } else {
                let read = read.unwrap();
                let got: Vec<_> = read.records.iter()
                    .map(|r| (r.key().to_vec().into(), (r.value_bytes(), r.created().0, r.modified().0, r.version())))
                    .collect();
                let expected: Vec<_> = model.revisions[revision as usize].clone().into_iter().collect();
                prop_assert_eq!(got, expected, "at revision {}", revision);
                prop_assert_eq!(read.count as usize, model.revisions[revision as usize].len());
            }
        }
    }

    #[test]
    fn a_clone_does_not_see_later_writes(changes in changes(), more in changes()) {
        let (mut store, _) = run(&changes);
        let view = store.clone();
        let before = view.hash(Revision(0));
        for change in &more {
            let mut writer = store.write();
            if let Change::Put(k, v) = change {
                writer.put(&key(*k), &[*v], LeaseId(0));
            }
            let _ = writer.finish();
        }
        prop_assert_eq!(view.hash(Revision(0)), before);
    }
}

fn three_keys() -> Store {
    let mut store = Store::default();
    for (key, value) in [("a", "3"), ("b", "1"), ("c", "2")] {
        let mut writer = store.write();
        writer.put(key.as_bytes(), value.as_bytes(), LeaseId(0));
        let _ = writer.finish();
    }
    store
}

#[test]
fn limits_sorting_and_filters_combine_as_in_etcd() {
    let store = three_keys();
    #[track_caller]
    fn check(store: &Store, options: RangeOptions, keys: &str, count: i64, more: bool) {
        let all = KeyRange { start: Bytes::from_static(b"a"), end: RangeEnd::Unbounded };
        let result = store.range(&all, &options).unwrap();
        let got: String = result.records.iter().map(|r| std::str::from_utf8(r.key()).unwrap()).collect();
        assert_eq!((&got[..], result.count, result.more), (keys, count, more));
    }
    let options = RangeOptions::default();
    check(&store, options.clone(), "abc", 3, false);
    check(&store, RangeOptions { limit: 2, ..options.clone() }, "ab", 3, true);
    check(&store, RangeOptions { limit: 3, ..options.clone() }, "abc", 3, false);
    check(&store, RangeOptions { count_only: true, limit: 1, ..options.clone() }, "", 3, false);
    check(&store, RangeOptions { order: Order::Descending, limit: 1, ..options.clone() }, "c", 3, true);
    let by_value = RangeOptions { target: SortTarget::Value, ..options.clone() };
    check(&store, RangeOptions { order: Order::Ascending, limit: 2, ..by_value.clone() }, "bc", 3, true);
    // Without a sort order, etcd first cuts the range to `limit` + 1 records, and sorts only those.
    check(&store, RangeOptions { limit: 1, ..by_value }, "b", 3, true);
    check(&store, RangeOptions { modified_min: 3, ..options.clone() }, "bc", 3, false);
    check(&store, RangeOptions { created_max: 2, limit: 1, ..options.clone() }, "a", 3, false);
    check(&store, RangeOptions { revision: Revision(2), ..options }, "a", 1, false);
}

/// A read inside a transaction that names the store's revision must not see that transaction's writes, because the
/// store keeps the previous transaction's revision until the writer is finished.
#[test]
fn a_read_at_a_revision_does_not_see_the_transaction_in_which_it_is() {
    let mut store = three_keys();
    let revision = store.revision();
    let mut writer = store.write();
    writer.put(b"d", b"new", LeaseId(0));
    let all = KeyRange { start: Bytes::from_static(b"a"), end: RangeEnd::Unbounded };
    let count = |options: RangeOptions| writer.store().range(&all, &options).unwrap().count;
    assert_eq!(count(RangeOptions::default()), 4);
    assert_eq!(count(RangeOptions { revision, ..RangeOptions::default() }), 3);
    assert_eq!(count(RangeOptions { revision, count_only: true, ..RangeOptions::default() }), 3);
    drop(writer.finish());
}

#[test]
fn the_cost_of_an_old_revision_includes_the_versions_since_then() {
    let (mut store, range) = (three_keys(), |end| KeyRange { start: "b".into(), end });
    let old = store.revision();
    for _ in 0..100 {
        let mut writer = store.write();
        writer.put(b"b", b"", LeaseId(0));
        writer.finish();
    }
    for end in [RangeEnd::Single, RangeEnd::Unbounded] {
        let options = RangeOptions { revision: old, limit: 2, ..RangeOptions::default() };
        assert!(store.range_cost(&range(end.clone()), &options) > 100);
        let returned = store.range(&range(end.clone()), &options).unwrap().records.len();
        assert_eq!(store.range_len_max(&range(end.clone()), &options), returned);
        assert!(store.range_cost(&range(end), &RangeOptions::default()) <= 3);
    }
    let unchanged = KeyRange { start: "a".into(), end: RangeEnd::Single };
    assert!(store.range_cost(&unchanged, &RangeOptions { revision: old, ..RangeOptions::default() }) <= 3);
    // The key has many versions, but none after the revision that is read.
    let newest = RangeOptions { revision: store.revision(), ..RangeOptions::default() };
    assert!(store.range_cost(&range(RangeEnd::Single), &newest) <= 3);
    // Keys outside of the range do not count.
    let first_two = KeyRange { start: "a".into(), end: RangeEnd::Before("c".into()) };
    let mut writer = store.write();
    for number in 0..100 {
        writer.put(format!("z{number}").as_bytes(), b"", LeaseId(0));
    }
    writer.finish();
    let newest = RangeOptions { revision: store.revision(), ..RangeOptions::default() };
    assert!(store.range_cost(&first_two, &newest) <= 3);
}

#[test]
fn a_compaction_removes_one_very_long_key_at_a_time() {
    let mut store = Store::default();
    for key in [b'a', b'b', b'c'].map(|byte| vec![byte; 1 << 20]) {
        let mut writer = store.write();
        writer.put(&key, b"", LeaseId(0));
        writer.delete(&KeyRange::single(key.into()));
        writer.finish();
    }
    store.compact(store.revision()).unwrap();
    let mut keys = Vec::new();
    while store.has_obsolete() {
        store.remove_obsolete(1_000);
        keys.push(store.keys());
    }
    keys.dedup();
    assert_eq!(keys, [3, 2, 1]);
    store.check();
}

#[test]
fn a_tombstone_at_the_compacted_revision_stays_until_the_next_compaction() {
    let mut store = three_keys();
    let mut writer = store.write();
    writer.delete(&KeyRange { start: Bytes::from_static(b"b"), end: RangeEnd::Single });
    let _ = writer.finish(); // This is revision 5.
    store.compact_at_once(Revision(5));
    assert!(store.holds(Position { main: 5, sub: 0 }));
    assert!(!store.holds(Position { main: 3, sub: 0 }));
    let mut writer = store.write();
    writer.put(b"d", b"4", LeaseId(0));
    let _ = writer.finish(); // This is revision 6.
    store.compact_at_once(Revision(6));
    assert!(!store.holds(Position { main: 5, sub: 0 }));
    store.check();
    assert_eq!(store.compact(Revision(6)), Err(RequestError::Compacted));
    assert_eq!(store.compact(Revision(7)), Err(RequestError::FutureRevision));
}

/// A simple reference implementation of the hash. It covers all rows up to `revision`, except that a row at or before
/// the compacted revision counts only if a compaction at `revision` would keep it.
fn model_hash(store: &Store, revision: Revision) -> u32 {
    let rows: Vec<_> = store.history(Revision(0)).filter(|row| row.modified() <= revision).collect();
    let newest =
        |row: &Record| rows.iter().rev().find(|other| other.key() == row.key()).unwrap().position() == row.position();
    let keep: Vec<_> = rows.iter().filter(|row| newest(row) && !row.is_tombstone()).collect();
    // If the last transaction deleted a key and created it again, etcd treats it as deleted here.
    let is_deleted = |row: &Record| {
        let last = rows.iter().filter(|row| row.modified() == revision && row.is_tombstone());
        row.modified() == revision && last.clone().any(|tombstone| tombstone.key() == row.key())
    };
    let keeps_none = keep.iter().all(|row| is_deleted(row));
    let counts = |row: &Record| {
        let recent = row.modified() > store.compacted();
        let kept = keeps_none || keep.iter().any(|kept| kept.position() == row.position());
        (recent || kept) && !(row.is_tombstone() && row.modified() == store.compacted())
    };
    let mut bytes = b"key".to_vec();
    for row in rows.iter().filter(|row| counts(row)) {
        bytes.extend_from_slice(&row.row_key());
        row.put_row_value(&mut bytes);
    }
    crc32c::crc32c(&bytes)
}

proptest! {
    #[test]
    fn the_hash_equals_that_of_the_model(changes in changes()) {
        let (store, model) = run(&changes);
        let mut cleaned = store.clone();
        cleaned.remove_obsolete(usize::MAX);
        cleaned.remove_obsolete(usize::MAX);
        assert!(!cleaned.has_obsolete());
        for revision in model.compacted.max(1)..=store.revision().0 {
            prop_assert_eq!(store.hash(Revision(revision)).unwrap().hash, model_hash(&cleaned, Revision(revision)));
        }
    }
}

#[test]
fn the_version_before_a_transaction_is_not_one_of_its_own_changes() {
    let (mut store, one) = (Store::default(), |key| KeyRange { start: key, end: RangeEnd::Single });
    let mut writer = store.write();
    writer.put(&key(1), b"old", LeaseId(0));
    writer.finish();
    let mut writer = store.write();
    writer.put(&key(1), b"new", LeaseId(0));
    writer.put(&key(2), b"new", LeaseId(0));
    writer.delete(&one(key(1)));
    writer.delete(&one(key(2)));
    writer.put(&key(1), b"newest", LeaseId(0));
    let before: Vec<_> =
        writer.finish().iter().map(|record| store.before(record).map(|old| old.value().to_vec())).collect();
    let old = || Some(b"old".to_vec());
    assert_eq!(before, [old(), None, old(), None, None]);
    // A key that was deleted by an earlier transaction has no previous version.
    let mut writer = store.write();
    writer.delete(&one(key(1)));
    writer.finish();
    let mut writer = store.write();
    writer.put(&key(1), b"again", LeaseId(0));
    writer.put(&key(1), b"and again", LeaseId(0));
    assert!(writer.finish().iter().all(|record| store.before(record).is_none()));
}

proptest! {
    /// The result must be the same whether or not the compaction has already removed the previous version from memory.
    #[test]
    fn the_version_before_a_change_is_that_of_the_revision_before_unless_that_is_compacted(changes in changes()) {
        let (mut store, model) = run(&changes);
        for compacted in model.compacted.max(1)..=store.revision().0 {
            // Ignore the error, because `run` may already have compacted at the first of these revisions.
            let _ = store.compact(Revision(compacted));
            for record in store.history(Revision(compacted)) {
                let revision = record.modified().0;
                let is_known = revision > compacted && record.created() != record.modified();
                let right = model.revisions[revision as usize - 1].get(record.key()).filter(|_| is_known);
                let got = store.before(record).map(|before| before.modified().0);
                prop_assert_eq!(got, right.map(|(_, _, modified, _)| *modified), "compacted at {}", compacted);
            }
        }
    }
}

#[test]
fn a_range_has_its_start_and_not_its_end() {
    for (end, keys) in [("", "b"), ("d", "bc"), ("\0", "bcde"), ("b", ""), ("a", "")] {
        let range = KeyRange::new("b".into(), end.into());
        let contained: String = ('a'..='e').filter(|key| range.contains(&[*key as u8])).collect();
        assert_eq!((&*contained, range.is_empty()), (keys, keys.is_empty()), "{range:?}");
    }
}
