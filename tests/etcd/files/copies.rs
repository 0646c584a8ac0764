//! Many operators of etcd copy `member/snap/db` as a backup. After a clean stop this file has all data. While the
//! member runs, the file lacks the latest writes, so detcd refuses to start a cluster that was restored from a copy
//! made at that time.
use detcd_node::proto::etcdserverpb::{HashKvRequest, StatusRequest};
use detcd_tests::support::{
    Addresses, Cluster, ReferenceEtcd,
    binaries::etcd_is_under_test,
    clients::{
        calls::{maintenance_of, put_keys, runtime},
        etcdctl::etcdutl,
    },
    cluster::Member,
    files,
    net::http,
};
use std::{
    fs,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

const CHECKPOINT_BOUND: Duration = Duration::from_secs(20);
/// A member that refuses to start should exit at once. This timeout is generous to allow for a busy machine.
const END_BOUND: Duration = Duration::from_secs(15);

fn db(member: &Member) -> PathBuf {
    member.data_dir.join("member/snap/db")
}

fn revision(member: &Member) -> i64 {
    let status = runtime().block_on(async { maintenance_of(member).await.status(StatusRequest {}).await });
    status.expect("a status").into_inner().header.expect("a header").revision
}

/// Copies the member's `db` once it differs from `before`.
fn copy_of_next_db(member: &Member, before: Option<&[u8]>, to: &Path) {
    let began = Instant::now();
    while fs::read(db(member)).ok().is_none_or(|now| before == Some(&now)) {
        assert!(began.elapsed() < CHECKPOINT_BOUND, "no checkpoint");
        sleep(Duration::from_millis(20));
    }
    fs::copy(db(member), to).expect("a copy");
}

/// Prepares a one-member cluster from a copy of `db`, with `etcdutl snapshot restore`. The cluster is not started.
fn restored(reference: &ReferenceEtcd, copy: &Path) -> Cluster {
    let addresses = Addresses::reserve(1);
    let cluster = Cluster::prepare(&detcd_tests::support::binaries::detcd(), &addresses);
    let (address, data_dir) = (&addresses.members[0], cluster.members[0].data_dir.to_str().expect("UTF-8"));
    let args = [
        ["snapshot", "restore"],
        [copy.to_str().expect("UTF-8"), "--skip-hash-check"],
        ["--name", &address.name],
        ["--data-dir", data_dir],
        ["--initial-cluster", &addresses.initial_cluster()],
        ["--initial-cluster-token", "detcd-tests"],
        ["--initial-advertise-peer-urls", &address.peer_url()],
    ];
    etcdutl(reference, args.as_flattened());
    cluster
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn after_a_clean_stop_the_database_file_is_a_backup() {
    let reference = ReferenceEtcd::find();
    let mut cluster = Cluster::start(1);
    put_keys(cluster.member(0).address.client, 200);
    let served = runtime().block_on(async {
        let mut maintenance = maintenance_of(&cluster.members[0]).await;
        maintenance.hash_kv(HashKvRequest { revision: 0 }).await.expect("a hash").into_inner()
    });
    cluster.member(0).stop();
    let file = db(&cluster.members[0]);
    let output = etcdutl(&reference, &["hashkv", file.to_str().expect("UTF-8"), "-w", "json"]);
    let stored: serde_json::Value = serde_json::from_str(&output.stdout).expect("JSON");
    assert_eq!((stored["hash"].as_u64(), stored["hashRevision"].as_i64()), (Some(served.hash.into()), Some(201)));
    let mut restored = restored(&reference, &file);
    restored.start_all();
    assert_eq!(revision(&restored.members[0]), 201);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_copy_of_a_running_members_database_is_refused() {
    let reference = ReferenceEtcd::find();
    if etcd_is_under_test() {
        return;
    }
    let (mut cluster, dir) =
        (Cluster::prepare(&detcd_tests::support::binaries::detcd(), &Addresses::reserve(1)), files::temp_dir());
    let copy = dir.path().join("copy.db");
    let refuses = |copy: &Path| {
        let mut restored = restored(&reference, copy);
        restored.member(0).launch();
        let status = restored.member(0).wait_ended(END_BOUND).expect("it ends");
        let log = restored.members[0].log_text();
        assert!(
            status.code() == Some(1) && log.contains("running member's db") && log.contains("etcdctl snapshot save"),
            "{log}"
        );
        restored
    };
    cluster.member(0).set("snapshot-count", "100");
    cluster.start_all();
    // Trigger a checkpoint, which is written after more than 100 log entries. A few of those entries are not puts. Each
    // put adds a revision, starting at 2.
    put_keys(cluster.members[0].address.client, 110);
    copy_of_next_db(&cluster.members[0], None, &copy);
    let mut restored = refuses(&copy);
    // If the outdated copy is all that is left, the operator can choose to accept it.
    restored.member(0).set("accept-old-copy", "true");
    restored.start_all();
    assert!((90..=111).contains(&revision(&restored.members[0])));

    // After a clean stop the file has all data, but it becomes outdated once the member runs again.
    cluster.member(0).stop();
    let complete = fs::read(db(&cluster.members[0])).expect("the file");
    cluster.start_all();
    assert!(http::get(cluster.members[0].site(), "/readyz").is_ok_and(|answer| answer.status == 200));
    put_keys(cluster.members[0].address.client, 1);
    copy_of_next_db(&cluster.members[0], Some(&complete), &copy);
    refuses(&copy);
}
