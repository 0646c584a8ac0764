//! Tests what can sit between a client and a member: proxies, the machine's CA certificates, and `detcd gateway`.
use detcd_tests::support::{
    Addresses, Certificates, Cluster,
    binaries::{detcd, etcd_is_under_test, tools},
    clients::calls::runtime,
    files, free_port, process, wait,
};
use std::{fs, net::SocketAddr};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
};

use super::{Running, command, ours, output};

/// Acts as an HTTP proxy that connects its first client to the member, whichever address the client asks for. Returns
/// the client's request.
async fn proxy(listener: TcpListener, member: SocketAddr) -> String {
    let mut client = BufReader::new(listener.accept().await.expect("a client").0);
    let mut request = String::new();
    while client.read_line(&mut request).await.expect("a line") > 2 {}
    client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").await.expect("the client waits");
    let mut member = TcpStream::connect(member).await.expect("the member runs");
    let _ = copy_bidirectional(&mut client, &mut member).await; // The client may reset the connection.
    request
}

#[test]
fn etcdctl_uses_the_proxy_of_its_variable_and_reads_an_endpoint_in_quotes() {
    let cluster = Cluster::start(1);
    let runtime = runtime();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
    let mut put = command(&tools(), "etcdctl put key value");
    put.env("HTTPS_PROXY", format!("http://ann:apple@{}", listener.local_addr().expect("an address")));
    put.env("NO_PROXY", "other.test").env("ETCDCTL_ENDPOINTS", r#""http://member.test:2379""#);
    let proxying = runtime.spawn(proxy(listener, cluster.members[0].address.client));
    let done = process::run(put, "", wait::BOUND);
    assert_eq!(done.stdout, "OK\n", "{done:?}");
    let request = runtime.block_on(proxying).expect("the proxy ends");
    assert!(request.starts_with("CONNECT member.test:2379 ") && request.contains("Basic YW5uOmFwcGxl"), "{request}");
}

#[test]
fn etcdctl_trusts_the_cas_in_the_directory_of_its_variable() {
    let certificates = Certificates::make();
    let cluster = Cluster::start_tls(1, &certificates);
    let dir = files::temp_dir();
    fs::write(dir.path().join("README"), "no certificate").expect("a file");
    let client = &certificates.client;
    let endpoint = cluster.members[0].address.client_url();
    let line = format!(
        "etcdctl --endpoints {endpoint} --cert {} --key {} put key value",
        client.cert.display(),
        client.key.display()
    );
    let put = |more: &str| {
        let mut command = command(&tools(), &format!("{line} {more}"));
        command.env("SSL_CERT_DIR", format!("/nowhere:{}", dir.path().display()));
        process::run(command, "", wait::BOUND)
    };
    assert!(matches!(put("--command-timeout 500ms").code, Some(1..)));
    fs::copy(&certificates.ca, dir.path().join("company.pem")).expect("a copy");
    assert_eq!(put("").stdout, "OK\n");
}

#[test]
fn the_gateway_takes_the_members_in_turns_and_leaves_out_one_that_is_down() {
    let mut cluster = Cluster::start(3);
    let address = free_port();
    let line = format!("etcd gateway start --listen-addr {address} --endpoints http://{}", cluster.endpoints());
    let gateway = Running::ours(&line);
    gateway.wait_for("ready to proxy client requests");
    let members = || {
        let mut ids = Vec::from_iter((0..3).map(|_| output(&format!("etcdctl --endpoints {address} endpoint status"))));
        ids.iter_mut().for_each(|line| *line = line.split(", ").nth(1).expect("an id").to_owned());
        ids.sort();
        ids.dedup();
        ids.len()
    };
    assert_eq!(members(), 3);
    cluster.member(0).kill9();
    assert_eq!(members(), 2);
    gateway.wait_for("deactivated endpoint");
}

#[test]
fn a_gateway_to_itself_and_the_missing_proxy_are_explained() {
    if etcd_is_under_test() {
        return;
    }
    let address = Addresses::reserve(1).members[0].client;
    let looping = ours(&format!("etcd gateway start --listen-addr {address} --endpoints {address}"));
    assert!(looping.code == Some(1) && looping.stderr.contains("the gateway itself"), "{looping:?}");
    let mut proxy = std::process::Command::new(detcd());
    proxy.args(["grpc-proxy", "start"]);
    let missing = process::run(proxy, "", wait::BOUND);
    assert!(missing.code == Some(1) && missing.stderr.contains("etcd's own works in front of detcd"), "{missing:?}");
}
