//! An operator's mistake with a data directory loses no acknowledged write, because the misconfigured member stops.
use detcd_node::proto::etcdserverpb::{MemberAddRequest, cluster_client::ClusterClient};
use detcd_tests::support::{
    Address, Cluster,
    clients::calls::{put_keys, runtime},
    net::{
        grpc::{Channel, origin},
        http,
    },
    wait,
};
use std::{
    fs,
    net::TcpStream,
    path::Path,
    time::{Duration, Instant},
};

const STOPS_WITHIN: Duration = Duration::from_secs(20);

/// Waits until the member exits by itself, and checks that it has logged `reason`.
#[track_caller]
fn stops(cluster: &mut Cluster, member: usize, reason: &str) {
    let status = cluster.member(member).wait_ended(STOPS_WITHIN);
    let log = cluster.member(member).log_text();
    assert_eq!(status.and_then(|status| status.code()), Some(1), "{log}");
    assert!(log.contains(reason), "{log}");
}

/// Starts three members, and waits until each knows the identity of every data directory. The wait is needed because
/// two followers can serve before they have talked to each other.
fn members_that_have_met() -> Cluster {
    let cluster = Cluster::start(3);
    for member in &cluster.members {
        let known = || http::get(member.address.peer, "/members").ok()?.headers.remove("x-detcd-identities");
        wait::until("the members have met", || known().is_some_and(|known| known.split(',').count() == 3));
    }
    cluster
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("the directory exists").flatten() {
        let (path, copied) = (entry.path(), to.join(entry.file_name()));
        if path.is_dir() {
            copy(&path, &copied);
        } else {
            fs::copy(path, copied).expect("the disk has room");
        }
    }
}

/// While n2 is down, n1 and n3 acknowledge writes. Then n3 loses its disk and n1 goes down. If n3 voted, it and n2
/// could elect a leader that lacks those writes.
#[test]
fn a_member_with_an_empty_disk_and_its_old_flags_does_not_vote() {
    let mut cluster = members_that_have_met();
    cluster.member(1).kill9();
    put_keys(cluster.member(0).address.client, 8);
    cluster.member(0).kill9();
    cluster.member(2).kill9();
    fs::remove_dir_all(&cluster.member(2).data_dir).expect("the data directory can be removed");
    cluster.member(1).launch();
    let peer = cluster.member(1).address.peer;
    let begun = Instant::now();
    while TcpStream::connect(peer).is_err() {
        assert!(begun.elapsed() < STOPS_WITHIN, "the member does not listen for its peers");
        std::thread::sleep(Duration::from_millis(10));
    }
    cluster.member(2).launch();
    stops(&mut cluster, 2, "has run before");
    assert!(!cluster.member(2).data_dir.join("member/wal").exists(), "it wrote a log");
    cluster.member(0).launch();
    cluster.member(0).wait_ready();
    put_keys(cluster.member(0).address.client, 1);
}

#[test]
fn an_old_backup_in_one_member_is_recognised() {
    let mut cluster = Cluster::start(3);
    cluster.member(2).stop();
    let (data_dir, backup) = (cluster.member(2).data_dir.clone(), cluster.member(2).data_dir.with_extension("backup"));
    copy(&data_dir, &backup);
    cluster.member(2).restart();
    put_keys(cluster.member(2).address.client, 8);
    cluster.member(2).kill9();
    fs::remove_dir_all(&data_dir).expect("the data directory can be removed");
    fs::rename(&backup, &data_dir).expect("the backup can be put back");
    cluster.member(2).launch();
    stops(&mut cluster, 2, "a newer copy of its data directory");
    put_keys(cluster.member(0).address.client, 1);
}

#[test]
fn a_copy_of_another_members_directory_is_recognised() {
    let mut cluster = Cluster::start(3);
    cluster.member(1).kill9();
    cluster.member(2).stop();
    let (from, to) = (cluster.member(2).data_dir.clone(), cluster.member(1).data_dir.clone());
    fs::remove_dir_all(&to).expect("the data directory can be removed");
    copy(&from, &to);
    cluster.member(2).restart();
    cluster.member(1).launch();
    stops(&mut cluster, 1, "was the directory copied from another machine?");
    put_keys(cluster.member(2).address.client, 1);
}

/// The operator has forgotten `--initial-cluster-state existing`. etcd would wait forever in a cluster of its own.
#[test]
fn a_new_member_does_not_start_a_cluster_of_its_own() {
    let mut cluster = Cluster::start(1);
    let (old, new) = (cluster.member(0).address.clone(), Address::reserve("m1", false));
    let members = [&old, &new].map(|address| format!("{}={}", address.name, address.peer_url())).join(",");
    let flags = [
        ("ETCD_NAME", new.name.clone()),
        ("ETCD_INITIAL_CLUSTER", members),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", new.peer_url()),
    ];
    let flags = flags.map(|(name, value)| (name.to_owned(), value));
    cluster.add(&new, &flags).launch();
    stops(&mut cluster, 1, "belongs to another cluster already");
    assert!(!cluster.member(1).data_dir.join("member/wal").exists(), "it wrote a log");
    put_keys(old.client, 1);
}

/// The member joined an existing cluster, which assigned its id. When it starts with the flags for a new cluster, it
/// derives a different id, which the other members do not know.
#[test]
fn an_added_member_that_lost_its_disk_does_not_start_a_cluster_of_its_own() {
    let mut cluster = Cluster::start(1);
    let (old, new) = (cluster.member(0).address.clone(), Address::reserve("m1", false));
    runtime().block_on(async {
        let (channel, origin) = (Channel::connect(old.client).await.expect("a connection"), origin(old.client));
        let add = MemberAddRequest { peer_ur_ls: vec![new.peer_url()], is_learner: true };
        ClusterClient::with_origin(channel, origin).member_add(add).await.expect("a learner can be added");
    });
    let members = [&old, &new].map(|address| format!("{}={}", address.name, address.peer_url())).join(",");
    let flags = [
        ("ETCD_NAME", new.name.clone()),
        ("ETCD_INITIAL_CLUSTER", members),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", new.peer_url()),
        ("ETCD_INITIAL_CLUSTER_STATE", "existing".to_owned()),
    ];
    let flags = flags.map(|(name, value)| (name.to_owned(), value));
    cluster.add(&new, &flags).restart();
    cluster.member(1).kill9();
    fs::remove_dir_all(&cluster.member(1).data_dir).expect("the data directory can be removed");
    cluster.member(1).add_env("ETCD_INITIAL_CLUSTER_STATE", "new");
    cluster.member(1).launch();
    stops(&mut cluster, 1, "belongs to another cluster already");
}

/// The operator has set the cluster up again from scratch, but forgot one machine, which still runs a member of the old
/// cluster.
#[test]
fn a_member_of_an_older_cluster_does_not_prevent_a_new_one() {
    let mut cluster = Cluster::start(3);
    // The third member will stay in the old cluster. It must first learn that the other two members have run.
    cluster.catch_up();
    for member in 0..2 {
        cluster.member(member).stop();
        fs::remove_dir_all(&cluster.member(member).data_dir).expect("the data directory can be removed");
        cluster.member(member).set("initial-cluster-token", "second");
    }
    for member in 0..2 {
        cluster.member(member).launch();
    }
    cluster.member(0).wait_ready();
    put_keys(cluster.member(0).address.client, 1);
}
