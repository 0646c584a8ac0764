//! Checks for every port and path in the table of `SECURITY.md` that its protection cannot be bypassed.
mod callers;
mod table;
mod tls;

use detcd_node::api::paths;
use detcd_tests::support::{
    Addresses, Certificates, Cluster,
    binaries::{detcd, etcd_is_under_test},
    clients::auth::call,
    free_port,
    net::http::{self, Site},
};
use serde_json::json;

const GRPC: (&str, &str) = ("Content-Type", "application/grpc");
const OTHER_SITE: (&str, &str) = ("Origin", "https://other.example");
const OTHER_NAME: (&str, &str) = ("Host", "other.example");

/// Starts a cluster of one member with these flags. Returns `None` if the binary under test is etcd.
fn start(flags: &[(&str, &str)]) -> Option<Cluster> {
    if etcd_is_under_test() {
        return None;
    }
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(1));
    flags.iter().for_each(|(flag, value)| cluster.member(0).set(flag, value));
    cluster.start_all();
    Some(cluster)
}

/// Expands the table's paths for this port into full request paths.
fn paths_of(port: &'static str) -> Vec<String> {
    let expand = |path: &str| match (port, path) {
        ("gRPC", _) => {
            table::methods().iter().filter(|it| table::short(it) == path).map(|it| format!("/{it}")).collect()
        }
        (_, "/v3/") => {
            paths::gateway().iter().flat_map(|(path, _)| ["v3", "v3beta"].map(|it| format!("/{it}/{path}"))).collect()
        }
        _ if path.ends_with('/') => vec![format!("{path}5")],
        _ => vec![path.to_owned()],
    };
    table::rows_of(port).flat_map(|row| expand(row.path)).collect()
}

/// Returns the HTTP status codes of a GET and of a POST to this path.
fn statuses(site: impl Into<Site>, path: &str, headers: &[(&str, &str)]) -> [u16; 2] {
    let site = site.into();
    ["GET", "POST"].map(|method| http::send(&site, &format!("{method} {path}"), headers, "").expect(path).status)
}

#[test]
fn a_port_answers_its_pages_and_no_path_of_another_port() {
    let metrics = free_port();
    let Some(cluster) = start(&[("listen-metrics-urls", &format!("http://{metrics}"))]) else { return };
    let address = &cluster.members[0].address;
    let all = ["gRPC", "HTTP", "profiles", "metrics", "peers"].map(paths_of).concat();
    for (port, site) in [("HTTP", address.client), ("metrics", metrics), ("peers", address.peer)] {
        let own = paths_of(port);
        for path in all.iter().filter(|path| !own.contains(path)) {
            assert_eq!(statuses(site, path, &[GRPC]), [404; 2], "{path} at the port for {port}");
        }
        for path in own.iter().filter(|path| !path.starts_with("/v3")) {
            let statuses = statuses(site, path, &[]);
            // The status must not be 403, because an etcd member takes that to mean that it was removed.
            assert!(statuses != [404; 2] && !statuses.contains(&403), "{path} at the port for {port}: {statuses:?}");
        }
    }
}

#[test]
fn without_the_gateway_no_request_of_http_1_changes_a_key() {
    let http_port = free_port();
    let Some(mut cluster) = start(&[("enable-grpc-gateway", "false")]) else { return };
    let site = cluster.members[0].site();
    for path in paths_of("HTTP").iter().filter(|path| path.starts_with("/v3")) {
        assert_eq!(statuses(&site, path, &[]), [404; 2], "{path}");
    }
    let put = http::send(&site, "POST /etcdserverpb.KV/Put", &[GRPC], "\0\0\0\0\x06\x0a\x01k\x12\x01v");
    assert_eq!(put.expect("a response").status, 404);
    let member = cluster.member(0);
    member.stop();
    member.set("enable-grpc-gateway", "true");
    member.set("listen-client-http-urls", &format!("http://{http_port}"));
    member.launch();
    member.wait_logged("ready to serve client requests");
    let found = call(&http_port.into(), "", "kv/range", json!({ "key": "aw==" })).expect("a range");
    assert!(found["count"].is_null(), "{found}");
    for path in [paths_of("gRPC"), paths_of("HTTP")].concat() {
        assert_eq!(statuses(&site, &path, &[GRPC]), [404; 2], "{path} at a port for gRPC alone");
    }
}

#[test]
fn no_path_answers_under_a_name_that_is_not_listed() {
    let Some(cluster) = start(&[("host-whitelist", "127.0.0.1"), ("enable-pprof", "true")]) else { return };
    for path in ["gRPC", "HTTP", "profiles"].map(paths_of).concat() {
        for headers in [&[OTHER_NAME][..], &[OTHER_NAME, GRPC]] {
            assert_eq!(statuses(cluster.members[0].site(), &path, headers), [421; 2], "{path}");
        }
    }
}

/// A browser speaks HTTP/2 over TLS, so it could make gRPC calls. Before it sends gRPC's content type for a web site,
/// it asks for permission with a CORS preflight (OPTIONS).
#[test]
fn a_web_site_may_call_neither_grpc_nor_the_port_for_peers() {
    let Some(cluster) = start(&[]) else { return };
    let member = &cluster.members[0];
    let is_allowed = |path: &str| {
        let answer = http::send(member.site(), &format!("OPTIONS {path}"), &[OTHER_SITE], "").expect(path);
        answer.headers.contains_key("access-control-allow-origin")
    };
    assert!(paths_of("HTTP").iter().all(|path| is_allowed(path)));
    for path in ["gRPC", "profiles"].map(paths_of).concat() {
        assert!(!is_allowed(&path) && !is_allowed(&format!("/{path}")), "{path}");
    }
    for path in paths_of("peers") {
        for header in [OTHER_SITE, ("Accept-Language", "en")] {
            assert_eq!(statuses(member.address.peer, &path, &[header]), [421; 2], "{path}");
        }
    }
}

#[test]
fn with_trusted_cas_no_port_answers_without_their_certificate() {
    let certificates = Certificates::make();
    let metrics = free_port();
    let mut cluster = Cluster::prepare_tls(&detcd(), &Addresses::reserve_tls(1), &certificates);
    cluster.member(0).set("listen-metrics-urls", &format!("https://{metrics}"));
    cluster.start_all();
    for address in [cluster.members[0].address.client, metrics, cluster.members[0].address.peer] {
        let is_answered = |tls| http::get(Site { address, tls }, "/version").is_ok_and(|answer| answer.status == 200);
        let identities = [Some(&certificates.member), Some(&certificates.stranger), None];
        let answered = identities.map(|identity| is_answered(Some(certificates.client_config(identity))));
        assert_eq!(answered, [true, false, false], "{address}");
        assert!(!is_answered(None), "{address} without TLS");
    }
}
