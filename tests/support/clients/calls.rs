//! The gRPC calls that many tests make, and a runtime for them.
use super::conf_changes::until_done;
use crate::support::{
    Cluster,
    cluster::Member,
    net::{
        grpc::{Channel, origin},
        http::Site,
    },
};
use detcd_node::proto::etcdserverpb::{
    MoveLeaderRequest, PutRequest, StatusRequest, kv_client::KvClient, maintenance_client::MaintenanceClient,
};
use std::net::SocketAddr;
use tokio::runtime::{Builder, Runtime};
use tonic::Code;

/// The largest response that a client accepts. A read of all keys must fit into it.
const ANSWER_BYTES_MAX: usize = 64 << 20;

pub fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

/// Puts the keys k0, k1 and so on, one after the other. A put can be lost when the leader or a connection fails, which
/// the member reports as a timeout. Each put is therefore tried up to three times.
pub fn put_keys(member: SocketAddr, count: usize) {
    runtime().block_on(async {
        let channel = Channel::connect(member).await.expect("a connection");
        let mut kv = KvClient::with_origin(channel, origin(member));
        for number in 0..count {
            let request = PutRequest { key: format!("k{number}").into(), value: "v".into(), ..Default::default() };
            let mut attempts = 1;
            while let Err(status) = kv.put(request.clone()).await {
                assert!(status.code() == Code::Unavailable && attempts < 3, "attempt {attempts}: {status}");
                attempts += 1;
            }
        }
    });
}

pub async fn kv(site: Site) -> KvClient<Channel> {
    let channel = Channel::connect(&site).await.expect("a connection");
    KvClient::with_origin(channel, origin(&site)).max_decoding_message_size(ANSWER_BYTES_MAX)
}

pub async fn maintenance_of(member: &Member) -> MaintenanceClient<Channel> {
    let channel = Channel::connect(member.site()).await.expect("a connection");
    MaintenanceClient::with_origin(channel, origin(member.site()))
}

pub async fn member_id(member: &Member) -> u64 {
    let status = maintenance_of(member).await.status(StatusRequest {}).await.expect("a status").into_inner();
    status.header.expect("a header").member_id
}

/// Returns a client of the member that leads.
async fn leader(cluster: &Cluster) -> MaintenanceClient<Channel> {
    let sites: Vec<_> = cluster.members.iter().map(Member::site).collect();
    let found = until_done(&sites, async |site| {
        let mut client = MaintenanceClient::with_origin(Channel::connect(site).await?, origin(site));
        let status = client.status(StatusRequest {}).await?.into_inner();
        let leads = status.leader == status.header.expect("a header").member_id;
        if leads { Ok(client) } else { Err(tonic::Status::unavailable("it does not lead")) }
    });
    found.await.expect("a member leads")
}

/// Transfers the leadership to the member with this number, and waits until all members have caught up with it.
pub async fn make_leader(cluster: &Cluster, number: usize) {
    let target_id = member_id(&cluster.members[number]).await;
    cluster.catch_up();
    let moved = leader(cluster).await.move_leader(MoveLeaderRequest { target_id }).await;
    moved.expect("the leader transfers its leadership");
    cluster.catch_up();
}
