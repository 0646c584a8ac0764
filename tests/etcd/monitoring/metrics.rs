//! `/metrics` has etcd's metrics, with their types and labels, because programs collect metrics by lists of names.
use detcd_node::proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DefragmentRequest, DeleteRangeRequest, HashKvRequest, HashRequest,
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, MemberPromoteRequest, PutRequest, RangeRequest,
    RequestOp, SnapshotRequest, TxnRequest, WatchCreateRequest, WatchRequest, cluster_client::ClusterClient,
    lease_client::LeaseClient, request_op::Request, watch_client::WatchClient, watch_request::RequestUnion,
};
use detcd_tests::support::{
    Addresses, Cluster, Kind, ReferenceEtcd,
    clients::{
        auth::call,
        calls::{kv, maintenance_of, make_leader, member_id, put_keys, runtime},
    },
    net::{
        grpc::{Channel, origin},
        http,
    },
    wait,
};
use serde_json::{Value, json};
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
    ("etcd_debugging_lease_ttl_total", "a lease keeps its time to live, and nothing counts them"),
];

/// The type of a metric, and the names of its labels.
type Shape = (String, BTreeSet<String>);

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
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
    // Retry the comparison, because some metrics are updated only after the client has seen the effect of the event.
    wait::until_ok(|| compare(&etcd, &metrics(&cluster)));
    let detcd = metrics(&cluster);
    for (pattern, reason) in EXCEPTIONS {
        assert!(etcd.keys().any(|name| matches(pattern, name)), "etcd has no {pattern} either");
        assert!(!detcd.keys().any(|name| matches(pattern, name)), "detcd has {pattern}, although {reason}");
    }
}

/// Each series must have the same label values as in etcd, because queries select by them. It must also appear as early
/// as it does in etcd, because `rate()` misses the first event of a new series.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn every_series_of_etcd_is_there_from_the_same_moment_on() {
    let reference = ReferenceEtcd::find();
    let addresses = Addresses::reserve(3);
    let mut expected = Vec::new();
    for kind in [Kind::Etcd36, Kind::Detcd] {
        let mut cluster = Cluster::prepare(&reference.server(kind), &addresses);
        cluster.members.iter_mut().for_each(|member| member.set("metrics", "extensive"));
        let steps: [&dyn Fn(&mut Cluster); 3] =
            [&Cluster::start_all, &|cluster| call_and_probe(cluster), &remove_things];
        for (number, step) in steps.into_iter().enumerate() {
            step(&mut cluster);
            if kind == Kind::Etcd36 {
                expected.push(series(&cluster));
                continue;
            }
            wait::until_ok(|| {
                let missing = Vec::from_iter(expected[number].difference(&series(&cluster)).cloned());
                let first = &missing[..missing.len().min(30)];
                if missing.is_empty() {
                    Ok(())
                } else {
                    Err(format!("step {number} lacks {}: {first:#?}", missing.len()))
                }
            });
        }
    }
}

/// Returns the series in the first member's `/metrics`, as names with labels. The value is included only for metrics
/// that describe a state, such as alarms.
fn series(cluster: &Cluster) -> BTreeSet<String> {
    const STATES: [&str; 3] =
        ["etcd_network_known_peers", "etcd_debugging_server_alarms", "etcd_server_feature_enabled"];
    let text = http::get(cluster.members[0].site(), "/metrics").expect("metrics").body;
    // Skip the network series of peers that are not members. etcd keeps the series of removed members, and counts the
    // heartbeats of its streams under the member id 0.
    let known = text.lines().filter_map(|line| line.strip_prefix("etcd_network_known_peers")?.split_once("Remote="));
    let no_members = Vec::from_iter(known.filter_map(|(_, rest)| rest.strip_suffix("} 0")).chain(["\"0\""]));
    let series = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let name = line.split(['{', ' ']).next()?;
        let metric = ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name);
        let is_of_no_member = name.starts_with("etcd_network_")
            && !STATES.contains(&name)
            && no_members.iter().any(|id| line.contains(id));
        if is_of_no_member || EXCEPTIONS.iter().any(|(pattern, _)| matches(pattern, metric)) {
            return None;
        }
        Some(if STATES.contains(&name) { line } else { line.rsplit_once(' ')?.0 }.to_owned())
    });
    series.collect()
}

fn call_and_probe(cluster: &Cluster) {
    runtime().block_on(call_everything(cluster));
    for path in ["/livez", "/readyz", "/health"] {
        assert_eq!(http::get(cluster.members[0].site(), path).expect("an answer").status, 200);
    }
}

/// Raises and disarms an alarm, and removes a member.
fn remove_things(cluster: &mut Cluster) {
    let site = cluster.members[0].site();
    let change = |path, request: Value| wait::until_ok(|| call(&site, "", path, request.clone()).map(drop));
    for action in ["ACTIVATE", "DEACTIVATE"] {
        change("maintenance/alarm", json!({ "action": action, "memberID": 1, "alarm": "NOSPACE" }));
    }
    let id = runtime().block_on(member_id(&cluster.members[2]));
    change("cluster/member/remove", json!({ "ID": id.to_string() }));
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_client_that_reads_nothing_has_a_slow_watch_and_pending_events() {
    let reference = ReferenceEtcd::find();
    for kind in [Kind::Etcd36, Kind::Detcd] {
        let cluster = Cluster::start_kind(kind, &reference, &Addresses::reserve(1));
        let site = cluster.members[0].site();
        let gauge = |name| http::metric(&site, &format!("etcd_debugging_mvcc_{name}_total")).expect(name);
        let runtime = runtime();
        let channel = runtime.block_on(Channel::connect(&site)).expect("a connection");
        // Only the first watch will become slow. The other two watch another key and a future revision, so they never
        // miss an event.
        let creates = [("k", 0), ("other", 0), ("k", 1_000_000)].map(|(key, start_revision)| {
            let create = WatchCreateRequest { key: key.into(), start_revision, ..Default::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        });
        let mut client = WatchClient::with_origin(channel, origin(&site)).max_decoding_message_size(usize::MAX);
        let mut watch = runtime.block_on(client.watch(tokio_stream::iter(creates))).expect("a watch").into_inner();
        let mut next = || runtime.block_on(watch.message()).expect("a response").expect("the stream lasts");
        assert!((0..3).all(|_| next().created));
        let mut kv = runtime.block_on(kv(site.clone()));
        let put = PutRequest { key: "k".into(), value: vec![0; 64 << 10].into(), ..Default::default() };
        let mut events = 0;
        wait::until("the watch is slow", || {
            (0..10).for_each(|_| drop(runtime.block_on(kv.put(put.clone())).expect("a put")));
            events += 10;
            gauge("slow_watcher") > 0.0
        });
        assert_eq!(gauge("slow_watcher"), 1.0, "{kind:?}");
        assert!((1.0..=events as f64).contains(&gauge("pending_events")), "{kind:?}");
        while events > 0 {
            events -= next().events.len();
        }
        wait::until("both are 0 again", || gauge("slow_watcher") == 0.0 && gauge("pending_events") == 0.0);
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

/// Returns the metrics of all members.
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
    call_and_probe(cluster);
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
    // Member 0 must lead. Some calls are counted only by the leader, and another member might lose these counts when
    // the test kills it later.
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
    let id = member_id(&cluster.members[1]).await;
    members.member_promote(MemberPromoteRequest { id }).await.expect_err("it is no learner");
}
