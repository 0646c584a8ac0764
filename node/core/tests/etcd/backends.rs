//! Tests with backend files that real etcd servers wrote: a member's `db`, and the output of `snapshot save` from the
//! same member.
use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::{
    format::{
        bbolt::{Damage, Next, Reader, Totals, Writer},
        snap::Snapshot,
    },
    mvcc::{KeyRange, RangeEnd, RangeOptions},
    replica::LogStart,
    state_machine::{
        StateMachine,
        backend::{Builder, Status, StatusFold, View},
    },
    types::{Digest, Revision},
};
use serde_json::{Value, json};

use super::{
    files::{self, FILES, Files, for_each_version},
    logs::Log,
};

/// The rows of each bucket.
type Content = BTreeMap<Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>>;

fn read(file: &Bytes) -> Result<(Content, Status, Totals), Damage> {
    let (mut reader, mut status) = (Reader::new(file.len() as u64), StatusFold::default());
    let mut content = Content::new();
    loop {
        match reader.pull()? {
            Next::Bytes { offset, len } => reader.give(file.slice(offset as usize..offset as usize + len)),
            Next::Bucket(name) => {
                status.bucket(name);
                content.insert(name.to_vec(), Vec::new());
            }
            Next::Row { bucket, key, value, .. } => {
                let added = status.row(bucket, key, value);
                added.map_err(|error| Damage { offset: 0, reason: error.to_string() })?;
                content.get_mut(bucket).expect("a row follows its bucket").push((key.to_vec(), value.to_vec()));
            }
            Next::End(totals) => return Ok((content, status.finish(), totals)),
        }
    }
}

fn build(content: &Content) -> Result<StateMachine, String> {
    let mut builder = Builder::default();
    for (bucket, rows) in content {
        for (key, value) in rows {
            builder.row(bucket, key, value).map_err(|error| error.to_string())?;
        }
    }
    builder.finish().map_err(|error| error.to_string())
}

fn write(state_machine: StateMachine) -> Bytes {
    let mut writer = Writer::new(View::new(state_machine));
    let mut file = Vec::new();
    while let Some(chunk) = writer.next_chunk(10_000) {
        file.extend(chunk);
    }
    file.into()
}

/// Runs `check` on the `db` file and the saved snapshot of each etcd version. The two files have the same content.
fn for_each_backend(check: impl Fn(&Files, &Bytes)) {
    for_each_version(|files| [&files.db, &files.snapshot].into_iter().for_each(|file| check(files, file)));
}

/// Loads a backend as a member does at its start: the snapshot file and the log say who the members are.
fn state_machine(files: &Files, file: &Bytes) -> StateMachine {
    let mut state_machine = build(&read(file).expect("the file is not damaged").0).expect("the backend is consistent");
    let snapshot = Snapshot::decode(&files.snap).expect("the file is not damaged");
    let entries = Log::of(files).recovered().entries;
    let later = entries.iter().position(|entry| entry.index > snapshot.index.0).unwrap_or(entries.len());
    let start = LogStart::of_file(&files.snap).expect("the snapshot has a v2 store");
    start.restore_members(&mut state_machine, &entries[later..]).expect("the files describe all members");
    state_machine
}

#[test]
fn a_loaded_backend_has_the_state_of_etcd() {
    for_each_backend(|files, file| {
        let state_machine = state_machine(files, file);
        assert_eq!(files::keys(&state_machine), files.keys);
        assert_eq!(files::leases(&state_machine), files.leases);
        assert_eq!(files::members(&state_machine), files.members);
        assert_eq!(files::hashkv(&state_machine), files.hashkv);
        assert_eq!(state_machine.cluster_version.as_deref(), Some(files.cluster_version().as_str()));
        let removed: Vec<_> = state_machine.membership.removed().map(files::hex).collect();
        assert_eq!(removed, files.removed());
        assert_eq!((state_machine.digest(), state_machine.digest_is_whole()), (Digest::default(), false));
    });
}

#[test]
fn the_backend_equals_the_replayed_log() {
    for_each_version(|files| {
        let (replica, applied) = Log::of(files).replay();
        let (ours, theirs) = (replica.state_machine(), state_machine(files, &files.db));
        assert_eq!((theirs.applied(), theirs.applied_term()), (applied, ours.applied_term()));
        assert_eq!(theirs.membership, ours.membership);
        assert!(theirs.leases.iter().eq(ours.leases.iter()));
        let (first, last) = (ours.store.compacted(), ours.store.revision());
        assert_eq!((theirs.store.compacted(), theirs.store.revision()), (first, last));
        let everything = KeyRange { start: b"\0"[..].into(), end: RangeEnd::Unbounded };
        for revision in first.0..=last.0 {
            let options = RangeOptions { revision: Revision(revision), ..RangeOptions::default() };
            // Compare the records as protobuf messages, which omit each record's link to the key's previous version. If
            // that version was compacted, the link can differ between the two stores.
            let read = |state_machine: &StateMachine| {
                let result =
                    state_machine.store.range(&everything, &options).expect("a revision that is not compacted");
                (result.records.iter().map(|record| record.to_proto()).collect::<Vec<_>>(), result.count)
            };
            assert!(read(&theirs) == read(ours), "at revision {revision}");
            let hash = |state_machine: &StateMachine| state_machine.store.hash(Revision(revision));
            assert_eq!(hash(&theirs), hash(ours), "at revision {revision}");
        }
    });
}

#[test]
fn the_snapshot_status_equals_that_of_etcd() {
    for_each_version(|files| {
        let (_, status, totals) = read(&files.snapshot).unwrap();
        let Status { hash, revision, rows, live_keys, storage_version } = status;
        let by_36 = json!({
            "hash": hash,
            "revision": revision.0,
            "totalKey": live_keys,
            "totalSize": totals.bytes,
            "version": storage_version,
        });
        assert_eq!(by_36, files.status_by_36);
        let by_35 = json!({ "hash": hash, "revision": revision.0, "totalKey": rows, "totalSize": totals.bytes });
        let expected: &Value = if files.version == "3.5.1" { &by_35 } else { &by_36 };
        assert_eq!(expected, &files.status);
    });
}

#[test]
fn a_written_backend_has_the_same_rows() {
    for_each_backend(|_, file| {
        let (content, status, _) = read(file).unwrap();
        let (again, status_again, totals) = read(&write(build(&content).unwrap())).unwrap();
        assert_eq!(again, content);
        assert_eq!((status_again, totals.buckets, totals.free_pages), (status, 10, 0));
    });
}

#[test]
fn every_truncation_is_detected() {
    let file = &FILES[0].snapshot;
    for cut in (0..file.len()).step_by(97) {
        assert!(read(&file.slice(..cut)).is_err(), "cut at {cut}");
    }
    // A member's `db` has unused space at its end. Cutting that off is harmless, but cutting one more byte is not.
    let (content, _, totals) = read(&FILES[1].db).unwrap();
    assert!((FILES[1].db.len() as u64) > totals.bytes);
    assert_eq!(read(&FILES[1].db.slice(..totals.bytes as usize)).unwrap().0, content);
    assert!(read(&FILES[1].db.slice(..totals.bytes as usize - 1)).is_err());
}

/// A flipped bit causes an error, changes nothing, or changes one name, key or value. If the bit is in the newer meta
/// page, the reader may also return the rows of the previous transaction.
#[test]
fn flipped_bits_are_detected_or_change_at_most_one_row() {
    for_each_version(|files| {
        let (content, _, totals) = read(&files.snapshot).unwrap();
        let rows = |content: &Content| -> Vec<(Vec<u8>, Vec<u8>)> { content.values().flatten().cloned().collect() };
        let whole = rows(&content);
        let mut detected = 0;
        let mut bad = files.snapshot.to_vec();
        let written: Vec<_> = (0..bad.len()).filter(|at| bad[*at] != 0).collect();
        for (count, at) in written.into_iter().step_by(5).enumerate() {
            let bit = 1 << (count % 8);
            bad[at] ^= bit;
            match read(&Bytes::copy_from_slice(&bad)) {
                Err(_) => detected += 1,
                Ok((content, _, others)) => {
                    let rows = rows(&content);
                    let changed = rows.iter().zip(&whole).filter(|(a, b)| a != b).count();
                    let in_meta = at < 2 * 4096;
                    assert!(in_meta || (others, rows.len()) == (totals, whole.len()), "offset {at}");
                    assert!(in_meta || changed <= 1, "offset {at} changes {changed} rows");
                    // Loading the rows may fail, but it must not panic.
                    let _ = build(&content);
                }
            }
            bad[at] ^= bit;
        }
        assert!(detected > 100, "{detected} flips detected");
    });
}
