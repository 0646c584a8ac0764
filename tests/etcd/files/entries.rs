//! etcd 3.6 and detcd reach the same state from a log with entries that clients cannot cause: entries of older
//! versions, entries that only etcd's leaders propose, and entries that every member rejects.
use bytes::Bytes;
use detcd_core::proto::{
    etcdserverpb::{
        AlarmRequest, AuthStatusRequest, CompactionRequest, DeleteRangeRequest, InternalRaftRequest, LeaseCheckpoint,
        LeaseCheckpointRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, Request,
        RequestHeader, RequestOp, TxnRequest, request_op,
    },
    membershippb::{Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest},
};
use detcd_node::proto::etcdserverpb as api;
use detcd_tests::support::{
    Addresses, Cluster, Kind, ReferenceEtcd,
    clients::calls::runtime,
    net::grpc::{Channel, origin},
};
use prost::Message;

use super::formats;
use crate::etcd::random::differential;

/// The remaining TTL in the lease checkpoint, in seconds.
const CHECKPOINTED: i64 = 1_000;
/// The largest allowed difference between the lease's remaining TTL and its checkpointed TTL, in seconds.
const TTL_SLACK: u64 = 60;

fn put(key: &'static str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: key.into(), lease, ..PutRequest::default() }
}

/// Returns the requests of the log, in order. The revisions are those of [`formats::state_machine`].
fn requests(member: u64) -> Vec<InternalRaftRequest> {
    let lease = formats::LEASE.0;
    let request = InternalRaftRequest::default;
    let put_op = |put| RequestOp { request: Some(request_op::Request::RequestPut(put)) };
    let checkpoint = |id, remaining_ttl| LeaseCheckpoint { id, remaining_ttl };
    let checkpoints = vec![checkpoint(lease, CHECKPOINTED), checkpoint(404, 5)];
    let attributes = Attributes { name: "renamed".to_owned(), client_urls: vec!["http://127.0.0.1:1".to_owned()] };
    let everything = Bytes::from_static(b"\0");
    vec![
        InternalRaftRequest { put: Some(put("/plain", 0)), ..request() },
        InternalRaftRequest { put: Some(put("/no-such-lease", 404)), ..request() },
        InternalRaftRequest { put: Some(PutRequest { ignore_value: true, ..put("/missing", 0) }), ..request() },
        InternalRaftRequest { put: Some(PutRequest { ignore_lease: true, ..put("/leased/0", 0) }), ..request() },
        InternalRaftRequest { lease_checkpoint: Some(LeaseCheckpointRequest { checkpoints }), ..request() },
        InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id: lease, ttl: 5 }), ..request() },
        InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id: 77, ttl: 5_000 }), ..request() },
        InternalRaftRequest { put: Some(put("/moves", 77)), ..request() },
        InternalRaftRequest { put: Some(put("/moves", lease)), ..request() },
        InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: 77 }), ..request() },
        InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: 404 }), ..request() },
        InternalRaftRequest { alarm: Some(AlarmRequest::default()), ..request() },
        InternalRaftRequest { auth_status: Some(AuthStatusRequest {}), ..request() },
        InternalRaftRequest {
            range: Some(RangeRequest { key: everything.clone(), range_end: everything, ..RangeRequest::default() }),
            ..request()
        },
        InternalRaftRequest { txn: Some(TxnRequest::default()), ..request() },
        InternalRaftRequest {
            txn: Some(TxnRequest {
                success: vec![put_op(put("/txn/a", lease)), put_op(put("/txn/b", 0))],
                ..TxnRequest::default()
            }),
            ..request()
        },
        InternalRaftRequest {
            delete_range: Some(DeleteRangeRequest { key: "/absent".into(), ..DeleteRangeRequest::default() }),
            ..request()
        },
        InternalRaftRequest { compaction: Some(CompactionRequest { revision: 1_200, physical: true }), ..request() },
        InternalRaftRequest { compaction: Some(CompactionRequest { revision: 900, physical: false }), ..request() },
        InternalRaftRequest { compaction: Some(CompactionRequest { revision: 90_000, physical: false }), ..request() },
        InternalRaftRequest {
            cluster_member_attr_set: Some(ClusterMemberAttrSetRequest {
                member_id: member,
                member_attributes: Some(attributes),
            }),
            ..request()
        },
        InternalRaftRequest {
            cluster_version_set: Some(ClusterVersionSetRequest { ver: "3.6.0".to_owned() }),
            ..request()
        },
    ]
}

/// Encodes the requests as log entries. Half of them have a header, and the others have only the id that old versions
/// wrote.
fn entries(member: u64) -> Vec<Bytes> {
    let encode = |(number, mut request): (usize, InternalRaftRequest)| {
        let id = number as u64 + 1;
        match number % 2 {
            0 => request.header = Some(RequestHeader { id, username: "alice".to_owned(), auth_revision: 0 }),
            _ => request.id = id,
        }
        request.encode_to_vec().into()
    };
    let mut entries: Vec<Bytes> = requests(member).into_iter().enumerate().map(encode).collect();
    // Add the empty entry that a new leader appends, and the entry that etcd 3.5 writes instead of
    // `cluster_version_set`.
    let version = Request {
        id: Some(9),
        method: Some("PUT".to_owned()),
        path: Some("/0/version".to_owned()),
        val: Some("3.6.0".to_owned()),
        ..Request::default()
    };
    entries.extend([Bytes::new(), version.encode_to_vec().into()]);
    entries
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn etcd_and_detcd_make_the_same_of_entries_that_no_client_causes() {
    let reference = ReferenceEtcd::find();
    // Both data directories belong to the same member, so the two servers run one after the other.
    let addresses = Addresses::reserve(1);
    let state_machine = formats::state_machine(&addresses, "3.6.0");
    let member = state_machine.membership.members().next().expect("a member").id;
    let [expected, found] = [Kind::Etcd36, Kind::Detcd].map(|kind| {
        let mut cluster = Cluster::prepare(&reference.server(kind), &addresses);
        formats::write_data_directory(&cluster.members[0].data_dir, &state_machine, entries(member.0));
        cluster.start_all();
        let client = addresses.members[0].client;
        runtime().block_on(async {
            let state = differential::state(client).await;
            let channel = Channel::connect(client).await.expect("a connection");
            let mut kv = api::kv_client::KvClient::with_origin(channel.clone(), origin(client));
            let everything = Bytes::from_static(b"\0");
            let range = api::RangeRequest { key: everything.clone(), range_end: everything, ..Default::default() };
            let keys = kv.range(range).await.expect("a range").into_inner().kvs;
            let mut leases = api::lease_client::LeaseClient::with_origin(channel, origin(client));
            let request = api::LeaseTimeToLiveRequest { id: formats::LEASE.0, keys: true };
            let mut lease = leases.lease_time_to_live(request).await.expect("a lease").into_inner();
            lease.keys.sort();
            assert!(lease.ttl.abs_diff(CHECKPOINTED) <= TTL_SLACK, "{kind:?}: {} s left", lease.ttl);
            (state, keys, lease.keys)
        })
    });
    assert_eq!(found.0, expected.0);
    assert_eq!(found, expected);
}
