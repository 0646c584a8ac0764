//! Tests `etcdctl` against members that are dead, hang, are learners, or do not trust the client.
use super::{Running, assert_fails, ours, output};
use detcd_tests::support::{Address, Certificates, Cluster, cluster::Member, files, net::http, wait};

#[test]
fn each_command_ends_if_no_member_answers() {
    let dir = files::temp_dir();
    let save = format!("snapshot save {}/backup", dir.path().display());
    let commands = [
        ("get k", 1),
        ("user list", 1),
        ("lease list", 2),
        ("lease keep-alive 1", 2),
        ("watch k", 1),
        ("lock l", 1),
        ("elect e -l", 1),
        (&save, 5),
    ];
    for (command, code) in commands {
        let words = ["127.0.0.1:1: connection refused", "Error: context deadline exceeded"];
        assert_fails(&format!("etcdctl --endpoints=127.0.0.1:1 --command-timeout=200ms {command}"), code, &words);
    }
    assert_eq!(files::digest(dir.path()).len(), 1, "only the directory is left");
}

#[test]
fn the_reason_for_a_refused_connection_is_named() {
    let certificates = Certificates::make();
    let cluster = Cluster::start_tls(1, &certificates);
    let address = cluster.members[0].address.client;
    let flags = |identity| certificates.ctl_flags(identity).join(" ");
    let cases = [
        (format!("--endpoints={address}"), "if it serves TLS, use https:// and --cacert"),
        (format!("--endpoints={address} {}", flags(None)), "it needs --cert and --key"),
        (format!("--endpoints={address} {}", flags(Some(&certificates.stranger))), "it needs --cert and --key"),
        (
            format!("--endpoints={address} --cacert={}", certificates.stranger.cert.display()),
            "name its CA with --cacert",
        ),
        ("--endpoints=127.0.0.1".to_owned(), "an endpoint looks like"),
    ];
    for (flags, reason) in cases {
        assert_fails(&format!("etcdctl {flags} --command-timeout=2s get k"), 1, &[reason]);
    }
    assert_fails("etcdctl --cacert=missing.pem get k", 128, &["--cacert: cannot read missing.pem"]);
}

#[test]
fn a_learner_refuses_at_once_and_is_passed_over() {
    let mut cluster = Cluster::start(1);
    let voter = cluster.endpoints();
    let address = Address::reserve("learner", false);
    let added =
        output(&format!("etcdctl --endpoints={voter} member add learner --learner --peer-urls={}", address.peer_url()));
    let variables = added.lines().filter_map(|line| line.split_once('='));
    let variables: Vec<_> =
        variables.map(|(name, value)| (name.to_owned(), value.trim_matches('"').to_owned())).collect();
    cluster.add(&address, &variables).launch();
    let learner = format!("etcdctl --endpoints={}", address.endpoint());
    let status = format!("{learner} endpoint status -w fields");
    wait::until("it knows that it is a learner", || ours(&status).stdout.contains("\"IsLearner\" : true"));
    assert_fails(
        &format!("{learner} --command-timeout=1h put k v"),
        1,
        &["this member is a learner", "not supported for learner"],
    );
    assert_eq!(output(&format!("{learner},{voter} put k v")), "OK\n");
}

#[test]
fn a_watch_a_lease_and_a_lock_outlive_their_member() {
    let mut cluster = Cluster::start(3);
    let is_follower =
        |number: &usize| http::metric(cluster.members[*number].site(), "etcd_server_is_leader") == Some(0.0);
    let doomed = (0..3).find(is_follower).expect("there is one leader at most");
    let ctl = format!("etcdctl --endpoints={},{}", cluster.members[doomed].address.endpoint(), cluster.endpoints());
    let watch = Running::ours(&format!("{ctl} watch k --rev 1"));
    let lease = output(&format!("{ctl} lease grant 8")).split(' ').nth(1).expect("an id").to_owned();
    let mut renewals = Running::ours(&format!("{ctl} lease keep-alive {lease}"));
    let mut holder = Running::ours(&format!("{ctl} lock l"));
    holder.wait_for("l/");
    let next = Running::ours(&format!("{ctl} lock l"));
    output(&format!("{ctl} put k 1"));
    watch.wait_for("1\n");
    wait::until("both have a key", || output(&format!("{ctl} get l/ --prefix")).matches("l/").count() == 2);

    // The kernel still accepts connections for a member that hangs.
    cluster.member(doomed).pause();
    output(&format!("{ctl} put k 2"));
    let before = renewals.text().lines().count();
    wait::until("another member renews the lease", || renewals.text().lines().count() > before + 1);
    cluster.member(doomed).kill9();
    output(&format!("{ctl} put k 3"));
    watch.wait_for("3\n");
    assert_eq!(watch.text(), "PUT\nk\n1\nPUT\nk\n2\nPUT\nk\n3\n");
    assert_eq!((next.text(), holder.interrupt()), (String::new(), Some(0)));
    next.wait_for("l/");
    output(&format!("{ctl} lease revoke {lease}"));
    assert_eq!(renewals.end(), Some(0));
    assert!(renewals.text().ends_with(&format!("lease {lease} expired or revoked.\n")));
}

#[test]
fn a_member_without_a_leader_and_a_port_for_peers_are_passed_over() {
    let mut alone = Cluster::start(2);
    alone.member(1).kill9();
    let cut_off = &alone.members[0];
    wait::until("it has no leader", || http::metric(cut_off.site(), "etcd_server_has_leader") == Some(0.0));
    let healthy = Cluster::start(1);
    let peer = healthy.members[0].address.peer;
    for first in [cut_off.address.client, peer] {
        assert_eq!(output(&format!("etcdctl --endpoints={first},{} put k v", healthy.endpoints())), "OK\n");
    }
    assert_fails(&format!("etcdctl --endpoints={peer} get k"), 1, &["this is no port for clients"]);
    output(&format!("etcdctl --endpoints={} get k --consistency=s", alone.endpoints()));
}

#[test]
fn a_contender_leaves_a_member_that_has_lost_its_leader() {
    let mut cluster = Cluster::start(3);
    let ctl = format!("etcdctl --endpoints={}", cluster.endpoints());
    let mut first = Running::ours(&format!("{ctl} elect e one"));
    first.wait_for("one\n");
    let second = Running::ours(&format!("{ctl} elect e two"));
    let site = cluster.members[0].site();
    let await_watches = |count| {
        wait::until("the watches", || http::metric(site.clone(), "etcd_debugging_mvcc_watcher_total") == Some(count));
    };
    await_watches(1.0);
    cluster.members[1..].iter_mut().for_each(Member::kill9);
    await_watches(0.0);
    cluster.start_all();
    assert_eq!(first.interrupt(), Some(0));
    second.wait_for("two\n");
}

#[test]
fn a_write_without_an_answer_is_not_called_failed() {
    let mut cluster = Cluster::start(2);
    cluster.member(1).kill9();
    let line = format!("etcdctl --endpoints={} --command-timeout=1s put k v", cluster.members[0].address.endpoint());
    assert_fails(&line, 1, &["it may lack a quorum; the request may or may not have taken effect"]);
}

#[test]
fn a_watch_logs_in_again_when_its_member_has_forgotten_the_token() {
    let mut cluster = Cluster::start(1);
    let ctl = format!("etcdctl --endpoints={} --user=root:secret --dial-timeout=30s", cluster.endpoints());
    for command in ["user add root:secret", "auth enable", "put k 1"] {
        output(&format!("{ctl} {command}"));
    }
    let watch = Running::ours(&format!("{ctl} watch k --rev 1"));
    watch.wait_for("1\n");
    cluster.member(0).stop();
    cluster.member(0).launch();
    output(&format!("{ctl} put k 2"));
    watch.wait_for("2\n");
    assert_eq!(watch.text(), "PUT\nk\n1\nPUT\nk\n2\n");
}
