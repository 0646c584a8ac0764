//! Tests members that restart at a new address before an operator has updated it in the cluster.
use detcd_node::proto::etcdserverpb::{MemberUpdateRequest, cluster_client::ClusterClient};
use detcd_tests::support::{
    Address, Cluster,
    binaries::etcd_is_under_test,
    clients::calls::{make_leader, member_id, put_keys, runtime},
    net::grpc::{Channel, origin},
};

#[test]
fn a_cluster_serves_clients_after_two_of_three_members_have_moved() {
    const MOVED: [usize; 2] = [1, 2];
    let mut cluster = Cluster::start(3);
    // Member 0 must lead, because it is the only member that the moved members can reach. It remains the leader because
    // only one follower is stopped at a time.
    runtime().block_on(make_leader(&cluster, 0));
    let urls = MOVED.map(|number| {
        let url = Address::reserve("moved", false).peer_url();
        let member = cluster.member(number);
        member.stop();
        member.set("listen-peer-urls", &url);
        member.set("initial-advertise-peer-urls", &url);
        member.restart();
        url
    });
    for member in &cluster.members {
        put_keys(member.address.client, 20);
    }
    // The moved members cannot connect to each other until the cluster knows their new addresses, so update those now.
    for (number, url) in MOVED.into_iter().zip(&urls) {
        let member = &cluster.members[number];
        runtime().block_on(async {
            let id = member_id(member).await;
            let hint = format!("etcdctl member update {id:x} --peer-urls={url}");
            if !etcd_is_under_test() {
                member.wait_logged(&hint);
            }
            let channel = Channel::connect(member.site()).await.expect("a connection");
            let mut client = ClusterClient::with_origin(channel, origin(member.site()));
            let update = MemberUpdateRequest { id, peer_ur_ls: vec![url.clone()] };
            client.member_update(update).await.expect("a member accepts the update of its own address");
        });
    }
    cluster.catch_up();
    cluster.member(0).stop();
    put_keys(cluster.members[1].address.client, 20);
}
