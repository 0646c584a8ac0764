//! An operator finds out which requests are slow, what fills the store, and who causes the load.
use detcd_node::proto::etcdserverpb::RangeRequest;
use detcd_tests::support::{
    Addresses, Cluster,
    binaries::{detcd, etcd_is_under_test},
    clients::calls::{kv, make_leader, runtime},
    cluster::Member,
    files,
    process::{self, Output},
    wait,
};
use serde_json::{Value, json};
use std::{process::Command, thread, time::Instant};

const SECRET: &str = "a-value-that-no-log-may-show";

fn start(members: usize, flags: &[(&str, &str)]) -> Option<Cluster> {
    if etcd_is_under_test() {
        return None;
    }
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(members));
    for member in &mut cluster.members {
        flags.iter().for_each(|(flag, value)| member.set(flag, value));
    }
    cluster.start_all();
    Some(cluster)
}

fn ctl(endpoint: &str, line: &str) -> Output {
    let mut command = Command::new(detcd());
    command.args(["ctl", "--endpoints", endpoint]).args(line.split(' '));
    process::run(command, "", wait::BOUND)
}

/// Waits for a line with this message that contains `words`, and returns it.
fn logged(member: &Member, message: &str, words: &str) -> Value {
    let find = || {
        let log = member.log_text();
        let mut lines = log.lines().filter(|line| line.contains(words)).flat_map(serde_json::from_str::<Value>);
        lines.find(|line| line["msg"] == message)
    };
    wait::until(&format!("the log has {message:?} with {words:?}"), || find().is_some());
    find().expect("it was just found")
}

#[test]
fn slow_requests_are_logged_in_the_words_of_etcd_even_if_their_client_has_given_up() {
    let Some(mut cluster) = start(2, &[("election-timeout", "3000")]) else { return };
    runtime().block_on(make_leader(&cluster, 0));
    let endpoint = cluster.members[0].address.endpoint();
    cluster.member(1).pause();
    for line in [&format!("put /slow/put {SECRET}"), "get /slow/ --prefix"] {
        assert_eq!(ctl(&endpoint, &format!("{line} --command-timeout=1s")).code, Some(1));
    }
    let member = &cluster.members[0];
    let put = logged(member, "request stats", "/slow/put");
    assert_eq!([&put["level"], &put["response type"]], ["warn", "/etcdserverpb.KV/Put"]);
    assert!(put["remote"].as_str().is_some_and(|remote| remote.starts_with("127.0.0.1:")), "{put}");
    assert!(put["time spent"].as_str().is_some_and(|time| time.ends_with('s')), "{put}");
    let read = logged(member, "apply request took too long", "/slow0");
    assert_eq!([&read["expected-duration"], &read["request"]], ["100ms", r#"key:"/slow/" range_end:"/slow0" "#]);
    assert!(!member.log_text().contains(SECRET));
}

#[test]
fn a_flood_of_slow_requests_is_counted_and_not_logged() {
    /// The log takes this many lines at once, and then one each second.
    const BURST: u64 = 20;
    let Some(cluster) = start(1, &[("warning-unary-request-duration", "1ns")]) else { return };
    let member = &cluster.members[0];
    let runtime = runtime();
    let mut client = runtime.block_on(kv(member.site()));
    let began = Instant::now();
    let lines = || {
        let log = member.log_text();
        Vec::from_iter(log.lines().filter(|line| line.contains("/flood")).flat_map(serde_json::from_str::<Value>))
    };
    wait::until("a line says how many were left out before it", || {
        for _ in 0..BURST {
            let request = RangeRequest { key: "/flood".into(), ..Default::default() };
            runtime.block_on(client.range(request)).expect("an answer");
        }
        lines().iter().any(|line| line["msg"] == "request stats" && line["suppressed"].as_u64() > Some(0))
    });
    let count = lines().iter().filter(|line| line["msg"] == "request stats").count() as u64;
    assert!(count <= BURST + 1 + began.elapsed().as_secs(), "{count} lines in {:?}", began.elapsed());
}

#[test]
fn the_level_debug_logs_every_request_but_no_value() {
    let Some(cluster) = start(1, &[("log-level", "debug"), ("warning-unary-request-duration", "1h")]) else { return };
    let member = &cluster.members[0];
    for line in [&format!("put /quick {SECRET}"), "get /quick", "lease grant 60"] {
        assert_eq!(ctl(&member.address.endpoint(), line).code, Some(0));
    }
    for words in ["KV/Put", "/quick", "Lease/LeaseGrant"] {
        assert_eq!(logged(member, "request stats", words)["level"], "debug");
    }
    assert!(!member.log_text().contains("/h2-"), "the libraries are quiet");
    assert!(!member.log_text().contains(SECRET));
}

#[test]
fn top_shows_the_same_prefixes_for_a_member_and_its_snapshot_and_the_load_of_the_member() {
    let Some(cluster) = start(1, &[]) else { return };
    let endpoint = cluster.members[0].address.endpoint();
    let large = format!("put /app/large/a/b {}", "x".repeat(5_000));
    for line in [&large, "put /app/small/a 1", "put /app/small/a 2", "put /app/small/b 3", "del /app/small/b"] {
        assert_eq!(ctl(&endpoint, line).code, Some(0));
    }
    let top = |more: &str| {
        let output = ctl(&endpoint, &format!("top --write-out=json {more}"));
        serde_json::from_str::<Value>(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    };
    let expected = json!([
        { "prefix": "/app/large/", "keys": 1, "revisions": 1, "bytes": 14 + 5_000 + 64 },
        { "prefix": "/app/small/", "keys": 1, "revisions": 4, "bytes": 4 * (12 + 64) + 3 },
    ]);
    assert_eq!(top("--duration=0")["prefixes"], expected);
    let dir = files::temp_dir();
    let backup = dir.path().join("backup").display().to_string();
    assert_eq!(ctl(&endpoint, &format!("snapshot save {backup}")).code, Some(0));
    assert_eq!(top(&backup)["prefixes"], expected);
    assert!(
        ctl(&endpoint, &format!("top --depth=1 {backup}")).stdout.contains("|  /app/ |    2 |         5 | 5.4 kB |")
    );

    let load = thread::scope(|scope| {
        let measuring = scope.spawn(|| top("--duration=2s"));
        while !measuring.is_finished() {
            ctl(&endpoint, "get /app/large/a/b");
        }
        measuring.join().expect("it does not panic")["requests"][0].clone()
    });
    assert_eq!([&load["client"], &load["method"], &load["prefix"]], ["127.0.0.1", "Range", "/app/large/"]);
    assert!(load["responseBytes"].as_u64() > load["requests"].as_u64().map(|requests| 5_000 * requests), "{load}");
}

#[test]
fn only_root_sees_the_prefixes() {
    let Some(cluster) = start(1, &[("bcrypt-cost", "4")]) else { return };
    let endpoint = cluster.members[0].address.endpoint();
    for line in ["user add root:secret", "user grant-role root root", "user add guest:secret", "auth enable"] {
        assert_eq!(ctl(&endpoint, line).code, Some(0), "{line}");
    }
    assert_eq!(ctl(&endpoint, "top --duration=0 --user=root:secret").code, Some(0));
    let refused = ctl(&endpoint, "top --duration=0 --user=guest:secret");
    assert!(refused.code == Some(1) && refused.stderr.contains("permission denied"), "{refused:?}");
}
