//! With TLS, clients and members that have a valid certificate get the same service as without it. All others are
//! rejected, and do not delay the service for valid clients.
use detcd_tests::support::{
    Addresses, Certificates, Cluster, Ctl, ReferenceEtcd,
    binaries::{detcd, etcd_is_under_test},
    certificates::Identity,
    clients::etcdctl,
    free_port,
    net::http::{self, Site},
    wait,
};
use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// A member that is able to join does so well within this time.
const JOIN_TIME: Duration = Duration::from_secs(5);
/// This size exceeds the buffers of sockets and of TLS.
const BIG: usize = 1 << 20;

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn large_values_are_replicated() {
    let reference = ReferenceEtcd::find();
    let cluster = Cluster::start_tls(3, &Certificates::make());
    let value: String = ('a'..='z').cycle().take(BIG).collect();
    let run = |member: usize, args: &[&str], stdin: &str| {
        let args = args.iter().map(|arg| (*arg).to_owned()).collect();
        let args = [cluster.ctl_flags(), args].concat();
        etcdctl::run(&reference, Ctl::V36, &cluster.members[member].address.endpoint(), &args, stdin)
    };
    // Each member receives one value and sends it to the two others.
    for member in 0..3 {
        let output = run(member, &["put", &format!("big{member}")], &value);
        assert_eq!((output.code, output.stdout.as_str()), (Some(0), "OK\n"), "{}", output.stderr);
    }
    for member in 0..3 {
        let key = format!("big{}", (member + 1) % 3);
        let output = run(member, &["get", &key, "--print-value-only"], "");
        assert!(output.stdout.trim_end() == value, "{} bytes: {}", output.stdout.len(), output.stderr);
    }
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn clients_without_a_valid_certificate_are_rejected_and_delay_no_others() {
    let reference = ReferenceEtcd::find();
    let certificates = Certificates::make();
    let mut cluster = Cluster::start_tls(1, &certificates);
    let (address, endpoint) = (cluster.member(0).address.clone(), cluster.member(0).address.endpoint());
    let put = |identity: Option<&Identity>, ctl: Ctl| {
        let flags = certificates.ctl_flags(identity);
        let words = ["--dial-timeout=2s", "--command-timeout=2s", "put", "k", "v"].map(str::to_owned);
        etcdctl::run(&reference, ctl, &endpoint, &[flags, words.to_vec()].concat(), "")
    };
    let check_served = |after: &str| {
        let output = put(Some(&certificates.client), Ctl::V36);
        assert_eq!(output.stdout, "OK\n", "after {after}: {}", output.stderr);
    };
    let silent: Vec<_> = (0..100).map(|_| TcpStream::connect(address.client).expect("a connection")).collect();
    check_served("connections that send nothing");
    for ctl in [Ctl::V35, Ctl::V36] {
        for (identity, name) in
            [(None, "no certificate"), (Some(&certificates.stranger), "a certificate of another CA")]
        {
            let output = put(identity, ctl);
            assert!(output.code.is_some_and(|code| code != 0), "{name}: {output:?}");
            check_served(name);
        }
    }
    // Plain HTTP requests are rejected in the same way, also on the peer port.
    for port in [address.client, address.peer] {
        for identity in [None, Some(&certificates.stranger)] {
            let site = Site { address: port, tls: Some(certificates.client_config(identity)) };
            let answer = http::get(site, "/version");
            assert!(answer.is_err(), "{identity:?} gets {answer:?}");
        }
        let answer = send_without_tls(port);
        assert!(!answer.contains("200 OK") && !answer.contains("etcdserver"), "{answer}");
        check_served("HTTP without TLS");
        let site = Site { address: port, tls: Some(certificates.client_config(Some(&certificates.member))) };
        assert_eq!(http::get(site, "/version").expect("a member is accepted").status, 200);
    }
    drop(silent);
    for line in ["rejected connection on client endpoint", "rejected connection on peer endpoint"] {
        cluster.member(0).wait_logged(line);
    }
    // etcd logs a line for each connection.
    let lines = cluster.member(0).log_text().matches("rejected connection").count();
    assert!(lines < 40 || etcd_is_under_test(), "{lines} lines about rejected connections");
}

/// Sends an HTTP request without TLS and returns what comes back.
fn send_without_tls(address: SocketAddr) -> String {
    let mut stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(Duration::from_secs(5))).expect("a socket");
    stream.write_all(b"GET /version HTTP/1.1\r\nHost: n\r\n\r\n").expect("a socket");
    let mut bytes = Vec::new();
    let _ = stream.read_to_end(&mut bytes); // The server may reset or close the connection.
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_member_with_a_certificate_of_another_authority_does_not_join() {
    let reference = ReferenceEtcd::find();
    let certificates = Certificates::make();
    let mut cluster = Cluster::prepare_tls(&detcd(), &Addresses::reserve_tls(3), &certificates);
    let set_identity = |cluster: &mut Cluster, Identity { cert, key }: &Identity| {
        cluster.member(2).set("peer-cert-file", &cert.display().to_string());
        cluster.member(2).set("peer-key-file", &key.display().to_string());
    };
    set_identity(&mut cluster, &certificates.stranger);
    cluster.members.iter_mut().for_each(|member| member.launch());
    cluster.member(0).wait_ready();
    cluster.member(1).wait_ready();
    let why = cluster.member(2).try_wait_ready(JOIN_TIME).expect_err("the others reject it");
    assert!(why.contains("ready"), "{why}");
    cluster.member(0).wait_logged("rejected connection on peer endpoint");
    let list = |cluster: &Cluster| {
        let args = [cluster.ctl_flags(), vec!["member".to_owned(), "list".to_owned()]].concat();
        etcdctl::run(&reference, Ctl::V36, &cluster.members[0].address.endpoint(), &args, "").stdout
    };
    // A member publishes its client URLs when it joins, so their absence shows that it has not joined.
    let url = cluster.member(2).address.client_url();
    assert!(!list(&cluster).contains(&url), "{}", list(&cluster));

    // With a valid certificate, the member joins.
    cluster.member(2).kill9();
    set_identity(&mut cluster, &certificates.member);
    cluster.member(2).restart();
    wait::until("the others list its URL", || list(&cluster).contains(&url));
}

#[test]
fn one_member_can_listen_with_and_without_tls() {
    let certificates = Certificates::make();
    let mut cluster = Cluster::prepare_tls(&detcd(), &Addresses::reserve_tls(1), &certificates);
    let (secure, plain) = (cluster.member(0).site(), free_port());
    let urls = format!("https://{},http://{plain}", secure.address);
    cluster.member(0).set("listen-client-urls", &urls);
    cluster.start_all();
    for (site, served) in [(secure.clone(), true), (plain.into(), true), (secure.address.into(), false)] {
        let answer = http::get(site.clone(), "/health");
        assert_eq!(answer.as_ref().is_ok_and(|answer| answer.status == 200), served, "{site:?}: {answer:?}");
    }
    let tls_on_plain_port = Site { address: plain, ..secure };
    assert!(http::get(tls_on_plain_port, "/health").is_err(), "the port without TLS accepts TLS");
    let words = if etcd_is_under_test() { "ignoring key and cert files" } else { "Ignored key/cert files" };
    assert!(cluster.member(0).log_text().contains(words), "the log does not say that {plain} is without TLS");
}
