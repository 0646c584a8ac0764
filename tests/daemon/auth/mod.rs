//! Tests users and roles with real processes. `etcd::etcdctl` and `etcd::random::access` compare the rules with etcd's.
mod certificates;
mod moves;
mod signed_tokens;

use detcd_tests::support::{
    Addresses, Cluster, Ctl, ReferenceEtcd,
    binaries::detcd,
    clients::{
        auth::{KEY, call, enable, log_in},
        calls::{make_leader, runtime},
        etcdctl,
    },
    cluster::Member,
    net::http::{self, Site},
    wait,
};
use serde_json::json;
use std::{
    path::Path,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
};

/// Prepares members with the lowest bcrypt cost, so that hashing passwords is fast.
fn prepare(binary: &Path, members: usize) -> Cluster {
    let mut cluster = Cluster::prepare(binary, &Addresses::reserve(members));
    set_all(&mut cluster, "bcrypt-cost", "4");
    cluster
}

fn set_all(cluster: &mut Cluster, flag: &str, value: &str) {
    cluster.members.iter_mut().for_each(|member| member.set(flag, value));
}

fn get(site: &Site, token: &str) -> Result<(), String> {
    call(site, token, "kv/range", json!({ "key": KEY })).map(drop)
}

fn put(site: &Site, token: &str) -> Result<(), String> {
    call(site, token, "kv/put", json!({ "key": KEY, "value": KEY })).map(drop)
}

fn refused<T>(why: &str) -> Result<T, String> {
    Err(format!("etcdserver: {why}"))
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

/// Runs etcdctl as root, and returns what it prints.
#[track_caller]
fn as_root(reference: &ReferenceEtcd, member: &Member, line: &str) -> String {
    let args = words(&format!("--user=root:secret {line}"));
    let output = etcdctl::run(reference, Ctl::V36, &member.address.endpoint(), &args, "");
    assert_eq!(output.code, Some(0), "{line}: {}", output.stderr);
    output.stdout
}

#[test]
fn a_simple_token_is_valid_at_every_member_until_the_password_changes_or_the_member_restarts() {
    let mut cluster = prepare(&detcd(), 3);
    cluster.start_all();
    let sites: Vec<_> = cluster.members.iter().map(Member::site).collect();
    enable(&sites[0]);
    let ann = log_in(&sites[1], "ann", "apple").unwrap();
    let root = log_in(&sites[1], "root", "secret").unwrap();
    for site in &sites {
        assert_eq!((get(site, &ann), put(site, &ann)), (Ok(()), refused("permission denied")));
        assert_eq!(get(site, &format!("Bearer {ann}")), Ok(()));
    }
    call(&sites[2], &root, "auth/user/changepw", json!({ "name": "ann", "password": "apricot" })).unwrap();
    for site in &sites {
        assert_eq!((get(site, &ann), put(site, &root)), (refused("invalid auth token"), Ok(())));
    }
    cluster.member(0).kill9();
    cluster.member(0).restart();
    wait::until("the member has forgotten the token", || get(&sites[0], &root) == refused("invalid auth token"));
}

#[test]
fn the_log_tells_who_was_refused_but_no_file_has_a_password() {
    let mut cluster = prepare(&detcd(), 1);
    set_all(&mut cluster, "log-level", "debug");
    cluster.start_all();
    let site = cluster.members[0].site();
    enable(&site);
    let root = log_in(&site, "root", "secret").unwrap();
    let without = json!({ "name": "robot", "password": "apple", "options": { "no_password": true } });
    call(&site, &root, "auth/user/add", without).unwrap();
    assert!(log_in(&site, "ann", "secret").is_err() && get(&site, "").is_err());
    for words in ["enabled authentication", r#""user":"ann""#, "has not logged in", r#""remote-addr":"127.0.0.1:"#] {
        cluster.members[0].wait_logged(words);
    }
    cluster.member(0).stop();
    let member = &cluster.members[0];
    let found =
        std::process::Command::new("grep").args(["-rlE", "apple|secret"]).arg(&member.data_dir).output().unwrap();
    assert_eq!((found.status.code(), String::from_utf8_lossy(&found.stdout)), (Some(1), "".into()));
    assert!(["apple", "secret", &root].iter().all(|secret| !member.log_text().contains(secret)));
}

/// The test compares the order of answers and does not measure time. Checking a password takes so long that the other
/// calls finish before most of the logins.
#[test]
fn other_calls_overtake_a_flood_of_log_ins() {
    const FLOOD: usize = 12;
    let mut cluster = prepare(&detcd(), 1);
    set_all(&mut cluster, "bcrypt-cost", "11");
    cluster.start_all();
    let site = cluster.members[0].site();
    enable(&site);
    let root = log_in(&site, "root", "secret").unwrap();
    let answered = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..FLOOD {
            scope.spawn(|| {
                // On a busy machine, the last logins may time out instead.
                if log_in(&site, "ann", "guess").unwrap_err().contains("authentication failed") {
                    answered.fetch_add(1, Relaxed);
                }
            });
        }
        wait::until("the flood has begun", || answered.load(Relaxed) > 0);
        assert_eq!((put(&site, &root), get(&site, &root)), (Ok(()), Ok(())));
        assert!(answered.load(Relaxed) < FLOOD);
    });
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_member_that_was_down_when_authentication_was_enabled_sends_no_events_to_strangers() {
    let reference = ReferenceEtcd::find();
    let mut cluster = prepare(&detcd(), 3);
    cluster.start_all();
    cluster.member(2).stop();
    let site = cluster.members[0].site();
    enable(&site);
    as_root(&reference, &cluster.members[0], "put k confidential");
    cluster.members[..2].iter_mut().for_each(Member::pause);
    cluster.member(2).launch();
    let late = &cluster.members[2];
    wait::until("it listens", || http::get(late.site(), "/version").is_ok());
    let site = late.site();
    let watch = json!({ "create_request": { "key": KEY } }).to_string();
    let stranger = thread::spawn(move || http::send(site, "POST /v3/watch", &[], &watch).unwrap().body);
    let watchers = || http::metric(late.site(), "etcd_debugging_mvcc_watcher_total");
    wait::until("the member admits the watch", || watchers() == Some(1.0));
    cluster.members[..2].iter_mut().for_each(Member::resume);
    let answers = stranger.join().unwrap();
    assert!(!answers.contains("events") && answers.contains("have changed while this member was down"), "{answers}");
}

/// After a crash, the member's disk may not record that the entry which enabled authentication is committed. The member
/// must still not serve data to clients without a token.
#[test]
fn a_member_that_starts_alone_after_a_crash_shows_no_data_to_strangers() {
    let mut cluster = prepare(&detcd(), 2);
    cluster.start_all();
    let site = cluster.members[0].site();
    put(&site, "").unwrap();
    enable(&site);
    cluster.members.iter_mut().for_each(Member::kill9);
    cluster.member(0).launch();
    wait::until("it listens", || http::get(&site, "/version").is_ok());
    let calls = [
        ("kv/range", json!({ "key": KEY, "serializable": true })),
        ("watch", json!({ "create_request": { "key": KEY } })),
        ("maintenance/snapshot", json!({})),
        ("lease/leases", json!({})),
    ];
    for (path, body) in calls {
        let answer = http::send(&site, &format!("POST /v3/{path}"), &[("Grpc-Timeout", "300m")], &body.to_string());
        assert_ne!(answer.unwrap().status, 200, "{path}");
    }
}

#[test]
fn a_follower_that_has_missed_all_users_makes_no_change_for_strangers() {
    let mut cluster = prepare(&detcd(), 3);
    cluster.start_all();
    runtime().block_on(make_leader(&cluster, 0));
    let [leader, follower] = [0, 2].map(|number| cluster.members[number].site());
    cluster.member(2).pause();
    enable(&leader);
    let changes = [
        ("cluster/member/add", json!({ "peerURLs": ["http://127.0.0.1:1"], "isLearner": true })),
        ("maintenance/alarm", json!({ "action": "ACTIVATE", "alarm": "NOSPACE" })),
    ];
    thread::scope(|scope| {
        let calls = changes.map(|(path, body)| scope.spawn(|| call(&follower, "", path, body)));
        cluster.member(2).resume();
        calls.into_iter().for_each(|call| assert_eq!(call.join().unwrap(), refused("user name is empty")));
    });
}
