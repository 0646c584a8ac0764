//! The alerts of etcd-mixin, which operators of etcd have in their Prometheus, fire on detcd.
//!
//! Each test causes a problem while it records the members' metrics, and `reference-etcd/alerts` then evaluates the
//! alerts. The recording pretends that scrapes are 30 seconds apart, so that a test need not last as long as an alert
//! takes to fire.
use detcd_node::proto::etcdserverpb::PutRequest;
use detcd_tests::support::{
    Addresses, Cluster, ReferenceEtcd,
    binaries::{detcd, etcd_is_under_test},
    clients::calls::{kv, make_leader, runtime},
    files,
    net::http,
    process::{self, Output},
    wait,
};
use std::{collections::BTreeSet, fmt::Write, process::Command, thread::sleep, time::Duration};

const SCRAPE_SECONDS: u64 = 30;
const QUOTA_BYTES: usize = 16 << 20;
const VALUE_BYTES: usize = 200 << 10;
/// The duration of each `fdatasync` on the slow disk.
const SLOW_SYNC_MS: u64 = 1_200;
/// The round-trip time above which the alerts consider a member slow.
const SLOW_ANSWER_SECONDS: f64 = 0.15;

/// Recorded responses of `/metrics`, in the format that `reference-etcd/alerts` reads.
#[derive(Default)]
struct Recording {
    scrapes: String,
    seconds: u64,
}

impl Recording {
    /// Scrapes all members. A member that is down yields no metrics.
    fn scrape(&mut self, cluster: &Cluster) {
        self.seconds += SCRAPE_SECONDS;
        for member in &cluster.members {
            let metrics = http::get(member.site(), "/metrics").map(|answer| answer.body).unwrap_or_default();
            writeln!(self.scrapes, "#scrape {} {}\n{metrics}", self.seconds, member.address.client).expect("memory");
        }
    }

    fn scrape_often(&mut self, cluster: &Cluster, count: usize, pause: Duration) {
        for _ in 0..count {
            self.scrape(cluster);
            sleep(pause);
        }
    }

    /// Checks that exactly these alerts fire.
    #[track_caller]
    fn check(&self, reference: &ReferenceEtcd, expected: &[&str]) {
        let Output { code, stdout, stderr, .. } =
            process::run(Command::new(reference.alerts()), &self.scrapes, Duration::from_secs(120));
        assert_eq!(code, Some(0), "{stderr}");
        let fired: BTreeSet<_> = stdout.lines().collect();
        assert_eq!(fired, expected.iter().copied().collect());
    }
}

fn cluster(members: usize, flags: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::prepare(&detcd(), &Addresses::reserve(members));
    for member in &mut cluster.members {
        flags.iter().for_each(|(name, value)| member.set(name, value));
    }
    cluster
}

/// Returns `None` if the binary under test is etcd. The same alerts fire for etcd, but its members take longer to start
/// and to elect a leader.
fn reference() -> Option<ReferenceEtcd> {
    (!etcd_is_under_test()).then(ReferenceEtcd::find)
}

/// Sends `count` puts within the given time, and returns how many failed.
fn put_many(cluster: &Cluster, count: usize, within: Duration) -> usize {
    runtime().block_on(async {
        let kv = kv(cluster.members[0].site()).await;
        let mut calls = Vec::new();
        for number in 0..count {
            let put = PutRequest { key: format!("k{}", number % 100).into(), value: "v".into(), ..Default::default() };
            let mut kv = kv.clone();
            calls.push(tokio::spawn(async move { kv.put(put).await.is_err() }));
            if number % 100 == 0 {
                tokio::time::sleep(within * 100 / count as u32).await;
            }
        }
        let mut failed = 0;
        for call in calls {
            failed += usize::from(call.await.expect("no panic"));
        }
        failed
    })
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn no_alert_fires_on_a_healthy_cluster() {
    let Some(reference) = reference() else { return };
    let mut cluster = cluster(3, &[("metrics", "extensive")]);
    cluster.start_all();
    let mut recording = Recording::default();
    for _ in 0..50 {
        assert_eq!(put_many(&cluster, 20, Duration::from_millis(50)), 0);
        recording.scrape(&cluster);
    }
    recording.check(&reference, &[]);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn alerts_of_a_lost_quorum() {
    let Some(reference) = reference() else { return };
    let mut cluster = cluster(3, &[]);
    cluster.start_all();
    let mut recording = Recording::default();
    recording.scrape_often(&cluster, 10, Duration::from_millis(50));
    cluster.member(1).kill9();
    cluster.member(2).kill9();
    let failed = std::thread::scope(|scope| {
        let calls = scope.spawn(|| put_many(&cluster, 15_000, Duration::from_secs(3)));
        while !calls.is_finished() {
            recording.scrape_often(&cluster, 1, Duration::from_millis(150));
        }
        calls.join().expect("no panic")
    });
    assert_eq!(failed, 15_000);
    recording.scrape_often(&cluster, 45, Duration::from_millis(10));
    let expected = [
        "etcdHighNumberOfFailedGRPCRequests critical",
        "etcdHighNumberOfFailedGRPCRequests warning",
        "etcdHighNumberOfFailedProposals warning",
        "etcdInsufficientMembers critical",
        "etcdMembersDown warning",
        "etcdNoLeader critical",
    ];
    recording.check(&reference, &expected);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn an_alert_of_many_leader_changes() {
    let Some(reference) = reference() else { return };
    let mut cluster = cluster(3, &[]);
    cluster.start_all();
    let mut recording = Recording::default();
    recording.scrape_often(&cluster, 10, Duration::from_millis(50));
    for round in 0..6 {
        runtime().block_on(make_leader(&cluster, round % 3));
        recording.scrape_often(&cluster, 2, Duration::from_millis(100));
    }
    recording.scrape_often(&cluster, 15, Duration::from_millis(20));
    recording.check(&reference, &["etcdHighNumberOfLeaderChanges warning"]);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn alerts_of_a_full_store() {
    let Some(reference) = reference() else { return };
    let mut cluster = cluster(1, &[("quota-backend-bytes", &QUOTA_BYTES.to_string())]);
    cluster.start_all();
    let mut recording = Recording::default();
    recording.scrape_often(&cluster, 10, Duration::from_millis(10));
    runtime().block_on(async {
        let mut kv = kv(cluster.members[0].site()).await;
        for number in 0..120 {
            let value = vec![7; VALUE_BYTES].into();
            let _ = kv.put(PutRequest { key: format!("k{number}").into(), value, ..Default::default() }).await;
            recording.scrape(&cluster);
        }
    });
    let expected = [
        "etcdDatabaseQuotaLowSpace critical",
        "etcdExcessiveDatabaseGrowth warning",
        "etcdHighNumberOfFailedGRPCRequests critical",
        "etcdHighNumberOfFailedGRPCRequests warning",
    ];
    recording.check(&reference, &expected);
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn alerts_of_a_slow_disk() {
    let Some(reference) = reference() else { return };
    let dir = files::temp_dir();
    let text = format!("int fdatasync(int file) {{ usleep({SLOW_SYNC_MS}000); return fsync(file); }}");
    let library = files::library(dir.path(), &text);
    let mut cluster = cluster(1, &[("metrics", "extensive")]);
    cluster.member(0).add_env("LD_PRELOAD", library.to_str().expect("a path in UTF-8"));
    cluster.start_all();
    let mut recording = Recording::default();
    for _ in 0..9 {
        assert_eq!(put_many(&cluster, 1, Duration::ZERO), 0);
        recording.scrape_often(&cluster, 5, Duration::ZERO);
    }
    let expected = [
        "etcdGRPCRequestsSlow critical",
        "etcdHighCommitDurations warning",
        "etcdHighFsyncDurations critical",
        "etcdHighFsyncDurations warning",
    ];
    recording.check(&reference, &expected);
}

/// A member that is paused most of the time answers late. Its peers measure the round-trip time every four seconds.
#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn an_alert_of_slow_communication() {
    let Some(reference) = reference() else { return };
    let mut cluster = cluster(3, &[("election-timeout", "5000")]);
    cluster.start_all();
    let mut recording = Recording::default();
    let site = cluster.members[0].site();
    let measured = || http::metric(&site, "etcd_network_peer_round_trip_time_seconds_sum").expect("a metric");
    recording.scrape(&cluster);
    // Cause several late answers. A single late answer affects only nine scrapes, and the alert needs twenty to fire.
    for _ in 0..4 {
        let mut before = measured();
        wait::until("a late answer is measured", || {
            cluster.member(2).pause();
            sleep(Duration::from_millis(700));
            cluster.member(2).resume();
            let now = measured();
            now - std::mem::replace(&mut before, now) > SLOW_ANSWER_SECONDS
        });
        recording.scrape_often(&cluster, 7, Duration::ZERO);
    }
    recording.check(&reference, &["etcdMemberCommunicationSlow warning"]);
}
