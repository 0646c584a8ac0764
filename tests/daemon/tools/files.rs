//! Tests `etcdutl` with files of etcd 3.4 to 3.7 and of detcd, and with damaged files.
use super::{assert_fails, ours, output, run_in};
use detcd_node::proto::etcdserverpb::PutRequest;
use detcd_tests::support::{
    Addresses, Cluster, ReferenceEtcd,
    binaries::{detcd, tools},
    clients::calls::{kv, make_leader, runtime},
    files,
    script::{await_storage_version, mask::without_remarks},
};
use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

fn shared(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("data/etcd-files").join(name)
}

/// Unpacks an archive, and returns the data directory of one of its members.
fn unpack(archive: &str, into: &Path) -> PathBuf {
    let status = Command::new("tar").arg("-xf").arg(shared(archive)).arg("-C").arg(into).status().expect("tar starts");
    assert!(status.success());
    let dirs = fs::read_dir(into).expect("a directory").map(|entry| entry.expect("an entry").path());
    dirs.chain([into.to_owned()]).filter(|dir| dir.join("member/snap/db").exists()).min().expect("a member")
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn status_and_hash_are_those_of_etcds_tool() {
    let reference = ReferenceEtcd::find();
    let theirs = reference.etcdutl().parent().expect("a directory").to_owned();
    let dir = files::temp_dir();
    let of_34 = unpack("clusters/3.4.16-promoted.tar.xz", dir.path()).join("member/snap/db");
    let cluster = Cluster::start(1);
    let of_detcd = dir.path().join("detcd.db");
    for command in
        ["put a 1", "put b 2", "del a", "put b 3", "compaction 3", &format!("snapshot save {}", of_detcd.display())]
    {
        output(&format!("etcdctl --endpoints={} {command}", cluster.endpoints()));
    }
    let snapshots = ["3.5.1/snapshot.db", "3.6.16/snapshot.db", "3.6.16/compacted.db", "3.7.3/snapshot.db"].map(shared);
    for file in snapshots.into_iter().chain([of_34, of_detcd.clone()]) {
        for command in ["snapshot status", "hashkv", "hashkv --rev 4", "hashkv --rev 99999"] {
            for format in ["simple", "table", "json", "fields", "protobuf"] {
                let line = |file: &Path| format!("etcdutl {command} {} -w {format}", file.display());
                // etcd's tool gets a copy, because its `hashkv` writes to the file.
                let copy = dir.path().join("copy");
                fs::write(&copy, fs::read(&file).expect("the file exists")).expect("a copy");
                let expected = run_in(&theirs, &line(&copy));
                let got = ours(&line(&file));
                // Skip the files for which etcd's `hashkv` panics, as it does if a key has a lease. The next test
                // covers such files.
                if command.starts_with("hashkv") && file != of_detcd && expected.stderr.starts_with("panic") {
                    continue;
                }
                assert_eq!(
                    (&got.stdout, got.code),
                    (&expected.stdout, expected.code),
                    "{}: {}",
                    line(&file),
                    got.stderr
                );
                assert_eq!(without_remarks(&got).stderr, without_remarks(&expected).stderr, "{}", line(&file));
            }
        }
    }
}

#[test]
fn the_hash_of_a_snapshot_is_that_of_its_member() {
    for version in ["3.5.1", "3.6.16", "3.7.3"] {
        let told = fs::read(shared(&format!("{version}/hashkv.json"))).expect("the file exists");
        let told: serde_json::Value = serde_json::from_slice(&told).expect("JSON");
        let hash = output(&format!("etcdutl hashkv {}", shared(&format!("{version}/snapshot.db")).display()));
        assert_eq!(hash, format!("{}, {}, {}\n", told["hash"], told["revision"], told["compact_revision"]));
    }
}

/// Restores one member for each of `tool_dirs`, using the `etcdutl` in that directory.
fn restored(server: &Path, snapshot: &Path, flags: &str, tool_dirs: &[PathBuf]) -> Cluster {
    let addresses = Addresses::reserve(tool_dirs.len());
    let mut cluster = Cluster::prepare(server, &addresses);
    for (member, tool) in cluster.members.iter().zip(tool_dirs) {
        let line = format!(
            "etcdutl snapshot restore {} {flags} --name {} --data-dir {} --initial-cluster {} --initial-advertise-peer-urls {}",
            snapshot.display(),
            member.address.name,
            member.data_dir.display(),
            addresses.initial_cluster(),
            member.address.peer_url()
        );
        let output = run_in(tool, &line);
        assert_eq!(output.code, Some(0), "{line}: {}", output.stderr);
    }
    cluster.start_all();
    cluster
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_member_of_our_restore_serves_with_one_of_etcds() {
    let reference = ReferenceEtcd::find();
    let both = [tools(), reference.etcdutl().parent().expect("a directory").to_owned()];
    let dir = files::temp_dir();
    let of_34 = unpack("clusters/3.4.16-promoted.tar.xz", dir.path()).join("member/snap/db");
    let cases = [
        (detcd(), of_34, "--skip-hash-check"),
        (reference.etcd_35(), shared("3.5.1/snapshot.db"), ""),
        (reference.etcd(), shared("3.6.16/snapshot.db"), "--bump-revision 1000 --mark-compacted"),
        (detcd(), shared("3.7.3/snapshot.db"), "--bump-revision 1000 --mark-compacted"),
    ];
    for (server, snapshot, flags) in cases {
        let status = output(&format!("etcdutl snapshot status {}", snapshot.display()));
        let [revision, keys] = [1, 2]
            .map(|at| status.split(", ").nth(at).and_then(|number| number.parse::<u64>().ok()).expect("a number"));
        let mut cluster = restored(&server, &snapshot, flags, &both);
        let ctl = format!("etcdctl --endpoints={}", cluster.members[0].address.endpoint());
        let is_bumped = flags.contains("bump");
        let all = output(&format!("{ctl} get \x01 --from-key --count-only -w fields"));
        let revision = revision + if is_bumped { 1_000 } else { 0 };
        assert!(
            all.contains(&format!("\"Revision\" : {revision}\n")) && all.ends_with(&format!("\"Count\" : {keys}\n")),
            "{status}{all}"
        );
        if is_bumped {
            assert_fails(&format!("{ctl} get k --rev {}", revision - 1), 1, &["has been compacted"]);
        }
        output(&format!("{ctl} put after restore"));
        cluster.member(0).restart();
        cluster.member(0).wait_ready();
        let values = cluster.members.iter().map(|member| {
            output(&format!("etcdctl --endpoints={} get \x01 --from-key --hex", member.address.endpoint()))
        });
        let values: Vec<_> = values.collect();
        assert_eq!(values[0], values[1]);
        assert_eq!(output(&format!("{ctl} member list")).lines().count(), 2);
    }
}

#[test]
fn a_damaged_or_foreign_file_is_refused_and_nothing_is_written() {
    let dir = files::temp_dir();
    let whole = fs::read(shared("3.6.16/snapshot.db")).expect("the file exists");
    let mut cluster = Cluster::start(1);
    output(&format!("etcdctl --endpoints={} put k precious", cluster.endpoints()));
    cluster.member(0).stop();
    let db = fs::read(cluster.members[0].data_dir.join("member/snap/db")).expect("a stopped member has one");
    let flipped = |bytes: &[u8], at: usize| [&bytes[..at], &[!bytes[at]], &bytes[at + 1..]].concat();
    let find = |text: &[u8]| db.windows(text.len()).position(|bytes| bytes == text).expect("the file has it");
    let cases = [
        (Vec::new(), "it is empty"),
        (b"<html>Not Found</html>".to_vec(), "is no file of etcd"),
        ([&[0x1f, 0x8b, 8, 0], &whole[..]].concat(), "unpack it first"),
        (whole[..whole.len() / 2].to_vec(), "is damaged"),
        (whole[..whole.len() - 10].to_vec(), "its size is not that of a whole snapshot"),
        (flipped(&whole, whole.len() / 2), "expected sha256"),
        (flipped(&db, find(b"precious")), "its checksum is"),
        (flipped(&db, find(b"authRoles") + 8), "etcd has no bucket"),
    ];
    let file = dir.path().join("backup");
    let target = dir.path().join("new/data");
    let restore = format!("snapshot restore --data-dir {}", target.display());
    for (bytes, reason) in cases {
        fs::write(&file, bytes).expect("a file");
        let before = files::digest(dir.path());
        for command in ["snapshot status", "snapshot hashkv", &restore] {
            assert_fails(&format!("etcdutl {command} {}", file.display()), 1, &[reason]);
        }
        assert_eq!(files::digest(dir.path()), before);
    }
    fs::write(&file, &db).expect("a file");
    assert_fails(&format!("etcdutl {restore} {}", file.display()), 1, &["snapshot missing hash"]);
    let restore = format!("etcdutl {restore} {} --skip-hash-check", file.display());
    assert_fails(&format!("{restore} --name other"), 1, &["couldn't find local name \"other\""]);
    assert_fails(&format!("{restore} --wal-dir {}/wal", file.display()), 1, &["not a directory"]);
    assert!(!dir.path().join("new").exists());
    output(&restore);
    assert_fails(&restore, 1, &["not empty"]);
    assert_fails(&format!("{restore} --data-dir {}/missing/../new/data", dir.path().display()), 1, &["not empty"]);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn defrag_and_migrate_keep_the_data_and_leave_a_running_member_alone() {
    let reference = ReferenceEtcd::find();
    let mut cluster = Cluster::prepare(&reference.etcd(), &Addresses::reserve(1));
    cluster.start_all();
    let ctl = format!("etcdctl --endpoints={}", cluster.endpoints());
    let dir = format!("--data-dir {}", cluster.members[0].data_dir.display());
    let db = cluster.members[0].data_dir.join("member/snap/db");
    for command in [&format!("put large {}", "v".repeat(100_000)), "put large small", "compaction 3 --physical"] {
        output(&format!("{ctl} {command}"));
    }
    await_storage_version(&cluster.members[0]);
    let hash = output(&format!("{ctl} endpoint hashkv"));
    for server in [detcd(), reference.etcd()] {
        assert_fails(&format!("etcdutl defrag {dir}"), 1, &["is in use", "stop the member first"]);
        cluster.member(0).stop();
        output(&format!("etcdctl defrag {dir}"));
        assert!(db.metadata().expect("it exists").len() < 50_000);
        cluster.member(0).set_binary(&server);
        cluster.start_all();
        assert_eq!(output(&format!("{ctl} endpoint hashkv")), hash);
    }
    cluster.member(0).stop();
    assert_fails(&format!("etcdutl migrate {dir} --target-version 3.7"), 1, &["\"3.7.0\" is not supported"]);
    let version =
        || output(&format!("etcdutl snapshot status {}", db.display())).rsplit(", ").next().map(str::to_owned);
    output(&format!("etcdutl migrate {dir} --target-version 3.5"));
    assert_eq!(version().as_deref(), Some("\n"));
    output(&format!("etcdutl migrate {dir} --target-version 3.6"));
    assert_eq!(version().as_deref(), Some("3.6.0\n"));
    cluster.start_all();
    assert_eq!(output(&format!("{ctl} endpoint hashkv")), hash);
}

#[test]
fn an_etcd_that_waits_for_the_old_file_cannot_run_on_it() {
    let root = files::temp_dir();
    let dir = unpack("3.6.16/data-dir.tar.xz", root.path());
    let mut opened = fs::File::open(dir.join("member/snap/db")).expect("it exists");
    output(&format!("etcdutl defrag --data-dir {}", dir.display()));
    let old = root.path().join("old");
    io::copy(&mut opened, &mut fs::File::create(&old).expect("a file")).expect("a copy");
    assert_fails(&format!("etcdutl snapshot status {}", old.display()), 1, &["is damaged"]);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn migrate_decides_as_etcds_tool() {
    let reference = ReferenceEtcd::find();
    let theirs = reference.etcdutl().parent().expect("a directory").to_owned();
    for (archive, target) in [
        ("clusters/3.4.16-promoted.tar.xz", "3.6"),
        ("3.5.1/data-dir.tar.xz", "3.6"),
        ("3.6.16/data-dir.tar.xz", "3.5"),
    ] {
        let [expected, got] = [theirs.clone(), tools()].map(|tools| {
            let root = files::temp_dir();
            let dir = unpack(archive, root.path());
            let code =
                run_in(&tools, &format!("etcdutl migrate --data-dir {} --target-version {target}", dir.display())).code;
            let status = output(&format!("etcdutl snapshot status {}/member/snap/db", dir.display()));
            let status: Vec<_> = status.split(", ").map(str::to_owned).collect();
            // Compare everything except the size.
            (code, status[..3].to_vec(), status[4].clone())
        });
        assert_eq!(got, expected, "{archive}");
    }
}

#[test]
fn migrate_takes_a_directory_of_37_back_to_36() {
    let root = files::temp_dir();
    let dir = unpack("3.7.3/data-dir.tar.xz", root.path());
    output(&format!("etcdutl migrate --data-dir {} --target-version 3.6", dir.display()));
    assert!(output(&format!("etcdutl snapshot status {}/member/snap/db", dir.display())).ends_with(", 3.6.0\n"));
}

/// A follower may learn that a write is committed only after the client has its response. A follower that stopped at
/// once could therefore lack an acknowledged write.
#[test]
fn the_file_of_a_stopped_follower_has_the_last_write() {
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(3));
    for member in &mut cluster.members {
        // A stopping member waits for its leader for a time that depends on these settings. They are high to allow for
        // a busy machine.
        member.set("heartbeat-interval", "600");
        member.set("election-timeout", "3000");
    }
    cluster.start_all();
    let runtime = runtime();
    runtime.block_on(make_leader(&cluster, 0));
    let mut leader = runtime.block_on(kv(cluster.members[0].site()));
    for number in [1, 2, 1, 2] {
        let put = runtime.block_on(leader.put(PutRequest { key: "last".into(), ..Default::default() }));
        let revision = put.expect("a put").into_inner().header.expect("a header").revision;
        let follower = cluster.member(number);
        follower.stop();
        let status = output(&format!("etcdutl snapshot status {}/member/snap/db", follower.data_dir.display()));
        assert_eq!(status.split(", ").nth(1), Some(revision.to_string().as_str()), "{status}");
        follower.restart();
        cluster.catch_up();
    }
}
