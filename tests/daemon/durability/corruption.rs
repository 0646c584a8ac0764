//! These tests corrupt one member's data on disk. Either the other members must notice, or the corrupted member must
//! refuse to start.
use detcd_core::format::bbolt::CHECKSUM_PLACE;
use detcd_node::proto::etcdserverpb::{AlarmRequest, CompactionRequest, PutRequest};
use detcd_tests::support::{
    Addresses, Cluster,
    binaries::{detcd, etcd_is_under_test},
    clients::calls::{kv, maintenance_of, make_leader, member_id, put_keys, runtime},
    net::http,
};
use std::{
    fs,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};
use tonic::Code;

const CORRUPT: i32 = 2;
const NOTICED_WITHIN: Duration = Duration::from_secs(30);
const KEYS: usize = 40;

/// Starts three members, of which the first `checkers` get these flags. Member 1 leads. The last member is left
/// stopped, with one of its values changed on disk.
fn damaged(checkers: usize, flags: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(3));
    for member in &mut cluster.members[..checkers] {
        flags.iter().for_each(|(flag, value)| member.set(flag, value));
    }
    for member in &mut cluster.members {
        member.set("snapshot-count", "10");
    }
    cluster.start_all();
    put_keys(cluster.members[2].address.client, KEYS);
    let (snap, begun) = (cluster.members[2].data_dir.join("member/snap"), Instant::now());
    // Wait until the newest complete snapshot (the file `db`) has the key. If the member loaded an older snapshot, it
    // would recover the undamaged value from its WAL.
    while rows(&fs::read(snap.join("db")).unwrap_or_default()).is_empty() {
        assert!(begun.elapsed() < NOTICED_WITHIN, "no snapshot has the key");
        sleep(Duration::from_millis(20));
    }
    runtime().block_on(make_leader(&cluster, 1));
    cluster.member(2).stop();
    change_a_value(&snap);
    cluster
}

fn names(snap: &Path) -> Vec<PathBuf> {
    fs::read_dir(snap).expect("it has snapshots").flatten().map(|entry| entry.path()).collect()
}

fn databases(snap: &Path) -> Vec<PathBuf> {
    let is_database = |path: &PathBuf| path.extension().is_some_and(|kind| kind == "db") || path.ends_with("db");
    names(snap).into_iter().filter(is_database).collect()
}

/// Returns the offsets of the rows of the key k0. A row begins with the key's protobuf tag and length, and ends with
/// the value "v".
fn rows(database: &[u8]) -> Vec<usize> {
    let row = b"\x0a\x02k0".as_slice();
    database.windows(row.len()).enumerate().filter(|(_, part)| *part == row).map(|(at, _)| at).collect()
}

/// Changes the value of the first key in the newest snapshot. It also removes detcd's own checksum, which would reveal
/// the change.
fn change_a_value(snap: &Path) {
    let mut changed = 0;
    for path in databases(snap) {
        let mut bytes = fs::read(&path).expect("a snapshot can be read");
        for start in rows(&bytes) {
            let value = bytes[start..].windows(3).position(|part| part == b"\x2a\x01v").expect("the value follows");
            bytes[start + value + 2] = b'w';
            changed += 1;
        }
        bytes[CHECKSUM_PLACE].fill(0);
        fs::write(path, bytes).expect("a snapshot can be written");
    }
    assert!(changed > 0, "no snapshot has the key");
}

#[test]
fn a_member_with_other_data_does_not_serve() {
    if etcd_is_under_test() {
        return;
    }
    let mut cluster = damaged(3, &[("feature-gates", "InitialCorruptCheck=true")]);
    cluster.member(2).launch();
    let status = cluster.member(2).wait_ended(NOTICED_WITHIN);
    let log = cluster.member(2).log_text();
    assert_eq!(status.and_then(|status| status.code()), Some(1), "{log}");
    assert!(log.contains("differs from that of member"), "{log}");
    // The other members still serve.
    put_keys(cluster.member(0).address.client, 1);
}

#[test]
fn the_leader_notices_a_member_with_other_data() {
    if etcd_is_under_test() {
        return;
    }
    let mut cluster = damaged(3, &[("corrupt-check-time", "1s")]);
    // Do not wait until the member is healthy, because it may never be.
    cluster.member(2).launch();
    alarm_is_raised(&cluster);
}

#[test]
fn the_leader_notices_other_data_by_the_hash_of_a_compaction() {
    if etcd_is_under_test() {
        return;
    }
    let mut cluster = damaged(1, &[("feature-gates", "CompactHashCheck=true"), ("compact-hash-check-time", "1s")]);
    cluster.member(2).restart();
    runtime().block_on(async {
        let mut kv = kv(cluster.members[1].site()).await;
        let put = kv.put(PutRequest { key: "k0".into(), value: "new".into(), ..PutRequest::default() }).await;
        let revision = put.expect("a put").into_inner().header.expect("a header").revision;
        kv.compact(CompactionRequest { revision, physical: true }).await.expect("a compaction");
        // Member 0 runs the check when it leads, so make it the leader only after member 1 has computed its hash. An
        // earlier check might find no majority, and would blame the whole cluster.
        make_leader(&cluster, 0).await;
    });
    alarm_is_raised(&cluster);
}

/// Waits for the corruption alarm about the last member. The alarm forbids writes.
fn alarm_is_raised(cluster: &Cluster) {
    runtime().block_on(async {
        let mut maintenance = maintenance_of(&cluster.members[0]).await;
        let begun = Instant::now();
        let alarms = loop {
            let alarms = maintenance.alarm(AlarmRequest::default()).await.expect("a list").into_inner().alarms;
            if !alarms.is_empty() {
                break alarms;
            }
            assert!(begun.elapsed() < NOTICED_WITHIN, "nobody has noticed that the data differs");
            sleep(Duration::from_millis(100));
        };
        let id = member_id(&cluster.members[2]).await;
        assert_eq!(alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect::<Vec<_>>(), [(id, CORRUPT)]);
        let mut kv = kv(cluster.members[0].site()).await;
        let error =
            kv.put(PutRequest { key: "k".into(), ..PutRequest::default() }).await.expect_err("no write is allowed");
        assert_eq!((error.code(), error.message()), (Code::DataLoss, "etcdserver: corrupt cluster"));
    });
    cluster.members[1].catch_up();
    let health = http::get(cluster.members[1].site(), "/health").expect("a response");
    assert_eq!((health.status, health.body.as_str()), (503, "{\"health\":\"false\",\"reason\":\"ALARM CORRUPT\"}\n"));
}
