//! The node's metrics, in Prometheus' text format and under etcd's names.
//!
//! `docs/reference/metrics.md` is generated from the help texts, so write each one as a sentence for an operator.
//!
//! This module may use `config` and `runtime`.
mod calls;
mod cluster;
mod histogram;
mod messages;
mod numbers;
mod operations;
mod requests;
mod snapshot_files;
mod traffic;

use std::{
    collections::BTreeMap,
    fmt::Write,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_core::{
    error::RequestError,
    event::{NodeEvent, Role},
    replica::Status,
    state_machine::StateMachine,
    types::{MemberId, Term},
    watch::Payload,
};
use parking_lot::Mutex;

pub use self::{
    calls::{Call, Calls, GRPC_CODES, Method, count_messages},
    operations::{Operations, Timer},
    snapshot_files::MeasuredDisk,
    traffic::Traffic,
};
use self::{
    cluster::Cluster,
    histogram::{Bounds, Histogram},
    requests::{Counters, Requests},
};
use crate::{
    config::{Config, ETCD_VERSION, Feature},
    runtime::host::ProcessStats,
};

/// An fsync of the WAL that takes longer than this is logged (etcd's value).
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// The histogram bounds for WAL fsyncs, which are the same as etcd's.
pub struct Fsyncs;

impl Bounds for Fsyncs {
    const MS: &'static [f64] =
        &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1_024.0, 2_048.0, 4_096.0, 8_192.0];
}

/// The histogram bounds for the driver's steps. No step should take more than 5 ms.
struct Steps;

impl Bounds for Steps {
    const MS: &'static [f64] = &[0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 50.0, 200.0, 1_000.0];
}

/// etcd's default for the time after which an entry counts as applied slowly.
const SLOW_STEP: Duration = Duration::from_millis(100);

/// The metrics of one node. Nodes in the same process do not share them.
#[derive(Default)]
pub struct Metrics {
    has_leader: AtomicU64,
    is_leader: AtomicU64,
    leader: AtomicU64,
    leader_changes: AtomicU64,
    committed: AtomicU64,
    applied: AtomicU64,
    pending: AtomicU64,
    failed: AtomicU64,
    revision: AtomicU64,
    compacted: AtomicU64,
    store_bytes: AtomicU64,
    quota_bytes: AtomicU64,
    fsync: Histogram<Fsyncs>,
    driver_steps: Histogram<Steps>,
    /// See [`Config::extensive_metrics`](crate::config::Config::extensive_metrics).
    pub is_extensive: bool,
    peers_connected: AtomicU64,
    watchers: AtomicU64,
    keys: AtomicU64,
    auth_revision: AtomicU64,
    puts: AtomicU64,
    deletes: AtomicU64,
    expired_leases: AtomicU64,
    /// The number of steps of the driver that took longer than [`SLOW_STEP`].
    slow_steps: AtomicU64,
    log_bytes: AtomicU64,
    is_learner: AtomicU64,
    /// The number of bytes received from clients.
    pub client_received_bytes: AtomicU64,
    pub client_sent_bytes: AtomicU64,
    pub healthy_answers: AtomicU64,
    pub unhealthy_answers: AtomicU64,
    pub calls: Calls,
    pub operations: Operations,
    /// The number of reads whose confirmation by a quorum timed out.
    slow_reads: AtomicU64,
    /// The number of reads that failed for another reason than a timeout.
    failed_reads: AtomicU64,
    /// The term and the time of the last heartbeat that this leader sent to each member.
    heartbeats: Mutex<BTreeMap<MemberId, (Term, Duration)>>,
    heartbeat_interval: Duration,
    late_heartbeats: AtomicU64,
    /// Whether a snapshot from the leader is about to replace this member's data.
    is_installing: AtomicU64,
    promoted_learners: AtomicU64,
    failed_promotions: Counters,
    pub requests: Requests,
    failed_streams: Counters,
    /// The number of ranges that were answered.
    ranges: AtomicU64,
    /// The number of read-only transactions with more than one range.
    read_txns: AtomicU64,
    txns: AtomicU64,
    put_bytes: AtomicU64,
    watch_streams: AtomicU64,
    watch_events: AtomicU64,
    slow_watches: AtomicU64,
    pending_events: AtomicU64,
    granted_leases: AtomicU64,
    revoked_leases: AtomicU64,
    renewed_leases: AtomicU64,
    cluster: Mutex<Cluster>,
    features: Vec<Feature>,
    checks: Mutex<BTreeMap<[&'static str; 2], Checked>>,
    /// The number of `/metrics` requests that are being answered.
    scrapes_in_progress: AtomicU64,
    /// The number of `/metrics` requests that were answered.
    scrapes: AtomicU64,
    /// The traffic with each peer.
    peers: Mutex<BTreeMap<MemberId, Arc<Traffic>>>,
}

/// The results of one health check: its latest outcome, and how often it has passed and failed.
#[derive(Default)]
struct Checked {
    is_good: bool,
    good: u64,
    bad: u64,
}

impl Metrics {
    pub fn new(config: &Config) -> Metrics {
        Metrics {
            is_extensive: config.extensive_metrics,
            quota_bytes: AtomicU64::new(config.quota_bytes.unwrap_or_default()),
            heartbeat_interval: Duration::from_millis(config.heartbeat_ms),
            features: config.features.clone(),
            ..Metrics::default()
        }
    }

    /// Returns the traffic counters for the peer `id`. They are exported until [`Metrics::forget_peer`] is called.
    pub fn peer(&self, id: MemberId) -> Arc<Traffic> {
        self.peers.lock().entry(id).or_default().clone()
    }

    pub(crate) fn forget_peer(&self, id: MemberId) {
        self.peers.lock().remove(&id);
    }

    pub fn observe(&self, event: &NodeEvent) {
        match event {
            NodeEvent::RoleChanged { role, leader, .. } => {
                self.is_leader.store(u64::from(*role == Role::Leader), Relaxed);
                self.has_leader.store(u64::from(leader.is_some()), Relaxed);
                if leader.is_some_and(|leader| self.leader.swap(leader.0, Relaxed) != leader.0) {
                    self.leader_changes.fetch_add(1, Relaxed);
                }
            }
            NodeEvent::Rejected { .. } => {
                self.failed.fetch_add(1, Relaxed);
            }
            NodeEvent::PeerConnected { peer } => {
                self.peers_connected.fetch_add(1, Relaxed);
                self.note_active(*peer, true);
            }
            NodeEvent::PeerLost { peer } => {
                self.peers_connected.fetch_sub(1, Relaxed);
                self.note_active(*peer, false);
            }
            NodeEvent::SnapshotReceived { .. } => self.is_installing.store(1, Relaxed),
            NodeEvent::SnapshotInstalled { .. } => self.is_installing.store(0, Relaxed),
            NodeEvent::LeaseExpired { .. } => {
                self.expired_leases.fetch_add(1, Relaxed);
            }
            _ => {}
        }
    }

    fn note_active(&self, peer: MemberId, is_active: bool) {
        if let Some(traffic) = self.peers.lock().get(&peer) {
            traffic.is_active.store(is_active, Relaxed);
            traffic.disconnections.fetch_add(u64::from(!is_active), Relaxed);
        }
    }

    /// Records that a received snapshot was dropped because it is not needed.
    pub(crate) fn snapshot_dropped(&self) {
        self.is_installing.store(0, Relaxed);
    }

    /// Records that a client renews a lease or asks about one. Renewals count only on the leader, to which other
    /// members forward them.
    pub(crate) fn lease_called(&self, renews: bool) {
        let is_renewal = renews && self.is_leader.load(Relaxed) == 1;
        self.renewed_leases.fetch_add(u64::from(is_renewal), Relaxed);
    }

    /// Records that a range outside a transaction was answered.
    pub(crate) fn range_read(&self, is_good: bool, took: Duration) {
        self.ranges.fetch_add(1, Relaxed);
        let Operations { ranges, failed_ranges, .. } = &self.operations;
        (if is_good { ranges } else { failed_ranges }).record(took);
    }

    /// Records a read-only transaction with this many ranges.
    pub(crate) fn txn_read(&self, ranges: usize) {
        self.ranges.fetch_add(ranges as u64, Relaxed);
        self.read_txns.fetch_add(u64::from(ranges > 1), Relaxed);
    }

    pub(crate) fn watch_updated(&self, payload: &Payload) {
        if let Payload::Events(events) = payload {
            self.watch_events.fetch_add(events.len() as u64, Relaxed);
        }
    }

    /// Records how many watches lag behind the store, and how many events wait to be sent on their streams.
    pub(crate) fn watches_counted(&self, slow_watches: usize, pending_events: usize) {
        self.slow_watches.store(slow_watches as u64, Relaxed);
        self.pending_events.store(pending_events as u64, Relaxed);
    }

    /// Records that a linearizable read was answered.
    pub(crate) fn read_answered(&self, error: Option<RequestError>) {
        match error {
            None | Some(RequestError::Stopped) => {}
            Some(RequestError::Timeout) => drop(self.slow_reads.fetch_add(1, Relaxed)),
            Some(_) => drop(self.failed_reads.fetch_add(1, Relaxed)),
        }
    }

    /// Records that this leader sends a heartbeat. As in etcd, it counts as late after two intervals.
    pub(crate) fn heartbeat_sent(&self, to: MemberId, term: Term, now: Duration) {
        let before = self.heartbeats.lock().insert(to, (term, now));
        let is_late =
            |(then, at): (Term, Duration)| then == term && now.saturating_sub(at) > 2 * self.heartbeat_interval;
        self.late_heartbeats.fetch_add(u64::from(before.is_some_and(is_late)), Relaxed);
    }

    /// Records the result of asking this member, as the leader, to promote a learner.
    pub fn promotion_answered(&self, error: Option<RequestError>) {
        match error {
            None => drop(self.promoted_learners.fetch_add(1, Relaxed)),
            Some(RequestError::NotLeader) => {}
            // The labels have etcd's internal error texts, because etcd counts these errors before it converts them to
            // those of its API.
            Some(RequestError::MemberNotFound) => {
                self.failed_promotions.count("Reason=\"membership: ID not found\"".into())
            }
            Some(RequestError::NotLearner) => {
                self.failed_promotions.count("Reason=\"membership: can only promote a learner member\"".into());
            }
            Some(error) => self.failed_promotions.count(format!("Reason=\"etcdserver: {error}\"")),
        }
    }

    /// Records that the next request on a client's stream could not be received. `api` is etcd's name for the API.
    pub fn stream_failed(&self, api: &str, status: &tonic::Status) {
        if status.code() != tonic::Code::Cancelled {
            self.failed_streams.count(format!("API=\"{api}\",Type=\"receive\""));
        }
    }

    /// Records the result of a health check. `kind` is `livez` or `readyz`.
    pub fn checked(&self, kind: &'static str, name: &'static str, is_good: bool) {
        let mut checks = self.checks.lock();
        let checked = checks.entry([kind, name]).or_default();
        checked.is_good = is_good;
        *(if is_good { &mut checked.good } else { &mut checked.bad }) += 1;
    }

    pub fn status(&self, status: &Status, state_machine: &StateMachine, pending: usize, watch_streams: usize) {
        self.cluster.lock().follow(state_machine);
        self.watch_streams.store(watch_streams as u64, Relaxed);
        self.txns.store(status.written.txns + self.read_txns.load(Relaxed), Relaxed);
        self.put_bytes.store(status.written.put_bytes, Relaxed);
        self.granted_leases.store(status.written.granted_leases, Relaxed);
        self.revoked_leases.store(status.written.revoked_leases, Relaxed);
        self.watchers.store(status.watches as u64, Relaxed);
        self.keys.store(state_machine.store.live_keys() as u64, Relaxed);
        self.auth_revision.store(state_machine.auth.revision(), Relaxed);
        self.puts.store(status.written.puts, Relaxed);
        self.deletes.store(status.written.deletes, Relaxed);
        self.committed.store(status.committed.0, Relaxed);
        self.applied.store(status.applied.0, Relaxed);
        self.pending.store(pending as u64, Relaxed);
        self.revision.store(status.revision.0 as u64, Relaxed);
        self.compacted.store(state_machine.store.compacted().0 as u64, Relaxed);
        self.store_bytes.store(status.bytes, Relaxed);
        self.is_learner.store(u64::from(status.is_learner), Relaxed);
    }

    /// Records that this many bytes were written to the WAL and synced.
    pub(crate) fn log_synced(&self, bytes: u64, took: Duration) {
        self.log_bytes.fetch_add(bytes, Relaxed);
        self.fsync.record(took);
        // This needs no rate limit, because the WAL has only one fsync in progress.
        if took > SLOW_SYNC {
            tracing::warn!(target: "wal", { ?took, "expected-duration" = ?SLOW_SYNC }, "slow fdatasync");
        }
    }

    /// Records how long the driver worked for one wake-up.
    pub(crate) fn driver_ran(&self, time: Duration) {
        self.driver_steps.record(time);
        if time > SLOW_STEP {
            self.slow_steps.fetch_add(1, Relaxed);
        }
    }

    /// Renders all metrics in Prometheus' text format.
    pub fn render(
        &self,
        member: MemberId,
        cluster_version: Option<&str>,
        process_stats: Option<ProcessStats>,
    ) -> String {
        self.scrapes_in_progress.fetch_add(1, Relaxed);
        let mut out = String::with_capacity(192 << 10);
        self.render_numbers(&mut out);
        let fsyncs = "Measures how long the fsyncs of the WAL take.";
        self.fsync.render("etcd_disk_wal_fsync_duration_seconds", fsyncs, &mut out);
        let commits = "Equals `etcd_disk_wal_fsync_duration_seconds`, because the WAL is the only file that clients \
                       wait for. In etcd, clients also wait for commits of the backend.";
        self.fsync.render("etcd_disk_backend_commit_duration_seconds", commits, &mut out);
        self.cluster.lock().render(member, &mut out);
        traffic::render(member, &self.peers.lock(), &mut out);
        let steps = "Measures how long the main thread's steps take. All requests wait during a step. Most steps take \
                     less than 5 ms, but large values and transactions take longer. With `--metrics=extensive` the \
                     histogram counts only CPU time, without the time spent waiting for a CPU.";
        self.driver_steps.render("detcd_driver_step_seconds", steps, &mut out);
        self.calls.render(self.is_extensive, &mut out);
        self.operations.render(&mut out);
        self.render_states(&mut out);
        if let Some(process_stats) = process_stats {
            render_process_stats(&mut out, process_stats);
        }
        let _ = write!(
            out,
            "# HELP etcd_server_id Is always 1. The label has this member's ID.\n\
             # TYPE etcd_server_id gauge\n\
             etcd_server_id{{server_id=\"{member}\"}} 1\n\
             # HELP etcd_server_version Is always 1. The label has the etcd version that this member implements.\n\
             # TYPE etcd_server_version gauge\n\
             etcd_server_version{{server_version=\"{ETCD_VERSION}\"}} 1\n"
        );
        if let Some(version) = cluster_version {
            let minor = version.rsplit_once('.').map_or(version, |(minor, _)| minor);
            let _ = write!(
                out,
                "# HELP etcd_cluster_version Is always 1. The label has the version that all members support.\n\
                 # TYPE etcd_cluster_version gauge\n\
                 etcd_cluster_version{{cluster_version=\"{minor}\"}} 1\n"
            );
        }
        self.scrapes_in_progress.fetch_sub(1, Relaxed);
        self.scrapes.fetch_add(1, Relaxed);
        out
    }

    /// Writes the metrics that have labels.
    fn render_states(&self, out: &mut String) {
        self.requests.render(out);
        let failures = "Counts the failures to receive a client's next request on a watch or keep-alive stream.";
        self.failed_streams.render("etcd_network_server_stream_failures_total", failures, out);
        let promotions = "Counts the failed learner promotions that this member has handled as the leader.";
        self.failed_promotions.render("etcd_server_learner_promote_failures", promotions, out);
        let mut metric = |name: &str, kind: &str, help: &str, series: Vec<(String, u64)>| {
            if !series.is_empty() {
                let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
                for (labels, value) in series {
                    let _ = writeln!(out, "{name}{{{labels}}} {value}");
                }
            }
        };
        let features = self.features.iter().map(|Feature { name, stage, is_enabled }| {
            (format!("name=\"{name}\",stage=\"{stage}\""), u64::from(*is_enabled))
        });
        let help = "Is 1 for each feature gate that is on, and 0 for each that is off.";
        metric("etcd_server_feature_enabled", GAUGE, help, features.collect());
        let checks = self.checks.lock();
        let labels = |[kind, name]: &[&str; 2]| format!("name=\"{name}\",type=\"{kind}\"");
        let last = checks.iter().map(|(check, checked)| (labels(check), u64::from(checked.is_good)));
        let help = "Is 1 for each check of `/livez` or `/readyz` that passed when it last ran, and otherwise 0.";
        metric("etcd_server_healthcheck", GAUGE, help, last.collect());
        let counts = checks.iter().flat_map(|(check, checked)| {
            let counts =
                [("success", checked.good), ("error", checked.bad)].into_iter().filter(|(_, count)| *count > 0);
            let [kind, name] = check;
            counts.map(move |(status, count)| (format!("name=\"{name}\",status=\"{status}\",type=\"{kind}\""), count))
        });
        let help = "Counts the results of each check of `/livez` and `/readyz`.";
        metric("etcd_server_healthchecks_total", COUNTER, help, counts.collect());
        // Scrapes never fail here. The series for 500 and 503 are exported only because etcd always exports them.
        let scrapes = [(200, self.scrapes.load(Relaxed)), (500, 0), (503, 0)];
        let scrapes = scrapes.map(|(code, count)| (format!("code=\"{code}\""), count)).into();
        let help = "Counts the scrapes of `/metrics`, not including the current one.";
        metric("promhttp_metric_handler_requests_total", COUNTER, help, scrapes);
    }
}

const GAUGE: &str = "gauge";
const COUNTER: &str = "counter";

fn render_process_stats(out: &mut String, process_stats: ProcessStats) {
    let mut metric = |name: &str, kind: &str, help: &str, value: f64| {
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
    };
    let help = "Shows the resident memory (RSS) of the process.";
    metric("process_resident_memory_bytes", "gauge", help, process_stats.resident_bytes as f64);
    for name in ["process_open_fds", "os_fd_used"] {
        metric(name, "gauge", "Shows how many file descriptors the process has open.", process_stats.open_files as f64);
    }
    for name in ["process_max_fds", "os_fd_limit"] {
        metric(
            name,
            "gauge",
            "Shows how many file descriptors the process is allowed to open.",
            process_stats.files_max as f64,
        );
    }
    let help = "Counts the CPU time that the process has used.";
    metric("process_cpu_seconds_total", "counter", help, process_stats.cpu_seconds);
    let help = "Shows the virtual memory of the process.";
    metric("process_virtual_memory_bytes", GAUGE, help, process_stats.virtual_bytes as f64);
    let max = process_stats.virtual_bytes_max as f64;
    metric("process_virtual_memory_max_bytes", GAUGE, "Shows the limit on the virtual memory of the process.", max);
    let received = process_stats.received_bytes as f64;
    let help = "Counts the bytes that the whole machine or container has received over the network.";
    metric("process_network_receive_bytes_total", COUNTER, help, received);
    let sent = process_stats.sent_bytes as f64;
    let help = "Counts the bytes that the whole machine or container has sent over the network.";
    metric("process_network_transmit_bytes_total", COUNTER, help, sent);
    let help = "Shows when the process started, as a Unix time.";
    metric("process_start_time_seconds", "gauge", help, process_stats.started);
}
