//! Tests plain HTTP at the client URLs: the JSON gateway as Patroni, APISIX and many scripts use it, and which web
//! sites may call it from a browser.
use detcd_tests::support::{Addresses, Cluster, Kind, ReferenceEtcd, net::http};
use serde_json::Value;

/// Pairs of a path below `/v3/` and a request body. Together, these requests call every method of the gateway.
const REQUESTS: &[(&str, &str)] = &[
    ("kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#),
    ("kv/range", r#"{"key":"Zm9v"}"#),
    ("kv/range", r#"{"key":"Zm9v","keys_only":true,"sort_order":"ASCEND","limit":"3","unknown":1}"#),
    ("kv/range", r#"{"key":"Zm9v","countOnly":true,"sort_order":2,"limit":3}"#),
    ("kv/range", r#"{"key":"Zm9v","sort_order":"SIDEWAYS"}"#),
    ("kv/range", r#"{"key":"Zm9v"} and more"#),
    ("kv/range", r#"{"key":"Zm9v","revision":"99"}"#),
    ("kv/range", ""),
    (
        "kv/txn",
        r#"{"compare":[{"result":"EQUAL","target":"VALUE","key":"Zm9v","value":"YmFy"}],
            "success":[{"requestRange":{"key":"Zm9v"}},{"request_put":{"key":"YQ==","value":"Yg"}}]}"#,
    ),
    ("kv/txn", r#"{"compare":[{"target":"MOD","key":"Zm9v","modRevision":"0"}],"success":[]}"#),
    ("kv/put", r#"{"key":"YQ==","value":"Yw==","prev_kv":true}"#),
    ("kv/deleterange", r#"{"key":"YQ==","prev_kv":true}"#),
    ("kv/compaction", r#"{"revision":"3"}"#),
    ("kv/compaction", r#"{"revision":"3"}"#),
    ("lease/grant", r#"{"ID":"7587","TTL":"50"}"#),
    ("lease/grant", r#"{"ID":"7588","TTL":"100"}"#),
    ("lease/grant", r#"{"ID":"7587","TTL":"100"}"#),
    ("lease/keepalive", r#"{"ID":"7587"}"#),
    ("lease/keepalive", r#"{"ID":"7587"}{"ID":1}"#),
    ("lease/timetolive", r#"{"ID":"99"}"#),
    ("kv/lease/timetolive", r#"{"ID":"99"}"#),
    ("lease/leases", "{}"),
    ("kv/lease/leases", "{}"),
    ("watch", r#"{"create_request":{"key":"Zm9v","start_revision":"4"}}"#),
    (
        "watch",
        r#"{"create_request":{"key":"AA==","range_end":"AA==","start_revision":"4"}} {"create_request":{"key":"YQ=="}}"#,
    ),
    ("lock/lock", r#"{"name":"ZG9vcg==","lease":"7587"}"#),
    ("lock/unlock", r#"{"key":"ZG9vci8xZGEz"}"#),
    ("election/campaign", r#"{"name":"b2ZmaWNl","lease":"7587","value":"YW5u"}"#),
    ("election/leader", r#"{"name":"b2ZmaWNl"}"#),
    ("election/observe", r#"{"name":"b2ZmaWNl"}"#),
    ("election/proclaim", r#"{"value":"Ym9i"}"#),
    ("election/resign", "{}"),
    ("kv/lease/revoke", r#"{"ID":"7588"}"#),
    ("lease/revoke", r#"{"ID":"7587"}"#),
    ("lease/revoke", r#"{"ID":"7587"}"#),
    ("cluster/member/list", "{}"),
    ("cluster/member/add", r#"{"peerURLs":["nothing"]}"#),
    ("cluster/member/update", r#"{"ID":"1","peerURLs":["http://127.0.0.1:1"]}"#),
    ("cluster/member/promote", r#"{"ID":"1"}"#),
    ("cluster/member/remove", r#"{"ID":"1"}"#),
    ("maintenance/status", "{}"),
    ("maintenance/hashkv", "{}"),
    ("maintenance/defragment", "{}"),
    ("maintenance/alarm", r#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#),
    ("maintenance/alarm", "{}"),
    ("maintenance/alarm", r#"{"action":"DEACTIVATE","alarm":"NOSPACE"}"#),
    ("maintenance/transfer-leadership", r#"{"targetID":"1"}"#),
    ("auth/status", "{}"),
    ("auth/authenticate", r#"{"name":"root","password":"x"}"#),
    ("auth/user/add", r#"{"name":"root","password":"x"}"#),
    ("auth/user/changepw", r#"{"name":"root","password":"y"}"#),
    ("auth/role/add", r#"{"name":"r"}"#),
    ("auth/role/grant", r#"{"name":"r","perm":{"permType":"WRITE","key":"YQ==","range_end":"Yg=="}}"#),
    ("auth/user/grant", r#"{"user":"root","role":"r"}"#),
    ("auth/user/get", r#"{"name":"root"}"#),
    ("auth/role/get", r#"{"role":"r"}"#),
    ("auth/user/list", "{}"),
    ("auth/role/list", "{}"),
    ("auth/enable", "{}"),
    ("auth/disable", "{}"),
    ("auth/role/revoke", r#"{"role":"r","key":"YQ==","range_end":"Yg=="}"#),
    ("auth/user/revoke", r#"{"name":"root","role":"r"}"#),
    ("auth/role/delete", r#"{"role":"r"}"#),
    ("auth/user/delete", r#"{"name":"root"}"#),
    ("kv/nothing", "{}"),
    ("kv/range/", "{}"),
    ("", "{}"),
];

/// The fields whose values may differ between two correct servers.
const MASKED: [&str; 8] =
    ["raft_term", "raftTerm", "raftIndex", "raftAppliedIndex", "dbSize", "dbSizeInUse", "TTL", "storageVersion"];

fn masked(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(name, _)| !MASKED.contains(&name.as_str()));
            Value::Object(fields.map(|(name, value)| (name, masked(value))).collect())
        }
        Value::Array(values) => Value::Array(values.into_iter().map(masked).collect()),
        value => value,
    }
}

/// Sends all `REQUESTS` to the gateway, and returns the HTTP status and the JSON values of each answer.
fn answers(cluster: &Cluster) -> Vec<String> {
    let site = cluster.members[0].site();
    let answers = REQUESTS.iter().map(|(path, body)| {
        // The `Grpc-Timeout` header ends streams that would otherwise stay open.
        let timeout = if ["watch", "election/observe"].contains(path) { "2S" } else { "4S" };
        let answer =
            http::send(&site, &format!("POST /v3/{path}"), &[("Grpc-Timeout", timeout)], body).expect("an answer");
        // In etcd, either the gateway or the server may notice the deadline first, and their messages differ.
        let body_text =
            answer.body.replace("stream terminated by RST_STREAM with error code: CANCEL", "context deadline exceeded");
        let values = serde_json::Deserializer::from_str(&body_text).into_iter::<Value>();
        let values: Vec<_> = values.map(|value| masked(value.expect("JSON")).to_string()).collect();
        format!("{path} {body}\n  {} {} {}", answer.status, answer.headers["content-type"], values.join("\n  "))
    });
    answers.collect()
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn the_json_gateway_answers_as_etcds() {
    let reference = ReferenceEtcd::find();
    let addresses = Addresses::reserve(1);
    let [expected, got] = [Kind::Etcd36, Kind::Detcd].map(|kind| {
        let cluster = Cluster::start_kind(kind, &reference, &addresses);
        answers(&cluster)
    });
    let differences: Vec<_> = expected.iter().zip(&got).filter(|(etcd, detcd)| etcd != detcd).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn mistakes_are_told_in_json() {
    let cluster = Cluster::start(1);
    let check = |line: &str, body: &str, status: u16, parts: &[&str]| {
        let answer = http::send(cluster.members[0].site(), line, &[], body).unwrap();
        let error: Value = serde_json::from_str(&answer.body).unwrap();
        let text = error.to_string();
        assert!(answer.status == status && parts.iter().all(|part| text.contains(part)), "{} {text}", answer.status);
    };
    check("POST /v3/kv/range", r#"{"key":7}"#, 400, &["code\":3", "field key", "line 1 column 8"]);
    check("POST /v3/kv/range", r#"{"key":"Zm9v""#, 400, &["code\":3", "ends within"]);
    check("POST /v3/watch", r#"{"create_request":"#, 400, &["error\":{", "ends within"]);
    check("GET /v3/kv/range", "", 501, &["code\":12", "Method Not Allowed"]);
    let long = format!(r#"{{"key":"Zm9v","value":"{}"}}"#, "A".repeat(4 << 20));
    check("POST /v3/kv/put", &long, 429, &["code\":8"]);
}

/// A long response is sent in parts, and none of them may be missing.
#[test]
fn long_answers_are_complete() {
    let cluster = Cluster::start(1);
    let site = cluster.members[0].site();
    let value = "QUJD".repeat(100_000);
    for key in ["YQ==", "Yg==", "Yw=="] {
        let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        assert_eq!(http::send(&site, "POST /v3/kv/put", &[], &body).unwrap().status, 200);
    }
    let answer = http::send(&site, "POST /v3/kv/range", &[], r#"{"key":"AA==","range_end":"AA=="}"#).unwrap();
    assert_eq!(answer.headers["content-length"], answer.body.len().to_string());
    let answer: Value = serde_json::from_str(&answer.body).unwrap();
    let values: Vec<_> = answer["kvs"].as_array().unwrap().iter().map(|pair| pair["value"].as_str().unwrap()).collect();
    assert_eq!(values, [value.as_str(); 3]);
}

#[test]
fn only_allowed_hosts_and_web_sites_have_access() {
    let mut cluster = Cluster::prepare(&detcd_tests::support::binaries::detcd(), &Addresses::reserve(1));
    cluster.member(0).set("host-whitelist", "etcd.example,127.0.0.1");
    cluster.member(0).set("cors", "http://dashboard.example");
    cluster.start_all();
    let site = cluster.members[0].site();
    let version = |headers: &[(&str, &str)]| http::send(&site, "GET /version", headers, "").unwrap();
    assert_eq!(version(&[("Host", "etcd.example:2379")]).status, 200);
    let rejected = version(&[("Host", "attacker.example")]);
    assert!(rejected.status == 421 && rejected.body.contains("host-whitelist"), "{rejected:?}");
    let origin = |headers: &[(&str, &str)]| version(headers).headers.get("access-control-allow-origin").cloned();
    let dashboard = "http://dashboard.example";
    assert_eq!(origin(&[("Origin", dashboard)]), Some(dashboard.to_owned()));
    assert_eq!(origin(&[("Origin", "http://attacker.example")]), None);
}
