//! Nothing that clients store takes a member past a memory limit that it knows, not even while it loads a snapshot.
use super::memory::{data, start, status};
use detcd_node::proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RequestOp, SnapshotRequest, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse, kv_client::KvClient, lease_client::LeaseClient,
    request_op::Request, watch_client::WatchClient, watch_request::RequestUnion,
};
use detcd_tests::support::{
    Cluster,
    binaries::{detcd, etcd_is_under_test},
    clients::calls::{kv, maintenance_of, runtime},
    cluster::Member,
    files,
    net::grpc::{Channel, origin},
    wait,
};
use futures::{StreamExt, future::join_all, stream};
use rand_chacha::{
    ChaCha8Rng,
    rand_core::{Rng, SeedableRng},
};
use std::{
    collections::BTreeSet,
    fs,
    ops::Range,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};
use tonic::{Status, Streaming};

const LIMIT_BYTES: usize = 128 << 20;
const PUTS_PER_TXN: usize = 100;

/// Returns a script that starts the daemon in a mount namespace with a fake cgroup, whose memory limit is `bytes`. The
/// cgroup consists of ordinary files in `dir`, so the kernel does not enforce the limit.
fn with_limit(dir: &Path, bytes: usize) -> PathBuf {
    let place = dir.display();
    let mount = |name| format!("mount --bind {place}/{name} /proc/$$/{name}");
    let mounts = ["cgroup", "mountinfo"].map(mount).join(" && ");
    let run = format!("sh -c '{mounts} && exec \"$0\" \"$@\"' {} \"$@\"", detcd().display());
    let files = [
        ("cgroup", "0::/".to_owned()),
        ("mountinfo", format!("30 24 0:26 / {place} rw - cgroup2 cgroup2 rw")),
        ("memory.max", bytes.to_string()),
        ("detcd", format!("#!/bin/sh\nexec unshare --map-root-user --mount {run}")),
    ];
    files.iter().for_each(|(name, text)| fs::write(dir.join(name), format!("{text}\n")).expect("a file"));
    fs::set_permissions(dir.join("detcd"), fs::Permissions::from_mode(0o755)).expect("a script can be executable");
    dir.join("detcd")
}

/// Keys of one kind.
#[derive(Debug, Clone, Copy)]
struct Keys {
    key_bytes: usize,
    value_bytes: usize,
    /// The number of keys that share a lease. `None` if the keys have no lease.
    per_lease: Option<usize>,
}

struct Writer {
    kv: KvClient<Channel>,
    leases: LeaseClient<Channel>,
}

impl Writer {
    async fn to(member: &Member) -> Writer {
        let channel = Channel::connect(member.site()).await.expect("it listens");
        Writer { kv: kv(member.site()).await, leases: LeaseClient::with_origin(channel, origin(member.site())) }
    }

    /// Writes one transaction, whose keys have the numbers from `first` on. Returns its revision.
    async fn write(&mut self, keys: Keys, first: usize) -> Result<i64, Status> {
        let lease = |number: usize| keys.per_lease.map_or(0, |per_lease| 1 + (number - number % per_lease) as i64);
        let ids = BTreeSet::from_iter((first..first + PUTS_PER_TXN).map(lease).filter(|id| *id != 0));
        // A lease may exist already. Any other error makes the transaction fail too.
        let grant = async |id| self.leases.clone().lease_grant(LeaseGrantRequest { id, ttl: 3_600 }).await;
        join_all(ids.into_iter().map(grant)).await;
        let put = |number: usize| {
            let key = format!("{:0width$}", number * 7_919 % 10_000_019, width = keys.key_bytes).into();
            let value = vec![number as u8; keys.value_bytes].into();
            let put = PutRequest { key, value, lease: lease(number), ..Default::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let success = (first..first + PUTS_PER_TXN).map(put).collect();
        let answer = self.kv.txn(TxnRequest { success, ..Default::default() }).await?;
        Ok(answer.into_inner().header.expect("a header").revision)
    }

    /// Writes these keys, and waits while the alarm is raised for values that a checkpoint will free. Returns the last
    /// revision, or `None` once the store is full for good.
    async fn write_all(&mut self, cluster: &Cluster, kinds: &[Keys], numbers: Range<usize>) -> Option<i64> {
        let mut revision = 0;
        for (keys, first) in kinds.iter().cycle().zip(numbers.step_by(PUTS_PER_TXN)) {
            let mut waited = Duration::ZERO;
            revision = loop {
                match self.write(*keys, first).await {
                    Ok(revision) => break revision,
                    Err(_) if has_logged(cluster, "delete keys and compact") || waited > wait::BOUND => return None,
                    Err(_) => waited += Duration::from_millis(50),
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            };
        }
        Some(revision)
    }
}

fn has_logged(cluster: &Cluster, words: &str) -> bool {
    cluster.members.iter().any(|member| member.log_text().contains(words))
}

/// Asks for this many watches on one stream. Returns the stream, and how many of them the member has refused.
async fn watch(member: &Member, count: usize) -> (Streaming<WatchResponse>, usize) {
    let create = |number| {
        let create = WatchCreateRequest { key: format!("watched/{number:060}").into(), ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let channel = Channel::connect(member.site()).await.expect("it listens");
    let requests = stream::iter((0..count).map(create)).chain(stream::pending());
    let mut client = WatchClient::with_origin(channel, origin(member.site()));
    let mut answers = client.watch(requests).await.expect("a stream").into_inner();
    let mut refused = 0;
    for _ in 0..count {
        let answer = answers.message().await.expect("the stream works").expect("an answer");
        refused += usize::from(answer.cancel_reason.contains("no memory is left"));
    }
    (answers, refused)
}

#[track_caller]
fn check_peaks(cluster: &mut Cluster, what: &str) {
    let peaks = Vec::from_iter(cluster.members.iter_mut().map(|member| status(member, "VmHWM") as usize >> 10));
    println!("{what}: peaks of {peaks:?} MiB");
    assert!(peaks.iter().all(|peak| *peak < LIMIT_BYTES >> 20), "{what}: peaks of {peaks:?} MiB");
}

#[test]
#[cfg_attr(no_namespaces, ignore = "needs user namespaces")]
fn the_alarm_leaves_room_for_a_leaders_snapshot_if_the_member_has_peers() {
    if etcd_is_under_test() {
        return;
    }
    let dir = files::temp_dir();
    let binary = with_limit(dir.path(), LIMIT_BYTES);
    // These keys take half of the limit.
    let keys = Keys { key_bytes: 2_000, value_bytes: 400, per_lease: None };
    let write = |cluster: &Cluster, numbers| {
        runtime().block_on(async { Writer::to(&cluster.members[0]).await.write_all(cluster, &[keys], numbers).await })
    };

    let alone = start(&binary, 1);
    write(&alone, 0..22_000).expect("the writes succeed");
    // The member checks its memory once a second, so a false alarm would be raised during this wait.
    sleep(Duration::from_secs(3));
    write(&alone, 0..1).expect("a single member has room");

    let pair = start(&binary, 2);
    assert_eq!(write(&pair, 0..22_000), None, "two copies of this data would not fit");
    assert!(has_logged(&pair, "to load a leader's snapshot"));
}

#[test]
#[cfg_attr(any(quick, no_namespaces), ignore = "takes long; needs user namespaces")]
fn a_store_of_twice_the_limit_is_rewritten_during_a_stalled_backup_and_starts_again() {
    if etcd_is_under_test() {
        return;
    }
    let dir = files::temp_dir();
    let mut cluster = start(&with_limit(dir.path(), LIMIT_BYTES), 1);
    let keys = Keys { key_bytes: 50, value_bytes: 10_000, per_lease: None };
    let count = 2 * LIMIT_BYTES / keys.value_bytes;
    runtime().block_on(async {
        let mut writer = Writer::to(&cluster.members[0]).await;
        writer.write_all(&cluster, &[keys], 0..count).await.expect("there is room");
        let mut maintenance = maintenance_of(&cluster.members[0]).await;
        let mut backup = maintenance.snapshot(SnapshotRequest {}).await.expect("a backup").into_inner();
        let mut bytes = 0;
        for first in (0..count).step_by(1_000) {
            let revision = writer.write_all(&cluster, &[keys], first..first + 1_000).await.expect("there is room");
            writer.kv.compact(CompactionRequest { revision, physical: false }).await.expect("a compaction");
            for _ in 0..30 {
                bytes += backup.message().await.expect("the backup works").expect("a message").blob.len();
            }
        }
        while let Some(message) = backup.message().await.expect("the backup works") {
            bytes += message.blob.len();
        }
        assert!(bytes > 2 * LIMIT_BYTES, "{bytes}");
    });
    check_peaks(&mut cluster, "serving");
    let before = data(&cluster.members[0]);
    cluster.member(0).kill9();
    cluster.member(0).restart();
    assert_eq!(data(&cluster.members[0]), before);
    check_peaks(&mut cluster, "starting");
}

/// Opens watches on a follower, fills the store with a seeded mixture of keys, and makes the follower load a snapshot.
fn check_mixture(seed: u64) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut one_of = |choices: &[usize]| choices[random.next_u64() as usize % choices.len()];
    let kinds = [(); 2].map(|()| Keys {
        key_bytes: one_of(&[16, 70, 200, 1_100]),
        value_bytes: one_of(&[1, 150, 500, 1_500]),
        per_lease: Some(one_of(&[0, 1, 500])).filter(|count| *count > 0),
    });
    let watches = one_of(&[1, 10_000, 50_000]);
    let dir = files::temp_dir();
    let mut cluster = start(&with_limit(dir.path(), LIMIT_BYTES), 3);
    let runtime = runtime();
    let (_stream, refused) = runtime.block_on(watch(&cluster.members[2], watches));
    assert_eq!(refused, 0);
    let mut writer = runtime.block_on(Writer::to(&cluster.members[0]));
    assert_eq!(runtime.block_on(writer.write_all(&cluster, &kinds, 0..usize::MAX)), None);
    let (_more, refused) = runtime.block_on(watch(&cluster.members[2], 100_000));
    assert!(refused > 0, "these watches do not fit");
    cluster.member(2).pause();
    // The leader keeps entries for a follower that has answered recently.
    sleep(Duration::from_secs(6));
    // The small requests use up the messages that the leader sends without an answer, and the large ones its log.
    for key_bytes in [[1].repeat(300), [250_000].repeat(80)].concat() {
        let delete = DeleteRangeRequest { key: vec![b'x'; key_bytes].into(), ..Default::default() };
        runtime.block_on(writer.kv.delete_range(delete)).expect("a deletion is allowed under the alarm");
    }
    cluster.member(2).resume();
    cluster.members[2].wait_logged("applied snapshot");
    assert_eq!(data(&cluster.members[2]), data(&cluster.members[0]));
    check_peaks(&mut cluster, &format!("seed {seed}, {watches} watches, {kinds:?}"));
}

#[test]
#[cfg_attr(any(quick, no_namespaces), ignore = "takes long; needs user namespaces")]
fn no_mixture_of_keys_values_leases_and_watches_takes_a_member_past_its_limit() {
    if !etcd_is_under_test() {
        (1..=4).for_each(check_mixture);
    }
}
