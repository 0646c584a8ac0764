//! Tests tokens, leases and corruption checks in a mixed cluster of etcd and detcd.
use super::etcd;
use detcd_tests::support::{
    Addresses, Cluster,
    binaries::detcd,
    clients::{
        auth::{self, call, log_in},
        calls::{make_leader, runtime},
        versions,
    },
    cluster::Member,
    wait,
};
use serde_json::{Value, json};

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn tokens_leases_and_corruption_checks_work_whichever_program_leads() {
    let Some(etcd) = etcd() else { return };
    let mut cluster = Cluster::prepare(&etcd, &Addresses::reserve(3));
    cluster.member(1).set_binary(&detcd());
    for member in &mut cluster.members {
        member.set("bcrypt-cost", "4");
        member.set("corrupt-check-time", "1s");
    }
    cluster.start_all();
    versions::wait_for(versions::DETCD, &cluster);
    runtime().block_on(make_leader(&cluster, 0));
    let sites: Vec<_> = cluster.members.iter().map(Member::site).collect();
    auth::enable(&sites[1]);
    for (leader, follower) in [(0, 1), (1, 0)] {
        let token = log_in(&sites[follower], "root", "secret").expect("a token");
        // Wait until every member accepts the token. etcd may reject a very new token, because it checks the token as
        // soon as it has applied the log entry that precedes the login's entry.
        for site in &sites {
            wait::until("the token is known", || call(site, &token, "kv/range", json!({ "key": "aw==" })).is_ok());
        }
        let ask = |at: usize, path: &str, body: Value| call(&sites[at], &token, path, body).expect(path);
        let id = ask(leader, "lease/grant", json!({ "TTL": 3 }))["ID"].clone();
        ask(2, "kv/put", json!({ "key": "aw==", "lease": id }));
        for _ in 0..3 {
            assert_eq!(ask(follower, "lease/keepalive", json!({ "ID": id }))["result"]["TTL"], "3");
            assert_eq!(ask(follower, "lease/timetolive", json!({ "ID": id, "keys": true }))["keys"], json!(["aw=="]));
        }
        for at in 0..3 {
            wait::until("the lease has expired", || ask(at, "kv/range", json!({ "key": "aw==" }))["count"].is_null());
        }
        assert_eq!(ask(follower, "lease/timetolive", json!({ "ID": id }))["TTL"], "-1");
        let words = if leader == 0 { "finished peer corruption check" } else { "have the same data" };
        let checks = || cluster.members[leader].log_text().matches(words).count();
        let before = checks();
        wait::until("a whole check follows the expiry", || checks() >= before + 2);
        assert_eq!(ask(leader, "maintenance/alarm", json!({}))["alarms"], Value::Null);
        let target = ask(follower, "maintenance/status", json!({}))["header"]["member_id"].clone();
        ask(leader, "maintenance/transfer-leadership", json!({ "targetID": target }));
        cluster.catch_up();
    }
    assert!(!cluster.members[0].log_text().contains("high clock drift"), "etcd can read the time of detcd");
}
