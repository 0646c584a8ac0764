//! In a mixed cluster, none of detcd's responses or limits harms a member that runs etcd.
use super::{
    etcd,
    relay::{Relay, Rule},
};
use detcd_node::proto::etcdserverpb::{LeaseKeepAliveRequest, lease_client::LeaseClient};
use detcd_tests::support::{
    Addresses, Certificates, Cluster,
    binaries::detcd,
    clients::{
        auth::call,
        calls::{make_leader, member_id, runtime},
    },
    files,
    net::{
        grpc::{Channel, origin},
        http::{self, Site},
    },
    wait,
};
use prost::encoding::encode_varint;
use serde_json::json;
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};
use tokio::task::JoinSet;
use tonic::codegen::tokio_stream;

const CLIENTS: usize = 600;
const LEASE: i64 = 7;
const TTL: i64 = 600;

/// Starts the cluster and grants a lease. Member 0 runs `program` and leads, and the others run etcd.
fn start(mut cluster: Cluster, program: &Path) -> Cluster {
    cluster.member(0).set_binary(program);
    cluster.start_all();
    runtime().block_on(make_leader(&cluster, 0));
    call(&cluster.members[0].site(), "", "lease/grant", json!({ "ID": LEASE, "TTL": TTL })).expect("a lease");
    cluster
}

/// Renews the lease, and returns its TTL or the error.
async fn renew(site: Site, channel: Channel) -> Result<i64, String> {
    let requests = tokio_stream::iter([LeaseKeepAliveRequest { id: LEASE }]);
    let answer = async {
        let mut client = LeaseClient::with_origin(channel, origin(site));
        let mut answers = client.lease_keep_alive(requests).await?.into_inner();
        let answer = answers.message().await?;
        // Read the stream to its end, because the client's HTTP/2 library closes a connection that gets too many frames
        // for dropped streams.
        answers.message().await.map(|_| answer)
    };
    answer.await.map(|answer| answer.expect("an answer").ttl).map_err(|status| status.message().to_owned())
}

/// Lets all clients renew the lease at once through a follower, three times. In the first round the leader is paused.
fn assert_that_all_renew(cluster: &mut Cluster) {
    let runtime = runtime();
    let site = cluster.members[1].site();
    let channel = runtime.block_on(Channel::connect(&site)).expect("a connection");
    for round in 0..3 {
        let mut renewals = JoinSet::new();
        if round == 0 {
            cluster.member(0).pause();
        }
        for _ in 0..CLIENTS {
            renewals.spawn_on(renew(site.clone(), channel.clone()), runtime.handle());
        }
        if round == 0 {
            thread::sleep(Duration::from_millis(500));
            cluster.member(0).resume();
        }
        let mut failed = runtime.block_on(renewals.join_all());
        failed.retain(|answer| *answer != Ok(TTL));
        assert!(failed.is_empty(), "round {round}: {} have failed, such as {:?}", failed.len(), failed[0]);
    }
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn hundreds_of_clients_renew_at_once_through_a_follower() {
    let Some(etcd) = etcd() else { return };
    assert_that_all_renew(&mut start(Cluster::prepare(&etcd, &Addresses::reserve(3)), &detcd()));
    let with_tls = Cluster::prepare_tls(&etcd, &Addresses::reserve_tls(3), &Certificates::make());
    assert_that_all_renew(&mut start(with_tls, &detcd()));
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn they_also_renew_if_the_leader_has_room_for_few_connections() {
    let Some(etcd) = etcd() else { return };
    let dir = files::temp_dir();
    let limited = dir.path().join("limited");
    fs::write(&limited, format!("#!/bin/sh\nulimit -n 1024\nexec '{}' \"$@\"\n", detcd().display())).expect("a file");
    fs::set_permissions(&limited, fs::Permissions::from_mode(0o755)).expect("it is ours");
    let mut cluster = start(Cluster::prepare(&etcd, &Addresses::reserve(3)), &limited);
    assert_that_all_renew(&mut cluster);
    let idle: Vec<_> = (0..150).map(|_| std::net::TcpStream::connect(cluster.members[0].address.peer)).collect();
    cluster.members[0].wait_logged("too many connections of peers");
    drop(idle);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_leader_that_comes_back_without_its_data_ends_no_lease() {
    let Some(etcd) = etcd() else { return };
    let mut cluster = start(Cluster::prepare(&etcd, &Addresses::reserve(3)), &detcd());
    let leader = cluster.member(0);
    leader.kill9();
    fs::remove_dir_all(&leader.data_dir).expect("its directory");
    leader.set("initial-cluster-state", "existing");
    leader.launch();
    wait::until("it listens", || http::get(leader.address.peer, "/members").is_ok());
    let site = cluster.members[1].site();
    let renewal = async { renew(site.clone(), Channel::connect(&site).await.expect("a connection")).await };
    assert_eq!(runtime().block_on(renewal), Ok(TTL));
}

/// An etcd member that has just lost the leadership forwards a read to the new leader, which runs detcd. Two relays
/// provoke this: one refuses the old leader's Raft stream to the detcd member, and the other delays detcd's stream to
/// the third member, which therefore learns of the new leader late.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_former_leader_survives_a_read_that_it_passes_on() {
    let Some(etcd) = etcd() else { return };
    let mut cluster = Cluster::prepare(&etcd, &Addresses::reserve(3));
    let [former, next] = [0, 2].map(|number| Relay::before(cluster.member(number)));
    cluster.member(2).set_binary(&detcd());
    cluster.start_all();
    let runtime = runtime();
    let [_, reader, of_detcd] = [0, 1, 2].map(|number| runtime.block_on(member_id(&cluster.members[number])));
    former.add(format!("/raft/stream/message/{of_detcd:x}"), Rule::Refuse);
    next.add(format!("/raft/stream/message/{reader:x}"), Rule::Delay(Duration::from_millis(200)));
    cluster.member(2).stop();
    cluster.member(2).restart();
    // These bytes are the start of a Raft `MsgReadIndex`, with `to` set to the detcd member and `from` to `reader`.
    let mut passed_on = vec![0x08, 0x0f, 0x10];
    encode_varint(of_detcd, &mut passed_on);
    passed_on.push(0x18);
    encode_varint(reader, &mut passed_on);
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let end = std::time::Instant::now() + wait::BOUND;
            while !is_over.load(Relaxed) && std::time::Instant::now() < end {
                // The read may fail, because the leader changes.
                let _ = call(&cluster.members[1].site(), "", "kv/range", json!({ "key": "aw==" }));
            }
        });
        wait::until("the former leader has passed a read on", || {
            [0, 2].into_iter().for_each(|number| runtime.block_on(make_leader(&cluster, number)));
            next.has_passed_on(&passed_on)
        });
        is_over.store(true, Relaxed);
    });
    assert_eq!(cluster.member(0).wait_ended(Duration::from_secs(2)), None);
    assert!(!cluster.members[0].log_text().contains("permanently removed"));
}
