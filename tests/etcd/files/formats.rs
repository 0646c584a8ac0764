//! etcd accepts the files that detcd writes. Its tools check and restore a snapshot file; etcd 3.6 and 3.5 start on a
//! data directory; and both then serve the same data as detcd.
use bytes::Bytes;
use detcd_core::{
    consensus::Entry,
    format::{
        bbolt::{CHECKSUM_PLACE, Next, Reader, Totals, Writer},
        snap::{self, Snapshot},
        wal::{self, HardState, Metadata, WalSnapshot},
    },
    mvcc::{KeyRange, RangeEnd, RangeOptions, Record},
    state_machine::{
        StateMachine,
        backend::{Builder, Status, StatusFold, View},
        command::{Command, Delete, LoggedCommand, Op, Put, Txn},
        membership::{ConfChange, Member, cluster_id},
        v2store,
    },
    types::{Index, LeaseId, RequestId, Revision, Term},
};
use detcd_node::proto::{
    etcdserverpb::{
        HashKvRequest, LeaseTimeToLiveRequest, MemberListRequest, RangeRequest, kv_client::KvClient,
        lease_client::LeaseClient, maintenance_client::MaintenanceClient,
    },
    mvccpb::KeyValue,
};
use detcd_tests::support::{
    Addresses, Cluster, ReferenceEtcd,
    binaries::{detcd, etcd_is_under_test},
    clients::{
        calls::{put_keys, runtime},
        etcdctl::etcdutl,
    },
    files,
    net::grpc::{Channel, origin},
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::{
    fs,
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

/// The initial cluster token that `member_flags` gives to members.
const TOKEN: &str = "detcd-tests";
pub const LEASE: LeaseId = LeaseId(0x7000_0000_0000_0001);
const NEGATIVE_LEASE: LeaseId = LeaseId(-5);
const TERM: Term = Term(3);

/// Returns a state machine with data of every kind. Its only member is the one at `addresses`.
pub fn state_machine(addresses: &Addresses, cluster_version: &str) -> StateMachine {
    let address = &addresses.members[0];
    let member = Member::initial(&address.name, vec![format!("http://{}", address.peer)], TOKEN);
    let mut state_machine = StateMachine::default();
    state_machine.apply_conf_change(Index(1), Term(1), ConfChange::Add(member.clone()), 1).expect("the first member");
    let publish = Command::MemberAttributes {
        member: member.id,
        name: member.name,
        client_urls: vec![format!("http://{}", address.client)],
    };
    apply(&mut state_machine, publish);
    apply(&mut state_machine, Command::ClusterVersion { version: cluster_version.into() });
    for (id, ttl) in [(LEASE, 3_600), (NEGATIVE_LEASE, 7_200)] {
        apply(&mut state_machine, Command::LeaseGrant { id, ttl, ttl_min: None });
    }
    for round in 0..3 {
        for number in 0..400 {
            apply(
                &mut state_machine,
                put(&format!("/k/{number:04}"), vec![b'a' + round; (number % 50) * 20], LeaseId(0)),
            );
        }
        apply(&mut state_machine, delete(&format!("/k/00{round}"), &format!("/k/00{round}9")));
    }
    apply(&mut state_machine, put("/large", vec![b'x'; 300_000], LeaseId(0)));
    apply(&mut state_machine, Command::Compact { revision: Revision(700) });
    for number in 0..30 {
        let lease = if number % 2 == 0 { LEASE } else { NEGATIVE_LEASE };
        apply(&mut state_machine, put(&format!("/leased/{number}"), b"x".to_vec(), lease));
    }
    let Command::Put(again) = put("/k/0399", b"again".to_vec(), LeaseId(0)) else { unreachable!("a put") };
    let Command::Delete(gone) = delete("/k/03", "/k/038") else { unreachable!("a deletion") };
    let txn = Txn { success: vec![Op::Delete(gone), Op::Put(again)], ..Txn::default() };
    apply(&mut state_machine, Command::Txn(txn));
    state_machine
}

fn apply(state_machine: &mut StateMachine, command: Command) {
    let index = Index(state_machine.applied().0 + 1);
    let logged = LoggedCommand { header: RequestId(index.0).into(), command: Ok(command) };
    state_machine.apply(index, TERM, logged, false).result.expect("the command succeeds");
}

fn put(key: &str, value: Vec<u8>, lease: LeaseId) -> Command {
    let (key, value) = (Bytes::copy_from_slice(key.as_bytes()), value.into());
    Command::Put(Put { key, value, lease, previous: false, ignore_value: false, ignore_lease: false })
}

fn delete(from: &str, to: &str) -> Command {
    let (start, end) = (Bytes::copy_from_slice(from.as_bytes()), Bytes::copy_from_slice(to.as_bytes()));
    Command::Delete(Delete { range: KeyRange { start, end: RangeEnd::Before(end) }, previous: false })
}

fn backend(state_machine: &StateMachine) -> Vec<u8> {
    let mut writer = Writer::new(View::new(state_machine.clone()));
    let mut file = Vec::with_capacity(writer.total_len() as usize);
    while let Some(chunk) = writer.next_chunk(1 << 20) {
        file.extend(chunk);
    }
    file
}

/// Reads a backend file. Returns its content, the expected output of `snapshot status`, and the file's totals.
pub fn read(file: Bytes) -> (StateMachine, Status, Totals) {
    let mut reader = Reader::new(file.len() as u64);
    let mut builder = Builder::default();
    let mut status = StatusFold::default();
    let totals = loop {
        match reader.pull().expect("an undamaged file") {
            Next::Bytes { offset, len } => reader.give(file.slice(offset as usize..offset as usize + len)),
            Next::Bucket(name) => status.bucket(name),
            Next::Row { bucket, key, value, .. } => {
                status.row(bucket, key, value).expect("a valid row");
                builder.row(bucket, key, value).expect("a valid row");
            }
            Next::End(totals) => break totals,
        }
    };
    (builder.finish().expect("a valid backend"), status.finish(), totals)
}

/// Returns the expected output of `etcdutl snapshot status` for a backend.
fn expected_status(file: Bytes) -> Value {
    let (_, Status { hash, revision, live_keys, storage_version, .. }, totals) = read(file);
    json!({
        "hash": hash,
        "revision": revision.0,
        "totalKey": live_keys,
        "totalSize": totals.bytes,
        "version": storage_version,
    })
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcd_restores_a_snapshot_that_detcd_wrote() {
    let reference = ReferenceEtcd::find();
    if etcd_is_under_test() {
        return;
    }
    let addresses = Addresses::reserve(1);
    let state_machine = state_machine(&addresses, "3.6.0");
    let dir = files::temp_dir();
    let file = dir.path().join("snapshot.db");
    let mut bytes = backend(&state_machine);
    let expected = expected_status(Bytes::copy_from_slice(&bytes));
    bytes.extend_from_slice(&Sha256::digest(&bytes));
    fs::write(&file, &bytes).expect("the snapshot");
    let file = file.to_str().expect("a path in UTF-8");

    let status = etcdutl(&reference, &["snapshot", "status", file, "-w", "json"]);
    assert_eq!(serde_json::from_str::<Value>(&status.stdout).expect("JSON"), expected);

    let mut cluster = Cluster::prepare(&reference.etcd(), &addresses);
    let address = &addresses.members[0];
    let restore = [
        ["--name", &address.name],
        ["--data-dir", cluster.members[0].data_dir.to_str().expect("a path in UTF-8")],
        ["--initial-cluster", &addresses.initial_cluster()],
        ["--initial-cluster-token", TOKEN],
        ["--initial-advertise-peer-urls", &format!("http://{}", address.peer)],
    ];
    etcdutl(&reference, &[&["snapshot", "restore", file], restore.as_flattened()].concat());
    cluster.start_all();
    check_served(address.client, &state_machine, &[]);
    cluster.member(0).stop();
    check_stored(&cluster.members[0].data_dir, &state_machine);
}

/// `--bump-revision` adds a row with a special format; see [`detcd_core::mvcc`].
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_restore_with_bumped_revisions_is_read_as_etcd_reads_it() {
    let reference = ReferenceEtcd::find();
    if etcd_is_under_test() {
        return;
    }
    let addresses = Addresses::reserve(1);
    let dir = files::temp_dir();
    let (file, data_dir) = (dir.path().join("snapshot.db"), dir.path().join("data"));
    let mut bytes = backend(&state_machine(&addresses, "3.6.0"));
    bytes.extend_from_slice(&Sha256::digest(&bytes));
    fs::write(&file, &bytes).expect("the snapshot");
    let peer = format!("http://{}", addresses.members[0].peer);
    let (file, data) = (file.to_str().expect("UTF-8"), data_dir.to_str().expect("UTF-8"));
    let (name, initial) = (addresses.members[0].name.as_str(), addresses.initial_cluster());
    etcdutl(
        &reference,
        &[
            "snapshot",
            "restore",
            file,
            "--data-dir",
            data,
            "--name",
            name,
            "--initial-cluster",
            &initial,
            "--initial-cluster-token",
            TOKEN,
            "--initial-advertise-peer-urls",
            &peer,
            "--bump-revision",
            "1000000",
            "--mark-compacted",
        ],
    );
    let db = data_dir.join("member/snap/db");
    let backend = Bytes::from(fs::read(&db).expect("the backend"));
    let (bumped, ..) = read(backend.clone());
    assert!(bumped.store.revision() > Revision(1_000_000) && bumped.store.compacted() == bumped.store.revision());
    let status = etcdutl(&reference, &["snapshot", "status", db.to_str().expect("UTF-8"), "-w", "json"]);
    assert_eq!(serde_json::from_str::<Value>(&status.stdout).expect("JSON"), expected_status(backend));

    // After detcd has written the data again, it still has the same hash.
    let mut cluster = Cluster::prepare(&reference.etcd(), &addresses);
    write_data_directory(&cluster.members[0].data_dir, &bumped, Vec::new());
    cluster.start_all();
    check_served(addresses.members[0].client, &bumped, &[]);
}

/// `etcdutl defrag` rewrites the snapshot file of a stopped member, so the file no longer carries detcd's checksum.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_defragmented_snapshot_is_not_taken_for_a_damaged_one() {
    let reference = ReferenceEtcd::find();
    if etcd_is_under_test() {
        return;
    }
    let addresses = Addresses::reserve(1);
    let mut cluster = Cluster::prepare(&detcd(), &addresses);
    cluster.members[0].set("snapshot-count", "10");
    cluster.start_all();
    let (client, data_dir) = (addresses.members[0].client, cluster.members[0].data_dir.clone());
    put_keys(client, 40);
    let db = data_dir.join("member/snap/db");
    cluster.member(0).stop();
    let before = fs::read(&db).expect("the backend");
    assert_ne!(before[CHECKSUM_PLACE], [0; 16], "it carries a checksum");
    etcdutl(&reference, &["defrag", "--data-dir", data_dir.to_str().expect("UTF-8")]);
    let after = fs::read(&db).expect("the backend");
    assert_eq!(after[CHECKSUM_PLACE], [0; 16]);
    cluster.start_all();
    put_keys(client, 1);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcd_starts_on_a_data_directory_that_detcd_wrote() {
    let reference = ReferenceEtcd::find();
    if etcd_is_under_test() {
        return;
    }
    // etcd 3.5.1 loads only leases with ids from 0 up. It therefore loses leases with negative ids, even from its own
    // data directories.
    let versions: [(_, _, &[LeaseId]); 2] =
        [(reference.etcd(), "3.6.0", &[]), (reference.etcd_35(), "3.5.0", &[NEGATIVE_LEASE])];
    for (binary, cluster_version, lost) in versions {
        println!("{}", binary.display());
        let addresses = Addresses::reserve(1);
        let state_machine = state_machine(&addresses, cluster_version);
        let mut cluster = Cluster::prepare(&binary, &addresses);
        let data_dir = cluster.members[0].data_dir.clone();
        write_data_directory(&data_dir, &state_machine, Vec::new());
        cluster.start_all();
        check_served(addresses.members[0].client, &state_machine, lost);
        cluster.member(0).stop();
        check_stored(&data_dir, &state_machine);
    }
}

/// Writes the data directory of a one-member cluster: the backend, a snapshot, and a log in which these committed
/// entries follow the snapshot.
pub fn write_data_directory(path: &Path, state_machine: &StateMachine, entries: Vec<Bytes>) {
    let (index, term) = (state_machine.applied(), state_machine.applied_term());
    let (wal_dir, snap_dir) = (path.join("member/wal"), path.join("member/snap"));
    [&wal_dir, &snap_dir].into_iter().for_each(|dir| fs::create_dir_all(dir).expect("a directory"));
    fs::write(snap_dir.join("db"), backend(state_machine)).expect("the backend");
    let data = v2store::write(&state_machine.membership, state_machine.cluster_version.as_deref()).into();
    let conf_state = state_machine.membership.conf_state();
    let snapshot = Snapshot { index, term, conf_state: conf_state.clone(), data };
    fs::write(snap_dir.join(snap::name(term, index)), snapshot.encode()).expect("the snapshot");

    let members: Vec<_> = state_machine.membership.members().cloned().collect();
    let member = members[0].id;
    let (mut writer, mut log) = (wal::Writer::new(0), Vec::new());
    writer.begin(&mut log, Metadata { member, cluster: cluster_id(&members) }, None);
    writer.snapshot(&mut log, &WalSnapshot { index, term, conf_state: Some(conf_state) });
    let mut commit = index.0;
    for data in entries {
        commit += 1;
        writer.entry(&mut log, &Entry { term: term.0, index: commit, data, ..Entry::default() });
    }
    writer.state(&mut log, HardState { term, vote: Some(member), commit: Index(commit) });
    fs::write(wal_dir.join(wal::segment_name(0, Index(0))), log).expect("the log");
}

/// Checks that etcd serves the state machine's data: keys at several revisions, hashes, leases except the `lost` ones,
/// and members.
fn check_served(client: SocketAddr, state_machine: &StateMachine, lost: &[LeaseId]) {
    let store = &state_machine.store;
    runtime().block_on(async {
        let channel = Channel::connect(client).await.expect("a connection");
        let mut kv = KvClient::with_origin(channel.clone(), origin(client)).max_decoding_message_size(64 << 20);
        let mut maintenance = MaintenanceClient::with_origin(channel.clone(), origin(client));
        let (first, last) = (store.compacted().0.max(2), store.revision().0);
        for revision in [first, (first + last) / 2, last - 1, last].into_iter().filter(|at| *at >= first) {
            let everything = Bytes::from_static(b"\0");
            let request =
                RangeRequest { key: everything.clone(), range_end: everything, revision, ..Default::default() };
            let response = kv.range(request).await.expect("a range").into_inner();
            assert_eq!(response.header.expect("a header").revision, last);
            assert_eq!(response.kvs, range(state_machine, revision), "at revision {revision}");
        }
        // Up to etcd 3.5, a request at exactly the compacted revision fails.
        for revision in [0, last - 1, last].into_iter().filter(|at| *at == 0 || *at > first) {
            let hash = maintenance.hash_kv(HashKvRequest { revision }).await.expect("a hash").into_inner();
            let expected = store.hash(Revision(revision)).expect("the revision is readable").hash;
            assert_eq!((hash.hash, hash.compact_revision), (expected, store.compacted().0), "at revision {revision}");
        }
        let mut leases = LeaseClient::with_origin(channel.clone(), origin(client));
        for (id, lease) in state_machine.leases.iter() {
            let deadline = Instant::now() + Duration::from_secs(10);
            let mut response = loop {
                let request = LeaseTimeToLiveRequest { id: id.0, keys: true };
                let response = leases.lease_time_to_live(request).await.expect("a lease").into_inner();
                // A new leader needs a moment to load the leases.
                if response.ttl >= 0 || lost.contains(&id) || Instant::now() > deadline {
                    break response;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            };
            if lost.contains(&id) {
                assert_eq!(response.ttl, -1, "{id:?}");
                continue;
            }
            response.keys.sort();
            let keys: Vec<_> = lease.keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
            assert_eq!((response.granted_ttl, response.keys), (lease.ttl, keys));
        }
    });
    let members = runtime().block_on(async {
        use detcd_node::proto::etcdserverpb::cluster_client::ClusterClient;
        let channel = Channel::connect(client).await.expect("a connection");
        let mut cluster = ClusterClient::with_origin(channel, origin(client));
        cluster.member_list(MemberListRequest::default()).await.expect("members").into_inner().members
    });
    let expected: Vec<_> =
        state_machine.membership.members().map(|member| (member.id.0, member.name.clone())).collect();
    assert_eq!(members.into_iter().map(|member| (member.id, member.name)).collect::<Vec<_>>(), expected);
}

fn range(state_machine: &StateMachine, revision: i64) -> Vec<KeyValue> {
    let everything = KeyRange { start: Bytes::from_static(b"\0"), end: RangeEnd::Unbounded };
    let options = RangeOptions { revision: Revision(revision), ..RangeOptions::default() };
    let result = state_machine.store.range(&everything, &options).expect("the revision is readable");
    result.records.iter().map(Record::to_proto).collect()
}

/// Checks that detcd reads the same data after etcd ran on the directory.
fn check_stored(data_dir: &Path, state_machine: &StateMachine) {
    let db = fs::read(data_dir.join("member/snap/db")).expect("the backend");
    let (after, ..) = read(db.into());
    assert!(!after.digest_is_whole(), "the digest cannot cover the entries that etcd applied");
    let (ours, theirs) = (&state_machine.store, &after.store);
    assert_eq!((theirs.revision(), theirs.compacted()), (ours.revision(), ours.compacted()));
    assert_eq!(theirs.hash(Revision(0)), ours.hash(Revision(0)));
    assert!(after.leases.iter().eq(state_machine.leases.iter()));
    assert_eq!(after.membership, state_machine.membership);
    assert_eq!(after.cluster_version, state_machine.cluster_version);
}
