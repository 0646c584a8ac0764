//! `/metrics` has etcd's metrics, with their types and labels, because programs collect metrics by lists of names.
use detcd_node::proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DefragmentRequest, DeleteRangeRequest, HashKvRequest, HashRequest,
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, MemberPromoteRequest, PutRequest, RangeRequest,
    RequestOp, SnapshotRequest, TxnRequest, WatchCreateRequest, WatchRequest, cluster_client::ClusterClient,
    lease_client::LeaseClient, request_op::Request, watch_client::WatchClient, watch_request::RequestUnion,
};
use detcd_tests::support::{
    Addresses, Cluster, Kind, ReferenceEtcd,
    clients::calls::{kv, maintenance_of, make_leader, put_keys, runtime},
    net::{
        grpc::{Channel, origin},
        http,
    },
    wait,
};
use std::collections::{BTreeMap, BTreeSet};
use tonic::codegen::tokio_stream;

/// The metrics of etcd that detcd lacks, each with the reason. A star matches any suffix.
const EXCEPTIONS: &[(&str, &str)] = &[
    ("go_*", "there is no Go runtime"),
    ("etcd_server_go_version", "there is no Go runtime"),
    ("etcd_grpc_proxy_*", "there is no gRPC proxy"),
    ("etcd_debugging_store_*", "there is no store of etcd 2"),
    ("etcd_disk_backend_defrag_duration_seconds", "there is nothing to defragment"),
    ("etcd_disk_defrag_inflight", "there is nothing to defragment"),
    ("etcd_mvcc_db_open_read_transactions", "reads need no transaction"),
    ("etcd_debugging_disk_backend_commit_*", "the store is in memory"),
    ("etcd_disk_wal_write_duration_seconds", "a record is written and synced in one operation"),
    ("etcd_server_apply_duration_seconds", "many entries are applied in one step: detcd_driver_step_seconds"),
    ("etcd_debugging_snap_save_*", "a snapshot is written in pieces, between other work"),
    ("etcd_debugging_mvcc_db_compaction_*", "a compaction is spread over many steps"),
    ("etcd_debugging_mvcc_index_compaction_*", "a compaction is spread over many steps"),
    ("etcd_debugging_mvcc_pending_events_total", "events are made when the client has room for them"),
    ("etcd_debugging_mvcc_slow_watcher_total", "watches that lag behind are counted in groups"),
    ("etcd_debugging_lease_ttl_total", "a lease keeps its time to live, and nothing counts them"),
];

/// The type of a metric, and the names of its labels.
type Shape = (String, BTreeSet<String>);

#[test]
#[cfg_attr(no_etcd, ignore = "needs etcd: run tests/reference-etcd/build.sh")]
fn every_metric_of_etcd_is_there_or_has_a_reason() {
    let reference = ReferenceEtcd::find();
    let addresses = Addresses::reserve(3);
    let used = |kind| {
        let mut cluster = Cluster::prepare(&reference.server(kind), &addresses);
        for member in &mut cluster.members {
            member.set("metrics", "extensive");
            member.set("snapshot-count", "10");
            if kind == Kind::Etcd36 {
                member.set("experimental-snapshot-catchup-entries", "5");
            }
        }
        cluster.start_all();
        use_everything(&mut cluster);
        cluster
    };
    let etcd = metrics(&used(Kind::Etcd36));
    let cluster = used(Kind::Detcd);
    // Some events are counted after their effects can be seen.
    wait::until_ok(|| compare(&etcd, &metrics(&cluster)));
    let detcd = metrics(&cluster);
    for (pattern, reason) in EXCEPTIONS {
        assert!(etcd.keys().any(|name| matches(pattern, name)), "etcd has no {pattern} either");
        assert!(!detcd.keys().any(|name| matches(pattern, name)), "detcd has {pattern}, although {reason}");
    }
}

fn compare(etcd: &BTreeMap<String, Shape>, detcd: &BTreeMap<String, Shape>) -> Result<(), String> {
    let is_exception = |name: &str| EXCEPTIONS.iter().any(|(pattern, _)| matches(pattern, name));
    let all = etcd.iter().map(|(name, shape)| (name, shape, detcd.get(name)));
    let wrong: Vec<_> = all.filter(|(name, shape, ours)| *ours != Some(*shape) && !is_exception(name)).collect();
    if wrong.is_empty() { Ok(()) } else { Err(format!("name, type and labels in etcd, and in detcd: {wrong:#?}")) }
}

fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start))
}

/// The metrics of all members.
fn metrics(cluster: &Cluster) -> BTreeMap<String, Shape> {
    let mut metrics = BTreeMap::<_, Shape>::new();
    for member in &cluster.members {
        let text = http::get(member.site(), "/metrics").expect("metrics").body;
        let mut name = String::new();
        for line in text.lines() {
            if let Some(head) = line.strip_prefix("# TYPE ") {
                let (metric, kind) = head.split_once(' ').expect("a name and a type");
                name = metric.to_owned();
                metrics.entry(name.clone()).or_default().0 = kind.to_owned();
            } else if !line.starts_with('#') {
                assert!(line.starts_with(&name), "{line} stands under {name}");
                let labels = line.split_once('{').map_or("", |(_, labels)| labels);
                let labels = labels.split("\",").filter_map(|label| Some(label.split_once("=\"")?.0.to_owned()));
                metrics.get_mut(&name).expect("it has a type").1.extend(labels);
            }
        }
    }
    metrics
}

/// Causes events of every kind, because some metrics appear only after their first event.
fn use_everything(cluster: &mut Cluster) {
    runtime().block_on(call_everything(cluster));
    for path in ["/livez", "/readyz", "/health"] {
        assert_eq!(http::get(cluster.members[0].site(), path).expect("an answer").status, 200);
    }
    // After missing these writes, this member needs a snapshot.
    cluster.member(2).kill9();
    put_keys(cluster.members[0].address.client, 30);
    cluster.start_all();
    runtime().block_on(async {
        let alarm = AlarmRequest { action: 1, member_id: 1, alarm: 1 };
        maintenance_of(&cluster.members[0]).await.alarm(alarm).await.expect("an alarm");
    });
}

async fn call_everything(cluster: &Cluster) {
    // Only the leader counts some calls. The member that is killed later would lose them.
    make_leader(cluster, 0).await;
    let client = cluster.members[0].address.client;
    let channel = Channel::connect(client).await.expect("a connection");
    let mut kv = kv(cluster.members[0].site()).await;
    let put = || PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    let range = || RangeRequest { key: "k".into(), ..Default::default() };
    let txn = |requests: [Request; 2]| TxnRequest {
        success: requests.map(|request| RequestOp { request: Some(request) }).into(),
        ..Default::default()
    };
    kv.put(put()).await.expect("a put");
    kv.range(range()).await.expect("a range");
    kv.txn(txn([Request::RequestPut(put()), Request::RequestRange(range())])).await.expect("a transaction");
    kv.txn(txn([range(), range()].map(Request::RequestRange))).await.expect("a transaction");
    kv.delete_range(DeleteRangeRequest { key: "k".into(), ..Default::default() }).await.expect("a delete");
    kv.compact(CompactionRequest { revision: 2, physical: true }).await.expect("a compaction");

    let mut leases = LeaseClient::with_origin(channel.clone(), origin(client));
    let id = leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 7 }).await.expect("a lease").into_inner().id;
    let renewals = tokio_stream::once(LeaseKeepAliveRequest { id });
    let mut renewed = leases.lease_keep_alive(renewals).await.expect("a stream").into_inner();
    renewed.message().await.expect("an answer");
    leases.lease_revoke(LeaseRevokeRequest { id }).await.expect("a revocation");

    let create = WatchCreateRequest { key: "k".into(), start_revision: 3, ..Default::default() };
    let create = tokio_stream::once(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let mut watch = WatchClient::with_origin(channel.clone(), origin(client)).watch(create).await.expect("a watch");
    while watch.get_mut().message().await.expect("a response").expect("events").events.is_empty() {}

    let mut maintenance = maintenance_of(&cluster.members[0]).await;
    maintenance.hash(HashRequest {}).await.expect("a hash");
    maintenance.hash_kv(HashKvRequest::default()).await.expect("a hash");
    maintenance.defragment(DefragmentRequest {}).await.expect("an answer");
    let mut snapshot = maintenance.snapshot(SnapshotRequest {}).await.expect("a snapshot").into_inner();
    while snapshot.message().await.expect("a part").is_some() {}

    let mut members = ClusterClient::with_origin(channel, origin(client));
    members.member_promote(MemberPromoteRequest { id: 1 }).await.expect_err("there is no such member");
}
