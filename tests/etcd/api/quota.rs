//! When the store is full, members refuse requests that would make it larger until an operator has freed space. The
//! commands come from etcd's manual, and their output is compared with etcd's.
use detcd_node::proto::etcdserverpb::{AlarmRequest, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use detcd_tests::support::{
    Addresses, Cluster, Ctl, Kind, ReferenceEtcd,
    binaries::{self, etcd_is_under_test},
    clients::calls::{kv, maintenance_of, member_id, runtime},
    files,
    net::http,
    script,
};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};
use tonic::Code;

const QUOTA_BYTES: usize = 16 << 20;
const VALUE_BYTES: usize = 1 << 20;

/// This is more values than any server in these tests can store.
const VALUES_MAX: usize = 400;
const ACCEPTED_WITHIN: Duration = Duration::from_secs(60);
const DEACTIVATE: i32 = 2;
const NO_SPACE: i32 = 1;

const FULL: &str = r#"
put small v
txn
| version("x") = "0"
|
| put x v
|
|
lease grant 60
alarm list
endpoint health
get k0 --keys-only
get k0 --count-only --prefix
"#;

const SPACE_WAS_MADE: &str = r#"
defrag
put small v
alarm disarm
alarm list
endpoint health
put small v
get small
"#;

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_full_store_accepts_writes_again_after_compaction_and_disarm() {
    let reference = ReferenceEtcd::find();
    let addresses = Addresses::reserve(1);
    let [etcd, detcd] = [Kind::Etcd36, Kind::Detcd].map(|kind| {
        let mut cluster = Cluster::prepare(&reference.server(kind), &addresses);
        cluster.members.iter_mut().for_each(|member| member.set("quota-backend-bytes", &QUOTA_BYTES.to_string()));
        cluster.start_all();
        fill(&cluster);
        // The alarm is part of the replicated state, so it survives a restart. While it is raised, the member is not
        // healthy.
        cluster.member(0).kill9();
        cluster.member(0).launch();
        cluster.catch_up();
        let run = |text| script::run(&script::parse(text).expect("a script"), &reference, Ctl::V36, &cluster);
        let mut outcomes = run(FULL);
        let health = ["/health", "/health?exclude=NOSPACE", "/health?exclude=CORRUPT"].map(|path| {
            let answer = http::get(cluster.members[0].site(), path).expect("a response");
            (answer.status, answer.body)
        });
        delete_and_compact(&cluster);
        outcomes.extend(run(SPACE_WAS_MADE));
        (outcomes, health)
    });
    assert_eq!(detcd.1, etcd.1, "the health of a member with an alarm");
    let (etcd, detcd) = (etcd.0, detcd.0);
    let differences = script::differences(&etcd, &detcd);
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(
        detcd.last().map(|last| last.output.stdout.as_str()),
        Some("small\nv\n"),
        "the last command reads the last write"
    );
}

/// Writes large values until the member refuses one.
fn fill(cluster: &Cluster) {
    runtime().block_on(async {
        let mut kv = kv(cluster.members[0].site()).await;
        for number in 0..VALUES_MAX {
            let put = PutRequest {
                key: format!("k{number}").into(),
                value: vec![7; VALUE_BYTES].into(),
                ..Default::default()
            };
            if let Err(status) = kv.put(put).await {
                assert_eq!(
                    (status.code(), status.message()),
                    (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
                );
                assert!(number > QUOTA_BYTES / VALUE_BYTES / 2, "it was full after {number} values");
                return;
            }
        }
        panic!("the store never became full");
    });
}

fn delete_and_compact(cluster: &Cluster) {
    runtime().block_on(async {
        let mut kv = kv(cluster.members[0].site()).await;
        let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let deleted = kv.delete_range(all).await.expect("a delete needs no space").into_inner();
        let revision = deleted.header.expect("a header").revision;
        kv.compact(CompactionRequest { revision, physical: true }).await.expect("a compaction needs no space");
    });
}

/// The disk is smaller than the quota. Without the alarm, the WAL would run out of space and the member would exit.
#[test]
fn a_member_lives_on_when_its_disk_is_nearly_full() {
    if etcd_is_under_test() {
        return;
    }
    let mut cluster = Cluster::prepare(&binaries::detcd(), &Addresses::reserve(1));
    let dir = files::temp_dir();
    let script = on_small_disk(dir.path(), &cluster.members[0].data_dir);
    cluster.member(0).set_binary(&script);
    cluster.start_all();
    fill(&cluster);
    delete_and_compact(&cluster);
    // The space is only freed by the next checkpoint, so the alarm may be raised once more.
    runtime().block_on(async {
        let mut kv = kv(cluster.members[0].site()).await;
        let mut maintenance = maintenance_of(&cluster.members[0]).await;
        let put = PutRequest { key: "k".into(), value: vec![7; VALUE_BYTES].into(), ..Default::default() };
        let (begun, mut accepted) = (Instant::now(), 0);
        while accepted < QUOTA_BYTES / VALUE_BYTES {
            assert!(begun.elapsed() < ACCEPTED_WITHIN, "the member accepts no writes: {accepted}");
            match kv.put(put.clone()).await {
                Ok(_) => accepted += 1,
                Err(status) => {
                    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
                    let alarm = AlarmRequest {
                        action: DEACTIVATE,
                        member_id: member_id(&cluster.members[0]).await,
                        alarm: NO_SPACE,
                    };
                    maintenance.alarm(alarm).await.expect("an alarm can be disarmed");
                    sleep(Duration::from_millis(200));
                }
            }
        }
    });
}

/// Some file systems, such as ZFS, do not preallocate space. A write to the WAL may then fail although its file is long
/// enough.
#[test]
fn a_member_waits_for_room_if_its_disk_cannot_reserve_any() {
    if etcd_is_under_test() {
        return;
    }
    let mut cluster = Cluster::prepare(&binaries::detcd(), &Addresses::reserve(1));
    let dir = files::temp_dir();
    let script = on_small_disk(dir.path(), &cluster.members[0].data_dir);
    cluster.member(0).set_binary(&script);
    let text = "int posix_fallocate(int file, off_t from, off_t len) {
        return lseek(file, 0, SEEK_END) < from + len && ftruncate(file, from + len);
    }";
    let library = files::library(dir.path(), text);
    cluster.member(0).add_env("LD_PRELOAD", library.to_str().expect("a path in UTF-8"));
    cluster.start_all();
    resize_disk(dir.path(), "8m");
    // Fill the WAL with deletes. A member accepts them even when its disk is full, and each one adds a record.
    let delete = || DeleteRangeRequest { key: vec![7; VALUE_BYTES].into(), ..Default::default() };
    runtime().block_on(async {
        let mut kv = kv(cluster.members[0].site()).await;
        let mut deletes = 0;
        let failed = loop {
            match kv.delete_range(delete()).await {
                Ok(_) => deletes += 1,
                Err(status) => break status,
            }
        };
        assert!(
            (1..8).contains(&deletes) && failed.message() == "etcdserver: request timed out",
            "{deletes}: {failed}"
        );
        let read = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
        kv.range(read).await.expect("the member runs");
        resize_disk(dir.path(), "320m");
        let begun = Instant::now();
        while let Err(status) = kv.delete_range(delete()).await {
            assert!(begun.elapsed() < ACCEPTED_WITHIN, "{status}");
        }
    });
}

/// Writes a script that starts the daemon in its own namespace, with its data directory on a small tmpfs. The script
/// and its helper files go into `dir`.
fn on_small_disk(dir: &Path, data_dir: &Path) -> PathBuf {
    fs::create_dir_all(data_dir).expect("a directory");
    let (script, resizer, size, disk) = (dir.join("detcd"), dir.join("resizer"), dir.join(SIZE), data_dir.display());
    let (binary, size) = (binaries::detcd(), size.display());
    // Without the source, `mount` would repeat the old options, which name a user that the namespace does not have.
    let resize = format!("[ -e {size} ] && mount -o remount,size=$(cat {size}) tmpfs {disk} && rm {size}");
    fs::write(&resizer, format!("while sleep 0.1; do {resize}; done")).expect("a script");
    let mount = format!("mount -t tmpfs -o size=320m tmpfs {disk}");
    let text = format!(
        "#!/bin/sh\nexec unshare --map-root-user --mount sh -c \
         '{mount} && (timeout 120 sh {} &) && exec \"$0\" \"$@\"' {} \"$@\"\n",
        resizer.display(),
        binary.display()
    );
    fs::write(&script, text).expect("a script");
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("a script can be executable");
    script
}

/// The name of the file in which a test writes the size that the disk should have. The file is removed once the disk
/// has been resized.
const SIZE: &str = "size";

/// Changes the size of the disk that `on_small_disk` has made with the same `dir`.
fn resize_disk(dir: &Path, size: &str) {
    let (file, begun) = (dir.join(SIZE), Instant::now());
    // The file is renamed into place, so that the script never finds it empty.
    let new = file.with_extension("new");
    fs::write(&new, size).and_then(|()| fs::rename(&new, &file)).expect("a file");
    while file.exists() {
        assert!(begun.elapsed() < ACCEPTED_WITHIN, "the disk keeps its size");
        sleep(Duration::from_millis(50));
    }
}
