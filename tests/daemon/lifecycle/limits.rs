//! Tests the resource limits and leftover flags that etcd's users have in their systemd units and Helm charts.
use detcd_node::proto::etcdserverpb::{PutRequest, RangeRequest};
use detcd_tests::support::{
    Addresses, Certificates, Cluster,
    binaries::detcd,
    clients::calls::{kv, make_leader, put_keys, runtime},
    cluster::{Member, READY_BOUND},
    files, free_port,
    net::http,
    wait,
};
use std::{
    fs,
    net::TcpStream,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};
use tokio::time::timeout;
use tonic::Code;

/// The number of clients that a member must serve at the same time when it is limited to 1,024 open files.
const CLIENTS: usize = 700;
/// The number of additional clients. Together with `CLIENTS`, they exceed the member's limit on open files.
const MORE_CLIENTS: usize = 400;

fn put(bytes: usize) -> PutRequest {
    PutRequest { key: "k".into(), value: vec![b'x'; bytes].into(), ..Default::default() }
}

#[test]
fn a_limit_on_requests_may_be_above_what_members_pass_on() {
    for limit in [100 << 20, u64::MAX] {
        let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(1));
        cluster.member(0).set("max-request-bytes", &limit.to_string());
        cluster.start_all();
        cluster.members[0].wait_logged("requests of more than 64 MiB are refused");
        runtime().block_on(async {
            let mut kv = kv(cluster.members[0].site()).await;
            let refusal = kv.put(put(64 << 20)).await.expect_err("it is too large");
            assert_eq!(refusal.message(), "etcdserver: request is too large");
            assert_eq!(kv.put(put(70 << 20)).await.expect_err("it is too large").code(), Code::ResourceExhausted);
            kv.put(put(8 << 20)).await.expect("it is above only the default");
        });
    }
}

#[test]
fn discovery_by_the_v2_api_stops_only_a_first_start() {
    let mut cluster = Cluster::start(1);
    let member = cluster.member(0);
    put_keys(member.address.client, 1);
    member.stop();
    member.set("initial-cluster", "");
    member.add_env("ETCD_DISCOVERY", &format!("http://{}/token", free_port()));
    member.restart();
    member.wait_logged("ignored the flags for a first start");
    let range = RangeRequest { key: "k0".into(), ..Default::default() };
    let found = runtime().block_on(async { kv(member.site()).await.range(range).await });
    assert_eq!(found.expect("a range").into_inner().count, 1);
    member.stop();
    fs::remove_dir_all(&member.data_dir).expect("its directory");
    member.launch();
    assert_eq!(member.wait_ended(READY_BOUND).and_then(|status| status.code()), Some(1));
    assert!(member.log_text().contains("ETCD_DISCOVERY: discovery by the v2 API is not implemented; use --"));
}

/// Makes the member start with `ulimit -n 1024`. Also raises the limit on open files of the test process, in which the
/// clients run.
fn limit_files(member: &mut Member, dir: &Path) {
    let script = dir.join("limited");
    fs::write(&script, format!("#!/bin/sh\nulimit -n 1024\nexec '{}' \"$@\"\n", detcd().display())).expect("a file");
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("it is ours");
    member.set_binary(&script);
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: both calls get a valid pointer to one limit.
    unsafe {
        assert_eq!(libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit), 0);
        assert_eq!(libc::setrlimit(libc::RLIMIT_NOFILE, &libc::rlimit { rlim_cur: limit.rlim_max, ..limit }), 0);
    }
}

fn snapshots(member: &Member) -> Vec<PathBuf> {
    files::with_extension(&member.data_dir.join("member/snap"), "snap")
}

/// Checks that a leader with a low limit on open files keeps working while more clients connect than it can accept.
fn assert_that_a_full_member_works(mut cluster: Cluster) {
    let dir = files::temp_dir();
    let metrics = free_port();
    limit_files(cluster.member(0), dir.path());
    cluster.member(0).set("listen-metrics-urls", &format!("http://{metrics}"));
    // 64 threads are the default on a machine with 128 cores. Each thread needs file descriptors, too.
    cluster.member(0).set("connection-threads", "64");
    cluster.member(0).set("snapshot-count", "100");
    cluster.start_all();
    let runtime = runtime();
    runtime.block_on(make_leader(&cluster, 0));
    cluster.member(2).kill9();
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let serving = async {
            let mut client = kv(cluster.members[0].site()).await;
            let range = RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
            client.range(range).await.expect("a range");
            client
        };
        let served = runtime.block_on(async { timeout(READY_BOUND, serving).await });
        clients.push(served.unwrap_or_else(|_| panic!("only {number} clients are served")));
    }
    let connect = |_| TcpStream::connect(cluster.members[0].address.client).expect("the kernel keeps it waiting");
    let waiting = Vec::from_iter((0..MORE_CLIENTS).map(connect));
    cluster.members[0].wait_logged("too many connections of clients");

    let before = snapshots(&cluster.members[0]);
    // Write more bytes than a leader keeps in its log for a follower that is down.
    for client in &mut clients[..200] {
        runtime.block_on(client.put(put(50_000))).expect("a put");
    }
    wait::until("the leader writes a checkpoint", || snapshots(&cluster.members[0]) != before);
    cluster.member(2).restart();
    cluster.members[2].catch_up();
    cluster.members[0].wait_logged("sent database snapshot");
    for _ in 0..10 {
        assert_eq!(http::get(metrics, "/livez").expect("this port has room of its own").status, 200);
    }
    assert!(!cluster.members[0].log_text().contains("open files (os error"));

    drop((clients, waiting));
    cluster.catch_up();
}

#[test]
fn a_member_with_1024_files_serves_700_clients_and_its_peers() {
    assert_that_a_full_member_works(Cluster::prepare(&detcd(), &Addresses::reserve(3)));
}

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn a_member_with_1024_files_serves_700_clients_and_its_peers_with_tls() {
    assert_that_a_full_member_works(Cluster::prepare_tls(&detcd(), &Addresses::reserve_tls(3), &Certificates::make()));
}
