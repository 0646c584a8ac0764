//! HashKV: a CRC-32C over the versions as etcd's backend stores them. See `unsafeHashByRev` in
//! `server/storage/mvcc/hash.go`.
use std::ptr;

use detcd_history::{Body, KeyValue, Keys};

use super::{Refusal, State, Store};

/// The hash of the history up to `revision`, where 0 means the current revision.
pub fn of_history(store: &Store, revision: i64, state: &State) -> Result<Body, Refusal> {
    let revision = if revision == 0 { state.revision } else { revision };
    if revision > state.revision {
        return Err(Refusal::FutureRevision);
    }
    if revision > 0 && revision < state.compacted {
        return Err(Refusal::Compacted);
    }
    // This reproduces a quirk of etcd: when it lists the versions that a compaction would keep, it misses a key that
    // was deleted and created again within this revision.
    let was_deleted = |kv: &KeyValue| store.changes(revision).iter().any(|it| it.is_deletion() && it.key == kv.key);
    let keeps_any = store.live(&Keys::all(), revision).any(|kv| !was_deleted(kv));
    Ok(hash(store, state.compacted, revision, keeps_any))
}

/// The hash that the compaction at `revision` computed, if there was such a compaction. A compaction keeps the changes
/// of its own revision.
pub fn of_compaction(store: &Store, revision: i64) -> Option<Body> {
    Some(hash(store, *store.compactions.get(&revision)?, revision, true))
}

/// Hashes the versions up to `revision`. As in etcd, a version from before the last compaction is included only if it
/// is still live at `revision`. If `keeps_any` is false, etcd's list of versions to keep is empty, and this filter is
/// not applied.
fn hash(store: &Store, compacted: i64, revision: i64, keeps_any: bool) -> Body {
    let is_kept = |kv: &&KeyValue| !keeps_any || store.get(&kv.key, revision) == Some(kv);
    let left = store.live(&Keys::all(), compacted.min(revision)).filter(is_kept);
    let later = (compacted + 1..=revision).flat_map(|revision| store.changes(revision));
    let mut rows: Vec<_> = left.chain(later).map(|kv| row(store, kv)).collect();
    rows.sort();
    let hash = rows.iter().fold(crc32c::crc32c(b"key"), |hash, row| crc32c::crc32c_append(hash, row));
    Body::HashKv { hash, compacted, revision }
}

/// Encodes a version as a row of etcd's backend: the revision, the position among that revision's changes, a tombstone
/// mark for deletions, and the version as a protobuf message.
fn row(store: &Store, kv: &KeyValue) -> Vec<u8> {
    let place = store.changes(kv.modified).iter().position(|other| ptr::eq(other, kv));
    let place = place.expect("a version is a change of its revision") as u64;
    let mut row = [&kv.modified.to_be_bytes()[..], b"_", &place.to_be_bytes()].concat();
    if kv.is_deletion() {
        row.push(b't');
        add_text(&mut row, 1, &kv.key);
        return row;
    }
    add_text(&mut row, 1, &kv.key);
    add_number(&mut row, 2, kv.created);
    add_number(&mut row, 3, kv.modified);
    add_number(&mut row, 4, kv.version);
    add_text(&mut row, 5, &kv.value);
    add_number(&mut row, 6, kv.lease);
    row
}

fn add_text(row: &mut Vec<u8>, field: u32, text: &str) {
    if !text.is_empty() {
        prost::encoding::string::encode(field, &text.to_owned(), row);
    }
}

fn add_number(row: &mut Vec<u8>, field: u32, number: i64) {
    if number != 0 {
        prost::encoding::int64::encode(field, &number, row);
    }
}
