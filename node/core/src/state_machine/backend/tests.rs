//! A state machine that is written to a file and loaded again equals the original, and stays equal after further
//! entries.
use std::sync::Arc;

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};

use super::*;
use crate::{
    format::bbolt::{Next, Reader, Row as _, Source, Writer},
    mvcc::{Fields, KeyRange, Position, RangeEnd, RangeOptions, Record, Store, ValueFile},
    state_machine::{
        Downgrade, StateMachine,
        alarms::{Alarm, AlarmKind},
        command::{Command, Delete, LoggedCommand, Op, Put, Txn},
        membership::{ConfChange, Member},
    },
    types::{Digest, Index, LeaseId, MemberId, RequestId, Revision, Term},
};

/// Random numbers from which the test derives one command.
type Step = (u8, u8, u8, u16);

fn key(n: u8) -> Bytes {
    Bytes::from(format!("/registry/{}", "abcdefgh".split_at(usize::from(n % 8)).0))
}

fn range(from: u8, to: u8) -> KeyRange {
    let end = if to.is_multiple_of(4) { RangeEnd::Unbounded } else { RangeEnd::Before(key(to)) };
    KeyRange { start: key(from), end }
}

fn put(a: u8, b: u8, size: u16) -> Put {
    // Some values need pages of their own.
    let size = if b % 16 == 3 { usize::from(size) } else { usize::from(size % 64) };
    Put {
        key: key(a),
        value: vec![b; size].into(),
        lease: LeaseId(if b.is_multiple_of(3) { i64::from(b % 5) - 2 } else { 0 }),
        previous: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

fn command(state_machine: &StateMachine, (kind, a, b, c): Step) -> Command {
    let back = i64::from(a % 16);
    match kind % 20 {
        0..8 => Command::Put(put(a, b, c)),
        8..10 => Command::Delete(Delete { range: range(a, b), previous: false }),
        10..12 => {
            let delete = Op::Delete(Delete { range: range(a, b), previous: false });
            let twice = Op::Txn(Txn { success: vec![Op::Put(put(b, a, c)), Op::Put(put(b, b, c))], ..Txn::default() });
            Command::Txn(Txn { success: vec![Op::Put(put(a, b, c)), delete, twice], ..Txn::default() })
        }
        12..14 => Command::Compact { revision: Revision(state_machine.store.revision().0 - back) },
        14..16 => Command::LeaseGrant { id: LeaseId(i64::from(b % 5) - 2), ttl: i64::from(c) + 1, ttl_min: None },
        16 => Command::LeaseRevoke { id: LeaseId(i64::from(b % 5) - 2) },
        17 => match a % 4 {
            0 => Command::LeaseCheckpoint { remaining: vec![(LeaseId(i64::from(b % 5) - 2), i64::from(c))] },
            1 => Command::RaiseAlarm(alarm(b)),
            2 => Command::DisarmAlarm(alarm(b)),
            _ => Command::ClusterVersion { version: format!("3.{}.0", 5 + b % 3) },
        },
        _ => Command::MemberAttributes {
            member: member(a).id,
            name: format!("n{}", a % 4),
            client_urls: vec![format!("http://127.0.0.1:{c}")],
        },
    }
}

/// Returns an alarm of a kind other than NOSPACE and CORRUPT, so that it blocks no command.
fn alarm(b: u8) -> Alarm {
    Alarm { kind: AlarmKind(i32::from(b % 2) + 3), member: member(b).id }
}

fn member(a: u8) -> Member {
    Member { is_learner: a % 8 > 5, ..Member::initial("m", vec![format!("http://127.0.0.1:{}", a % 4)], "t") }
}

fn change((_, a, b, c): Step) -> ConfChange {
    match b % 5 {
        0..3 => ConfChange::Add(member(a)),
        3 => ConfChange::Promote(member(a).id),
        _ if c % 2 == 0 => ConfChange::UpdatePeers(member(a).id, vec![format!("http://127.0.0.1:{c}")]),
        _ => ConfChange::Remove(member(a).id),
    }
}

/// Applies a step and returns its result as text.
fn apply(state_machine: &mut StateMachine, step: Step) -> String {
    let (index, term) = (Index(state_machine.applied().0 + 1), Term(1 + state_machine.applied().0 / 10));
    match step.0 % 23 {
        kind @ 0..20 => {
            let data =
                command(state_machine, (kind, step.1, step.2, step.3)).encode().with_header(RequestId(index.0).into());
            let logged = LoggedCommand::decode(data).expect("this version knows the command");
            let applied = state_machine.apply(index, term, logged, true);
            let records = applied.changes.iter().map(|record| visible(&state_machine.store, record));
            let changes: Vec<_> = records.collect();
            format!("{:?} {:?} {changes:?}", applied.result.map(drop), applied.revision)
        }
        _ => format!("{:?}", state_machine.apply_conf_change(index, term, change(step), 1)),
    }
}

fn state_machine(steps: &[Step]) -> StateMachine {
    let mut state_machine = StateMachine::default();
    steps.iter().for_each(|step| drop(apply(&mut state_machine, *step)));
    state_machine
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    vec(any::<Step>(), 0..120)
}

fn file(state_machine: &StateMachine) -> Bytes {
    let mut writer = Writer::new(View::new(state_machine.clone()));
    let mut file = Vec::new();
    while let Some(chunk) = writer.next_chunk(1 << 16) {
        file.extend(chunk);
    }
    file.into()
}

pub(super) fn load(file: &Bytes) -> Result<StateMachine, String> {
    load_from(file, &(Arc::new(file.clone()) as Arc<dyn ValueFile>))
}

/// Loads a file. Long values are read from `values`, which must have the same bytes.
pub(super) fn load_from(file: &Bytes, values: &Arc<dyn ValueFile>) -> Result<StateMachine, String> {
    let mut reader = Reader::new(file.len() as u64);
    let mut builder = Builder::default();
    loop {
        match reader.pull().map_err(|damage| damage.to_string())? {
            Next::Bytes { offset, len } => reader.give(file.slice(offset as usize..offset as usize + len)),
            Next::Bucket(_) => {}
            Next::Row { bucket, key, value, offset } => {
                builder.row_at(bucket, key, value, Some((values, offset))).map_err(|error| error.to_string())?;
            }
            Next::End(_) => return builder.finish().map_err(|error| error.to_string()),
        }
    }
}

/// A copy of the record, with its link to the previous version cleared if the store no longer has that version.
fn visible(store: &Store, record: &Record) -> Record {
    let previous = if store.holds(record.previous()) { record.previous() } else { Position::default() };
    Record::new(&Fields { previous, ..record.fields() })
}

/// Removes all records that compactions made obsolete. It runs twice, because two compactions may be unfinished.
fn clean(store: &mut Store) {
    (0..2).for_each(|_| store.remove_obsolete(usize::MAX));
}

/// Everything that can be read from a state machine, except its users and roles.
fn state(state_machine: &StateMachine) -> impl PartialEq + std::fmt::Debug + use<> {
    // Remove obsolete records before comparing, because a running store removes them some time after a compaction,
    // while a loaded store has already dropped them.
    let mut store = state_machine.store.clone();
    clean(&mut store);
    let everything = KeyRange { start: Bytes::new(), end: RangeEnd::Unbounded };
    let readable = store.compacted().0.max(1)..=store.revision().0;
    let reads = readable.map(|at| {
        let options = RangeOptions { revision: Revision(at), ..RangeOptions::default() };
        let records = store.range(&everything, &options).expect("the revision is not compacted").records;
        (records.iter().map(|record| *record.position()).collect::<Vec<_>>(), store.hash(Revision(at)))
    });
    (
        store.history(Revision(0)).map(|record| visible(&store, record)).collect::<Vec<_>>(),
        reads.collect::<Vec<_>>(),
        (store.revision(), store.compacted(), store.bytes(), store.keys()),
        state_machine.leases.iter().map(|(id, lease)| (id, lease.clone())).collect::<Vec<_>>(),
        (state_machine.membership.clone(), state_machine.cluster_version.clone(), state_machine.downgrade),
        (state_machine.alarms.iter().collect::<Vec<_>>(), state_machine.unused_rows.clone()),
        (
            state_machine.applied(),
            state_machine.applied_term(),
            state_machine.digest(),
            state_machine.digest_is_whole(),
        ),
    )
}

proptest! {
    #[test]
    fn a_loaded_state_machine_equals_the_original_also_after_more_entries(steps in steps(), more in steps()) {
        let mut state_machine = state_machine(&steps);
        let mut loaded = load(&file(&state_machine)).unwrap();
        loaded.store.check();
        prop_assert_eq!(state(&loaded), state(&state_machine));
        clean(&mut state_machine.store);
        prop_assert!(file(&loaded) == file(&state_machine));
        for step in more {
            prop_assert_eq!(apply(&mut loaded, step), apply(&mut state_machine, step));
            prop_assert_eq!(loaded.digest(), state_machine.digest());
        }
        loaded.store.check();
        prop_assert_eq!(state(&loaded), state(&state_machine));
    }

    #[test]
    fn rows_can_be_read_from_any_row_on(steps in steps()) {
        let view = View::new(state_machine(&steps));
        for bucket in view.buckets() {
            let keys = |after: Option<&[u8]>| -> Vec<Vec<u8>> {
                view.rows(bucket, after).map(|row| row.key().to_vec()).collect()
            };
            let all = keys(None);
            prop_assert!(all.is_sorted());
            for (at, key) in all.iter().enumerate() {
                prop_assert_eq!(&keys(Some(key)), &all[at + 1..]);
            }
        }
    }

    /// A damaged file is rejected, or it loads as a consistent state machine whose own file can be read.
    #[test]
    fn damage_never_leads_to_an_inconsistent_state_machine(steps in steps(), flips in vec(any::<(u32, u8)>(), 64)) {
        let whole = file(&state_machine(&steps));
        // The offsets of bytes that are not 0.
        let offsets: Vec<_> = (0..whole.len()).filter(|at| whole[*at] != 0).collect();
        for (at, bit) in flips {
            let mut bad = whole.to_vec();
            bad[offsets[at as usize % offsets.len()]] ^= 1 << (bit % 8);
            if let Ok(state_machine) = load(&bad.into()) {
                state_machine.store.check();
                let again = load(&file(&state_machine)).unwrap();
                prop_assert_eq!(state(&again), state(&state_machine));
            }
        }
    }
}

#[test]
fn readers_and_writers_can_move_between_threads() {
    fn assert_send<T: Send + 'static>() {}
    assert_send::<Writer<View>>();
    assert_send::<Reader>();
    assert_send::<Builder>();
}

fn built(rows: &[(&str, &[u8], &[u8])]) -> Result<StateMachine, BackendError> {
    let mut builder = Builder::default();
    for (bucket, key, value) in rows {
        builder.row(bucket.as_bytes(), key, value)?;
    }
    builder.finish()
}

const INDEX: (&str, &[u8], &[u8]) = (META, CONSISTENT_INDEX, &[0, 0, 0, 0, 0, 0, 0, 9]);

#[test]
fn unused_rows_are_written_back_unchanged() {
    let unused_rows: [(&str, &[u8], &[u8]); 2] =
        [(AUTH, b"of-a-later-version", b"\x02"), (META, b"of-a-later-version", b"\x01")];
    let state_machine = built(&[&unused_rows[..], &[INDEX]].concat()).unwrap();
    let loaded = load(&file(&state_machine)).unwrap();
    assert_eq!(state(&loaded), state(&state_machine));
    assert_eq!(loaded.unused_rows.len(), unused_rows.len());
    for (bucket, key, value) in unused_rows {
        assert_eq!(loaded.unused_rows.get(&(bucket, Bytes::from_static(key))).map(|value| &value[..]), Some(value));
    }
}

#[test]
fn a_stored_digest_is_valid_only_at_its_own_index() {
    let mut state_machine = state_machine(&[(0, 1, 2, 3), (0, 2, 3, 4)]);
    let StateMachine { applied, digest, .. } = state_machine;
    let row = [applied.0.to_be_bytes(), digest.0.to_be_bytes()].concat();
    let index = |index: u64| built(&[(META, DIGEST, &row), (META, CONSISTENT_INDEX, &index.to_be_bytes())]).unwrap();
    assert_eq!((index(2).digest(), index(2).digest_is_whole()), (digest, true));
    // The file looks as if etcd had applied one more entry and left the digest row unchanged.
    let partial = index(3);
    assert_eq!((partial.digest(), partial.digest_is_whole()), (Digest::default(), false));
    let mut view = load(&file(&partial)).unwrap();
    assert!(!view.digest_is_whole(), "a partial digest is not written");
    apply(&mut view, (0, 1, 1, 1));
    assert!(!view.digest_is_whole());
    apply(&mut state_machine, (0, 1, 1, 1));
    assert!(state_machine.digest_is_whole());
}

#[test]
fn a_compaction_at_revision_0_is_loaded() {
    let mut state_machine = state_machine(&[(0, 1, 1, 5)]);
    state_machine.store.compact(Revision(0)).unwrap();
    for cleaned in [false, true] {
        if cleaned {
            clean(&mut state_machine.store);
        }
        assert_eq!(load(&file(&state_machine)).unwrap().store.compacted(), Revision(0));
    }
}

#[test]
fn an_unfinished_compaction_is_completed() {
    let mut state_machine =
        state_machine(&[(0, 1, 1, 5), (0, 1, 2, 5), (8, 0, 0, 0), (0, 2, 1, 5), (0, 2, 2, 5), (0, 2, 4, 5)]);
    let rows = |view: &View| -> Vec<(Vec<u8>, Vec<u8>)> {
        let row = |row: Row<'_>| {
            let mut value = Vec::new();
            row.put_value(&mut value);
            (row.key().to_vec(), value)
        };
        view.rows(KEY, None).map(row).collect()
    };
    let before = rows(&View::new(state_machine.clone()));
    state_machine.store.compact_at_once(Revision(6));
    // etcd stored the scheduled compaction and then removed some rows, beginning with the first.
    let scheduled = RowKey::new(Position { main: 6, sub: 0 }, false);
    for removed in 0..4 {
        let mut builder = Builder::default();
        before[removed..].iter().for_each(|(key, value)| builder.row(KEY.as_bytes(), key, value).unwrap());
        builder.row(META.as_bytes(), SCHEDULED_COMPACTION, &scheduled).unwrap();
        builder.row(META.as_bytes(), CONSISTENT_INDEX, &7u64.to_be_bytes()).unwrap();
        let loaded = builder.finish().unwrap();
        loaded.store.check();
        assert_eq!(rows(&View::new(loaded.clone())), rows(&View::new(state_machine.clone())));
        assert_eq!((loaded.store.compacted(), loaded.store.revision()), (Revision(6), Revision(7)));
    }
}

#[test]
fn a_downgrade_is_written_as_etcd_does() {
    let rows: [&[u8]; 2] =
        [br#"{"target-version":"","enabled":false}"#, br#"{"target-version":"3.5.0","enabled":true}"#];
    for (row, target) in rows.into_iter().zip([None, Some(MinorVersion { major: 3, minor: 5 })]) {
        let state_machine = built(&[(CLUSTER, DOWNGRADE, row), INDEX]).unwrap();
        assert_eq!(state_machine.downgrade, Some(Downgrade { target }));
        let view = View::new(state_machine);
        let mut written = Vec::new();
        let downgrade = view.rows(CLUSTER, None).find(|row| row.key() == DOWNGRADE);
        downgrade.expect("the row is written").put_value(&mut written);
        assert_eq!(written, row);
    }
}

#[test]
fn errors_name_the_row_or_the_bucket_that_is_inconsistent() {
    #[track_caller]
    fn check(rows: &[(&str, &[u8], &[u8])], words: &[&str]) {
        let error = built(rows).expect_err("the backend is rejected").to_string();
        assert!(words.iter().all(|word| error.contains(word)), "{error}");
    }
    let member = br#"{"id":161,"peerURLs":["http://a:1"],"name":"a"}"#;
    assert!(built(&[]).is_ok());
    assert!(built(&[(MEMBERS, b"a1", member), INDEX]).is_ok());
    check(&[(MEMBERS, b"a1", member)], &["bucket meta", "consistent_index"]);
    check(&[(MEMBERS, b"0a1", member)], &["row 306131 of bucket members", "not a member id"]);
    check(&[(MEMBERS, b"+a1", member)], &["not a member id"]);
    check(&[(MEMBERS, b"a2", member)], &["about member a1"]);
    check(&[(MEMBERS, b"a1", b"{}")], &["row 6131 of bucket members", "missing field `id`"]);
    check(&[(MEMBERS, b"a1", member), (MEMBERS, b"a1", member), INDEX], &["bucket members", "a1 already exists"]);
    assert!(built(&[(MEMBERS, b"a1", member), (MEMBERS_REMOVED, b"a1", b""), INDEX]).is_ok());
    check(&[(LEASE, &[0, 0, 0, 0, 0, 0, 0, 7], b"\x08\x08\x10\x01")], &["row 0000000000000007 of bucket lease"]);
    check(&[(LEASE, &[0; 8], b"\x10\x01")], &["row 0000000000000000 of bucket lease"]);
    check(&[(META, TERM, &[0, 0, 0, 0, 0, 0, 0, 2])], &["bucket meta", "consistent_index"]);
    check(&[(META, CONSISTENT_INDEX, &[1])], &["bucket meta", "1 bytes"]);
    check(&[(META, CONSISTENT_INDEX, &[0; 8])], &["the index is 0"]);
    check(&[(META, CONSISTENT_INDEX, &[0xff; 8])], &["too large"]);
    check(&[INDEX, (META, TERM, &[0xff; 8])], &["too large"]);
    check(&[(META, FINISHED_COMPACTION, b"5")], &["not a revision"]);
    check(&[(META, DIGEST, b"5")], &["not an index and a digest"]);
    check(&[(CLUSTER, CLUSTER_VERSION, b"three")], &["not a version"]);
    check(&[(KEY, b"5", b"")], &["row 35 of bucket key", "not a revision"]);
    check(&[("keys", b"5", b"")], &["bucket keys"]);
    check(&[(ALARM, b"5", b"")], &["row 35 of bucket alarm"]);
    check(&[(AUTH_ROLES, b"5", b"\n\x015"), (AUTH_ROLES, b"5", b"\n\x015")], &["duplicate"]);
    check(&[(AUTH_USERS, b"5", b"\n\x016")], &["about \"6\""]);
    check(&[(AUTH_USERS, b"5", b"\n\x015\x1a\x01b\x1a\x01a")], &["not sorted"]);
    check(&[(AUTH, AUTH_ENABLED, &[2])], &["neither 0 nor 1"]);
    check(&[(AUTH, AUTH_REVISION, &[0xff; 8])], &["too large"]);
    check(&[(AUTH, AUTH_ENABLED, &[1]), INDEX], &["no user root has the role root"]);
}

#[test]
fn all_buckets_exist_and_the_storage_version_is_that_of_the_cluster() {
    #[track_caller]
    fn check(cluster_version: Option<&str>, expected: &[&str]) {
        let mut state_machine = state_machine(&[(0, 1, 1, 1)]);
        state_machine.cluster_version = cluster_version.map(Into::into);
        let view = View::new(state_machine);
        assert_eq!(view.buckets(), BUCKETS);
        assert!(view.buckets().is_sorted());
        let meta: Vec<_> = view.rows(META, None).map(|row| String::from_utf8_lossy(row.key()).into_owned()).collect();
        assert_eq!(meta, expected);
    }
    check(None, &["confState", "consistent_index", "detcdDigest", "term"]);
    check(Some("3.5.0"), &["confState", "consistent_index", "detcdDigest", "term"]);
    check(Some("3.6.0"), &["confState", "consistent_index", "detcdDigest", "storageVersion", "term"]);
    check(Some("3.10.0"), &["confState", "consistent_index", "detcdDigest", "storageVersion", "term"]);
}

#[test]
fn a_removed_member_stays_removed() {
    let id = member(1).id;
    let mut state_machine = state_machine(&[]);
    for (at, change) in
        [ConfChange::Add(member(1)), ConfChange::Add(member(2)), ConfChange::Remove(id)].into_iter().enumerate()
    {
        state_machine.apply_conf_change(Index(at as u64 + 1), Term(1), change, 1).unwrap();
    }
    let loaded = load(&file(&state_machine)).unwrap();
    assert!(loaded.membership.is_removed(id) && !loaded.membership.is_removed(MemberId(1)));
    assert_eq!(loaded.membership.members().count(), 1);
}
