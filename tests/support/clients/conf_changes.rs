//! Clients that change the members of a cluster, and repeat a request until it succeeds.
use crate::support::{
    Address,
    net::{
        grpc::{Channel, origin},
        http::Site,
    },
};
use detcd_node::proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    PutRequest, cluster_client::ClusterClient, kv_client::KvClient,
};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::{Code, Status};

/// The timeout for a conf change. It may have to wait for a leader, for connections, and for killed members to return.
const CONF_CHANGE_BOUND: Duration = Duration::from_secs(60);
/// The timeout of a single request within a conf change.
const CALL_BOUND: Duration = Duration::from_secs(10);

/// Returns the environment variables that `etcdctl member add` prints for a new member.
pub fn joining_variables(address: &Address, members: &[Member]) -> Vec<(String, String)> {
    let pair = |member: &Member| {
        let name = if member.peer_ur_ls.contains(&address.peer_url()) { &address.name } else { &member.name };
        format!("{name}={}", member.peer_ur_ls[0])
    };
    let variables = [
        ("ETCD_NAME", address.name.clone()),
        ("ETCD_INITIAL_CLUSTER", members.iter().map(pair).collect::<Vec<_>>().join(",")),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", address.peer_url()),
        ("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned()),
    ];
    variables.map(|(name, value)| (name.to_owned(), value)).to_vec()
}

pub async fn kv(site: &Site) -> Result<KvClient<Channel>, Status> {
    Ok(KvClient::with_origin(connect(site).await?, origin(site)))
}

async fn cluster(site: &Site) -> Result<ClusterClient<Channel>, Status> {
    Ok(ClusterClient::with_origin(connect(site).await?, origin(site)))
}

async fn connect(site: &Site) -> Result<Channel, Status> {
    Channel::connect(site).await.map_err(|error| Status::unavailable(error.to_string()))
}

pub async fn put(site: &Site, key: &str, value: Vec<u8>) -> Result<(), Status> {
    let request = PutRequest { key: key.to_owned().into(), value: value.into(), ..Default::default() };
    kv(site).await?.put(request).await.map(drop)
}

pub async fn list(site: &Site) -> Result<Vec<Member>, Status> {
    let mut cluster = cluster(site).await?;
    Ok(cluster.member_list(MemberListRequest { linearizable: true }).await?.into_inner().members)
}

/// Removes a member. NotFound counts as a success, because an earlier request with an unknown outcome may have removed
/// the member.
pub async fn remove(sites: &[Site], id: u64) -> Result<(), Status> {
    let once = async |site: &Site| {
        let mut cluster = cluster(site).await?;
        match cluster.member_remove(MemberRemoveRequest { id }).await {
            Err(status) if status.code() != Code::NotFound => Err(status),
            _ => Ok(()),
        }
    };
    until_done(sites, once).await
}

/// Adds a member and returns all members. The error that the URL is in use counts as a success, because an earlier
/// request with an unknown outcome may have added the member.
pub async fn add(sites: &[Site], url: &str, is_learner: bool) -> Result<Vec<Member>, Status> {
    let once = async |site: &Site| {
        let mut cluster = cluster(site).await?;
        let request = MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner };
        match cluster.member_add(request).await {
            Err(status) if !status.message().contains("Peer URLs already exists") => Err(status),
            _ => list(site).await,
        }
    };
    until_done(sites, once).await
}

/// Promotes a learner. The request fails until the learner has caught up. The error that the member is not a learner
/// counts as a success, because an earlier request with an unknown outcome may have promoted it.
pub async fn promote(sites: &[Site], id: u64) -> Result<(), Status> {
    let once = async |site: &Site| match cluster(site).await?.member_promote(MemberPromoteRequest { id }).await {
        // Match the end of the message, because the error for a learner that has not caught up begins with the same
        // words.
        Err(status) if !status.message().ends_with("can only promote a learner member") => Err(status),
        _ => Ok(()),
    };
    until_done(sites, once).await
}

/// Tells the cluster a member's new address.
pub async fn update(sites: &[Site], id: u64, url: &str) -> Result<(), Status> {
    let request = MemberUpdateRequest { id, peer_ur_ls: vec![url.to_owned()] };
    until_done(sites, async |site| cluster(site).await?.member_update(request.clone()).await.map(drop)).await
}

/// Sends a request to one member after the other until it succeeds. Returns the last error after [`CONF_CHANGE_BOUND`].
pub async fn until_done<T>(sites: &[Site], once: impl AsyncFn(&Site) -> Result<T, Status>) -> Result<T, Status> {
    let start = Instant::now();
    let mut sites_in_turn = sites.iter().cycle();
    loop {
        let site = sites_in_turn.next().expect("there is a member");
        let answer = timeout(CALL_BOUND, once(site)).await;
        match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response"))) {
            Err(status) if start.elapsed() > CONF_CHANGE_BOUND => return Err(status),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            done => return done,
        }
    }
}
