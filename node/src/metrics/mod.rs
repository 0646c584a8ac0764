//! The node's metrics, in Prometheus' text format and under etcd's names.
//!
//! This module may use `config` and `runtime`.
mod calls;
mod histogram;
mod messages;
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
    state_machine::{StateMachine, alarms::Alarms},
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
    histogram::{Bounds, Histogram},
    requests::{Counters, Requests},
};
use crate::{
    config::{Config, ETCD_VERSION, Feature},
    runtime::host::ProcessStats,
};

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
    /// Steps of the driver that took longer than [`SLOW_STEP`].
    slow_steps: AtomicU64,
    log_bytes: AtomicU64,
    is_learner: AtomicU64,
    /// Bytes that clients sent and got.
    pub client_received_bytes: AtomicU64,
    pub client_sent_bytes: AtomicU64,
    pub healthy_answers: AtomicU64,
    pub unhealthy_answers: AtomicU64,
    pub calls: Calls,
    pub operations: Operations,
    /// The number of reads whose confirmation by a quorum timed out. `failed_reads` counts reads that failed for
    /// another reason.
    slow_reads: AtomicU64,
    failed_reads: AtomicU64,
    /// When this leader last sent a heartbeat to a member, and in which term.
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
    granted_leases: AtomicU64,
    revoked_leases: AtomicU64,
    renewed_leases: AtomicU64,
    alarms: Mutex<Alarms>,
    features: Vec<Feature>,
    checks: Mutex<BTreeMap<[&'static str; 2], Checked>>,
    /// The number of `/metrics` requests that are being answered. `scrapes` counts all of them.
    scrapes_in_progress: AtomicU64,
    scrapes: AtomicU64,
    /// The traffic with each peer.
    peers: Mutex<BTreeMap<MemberId, Arc<Traffic>>>,
}

/// The results of a check of this member's health.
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

    /// The traffic with this member, which is exported until [`Metrics::forget_peer`].
    pub fn peer(&self, id: MemberId) -> Arc<Traffic> {
        self.peers.lock().entry(id).or_default().clone()
    }

    pub fn forget_peer(&self, id: MemberId) {
        self.peers.lock().remove(&id);
    }

    pub fn observe(&self, event: &NodeEvent) {
        match event {
            NodeEvent::RoleChanged { role, leader, .. } => {
                self.is_leader.store(u64::from(*role == Role::Leader), Relaxed);
                let known = *leader != MemberId(0);
                self.has_leader.store(u64::from(known), Relaxed);
                if known && self.leader.swap(leader.0, Relaxed) != leader.0 {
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
    pub fn snapshot_dropped(&self) {
        self.is_installing.store(0, Relaxed);
    }

    /// Records that a client renews a lease or asks about one. Renewals count only on the leader, to which other
    /// members forward them.
    pub fn lease_called(&self, renews: bool) {
        let is_renewal = renews && self.is_leader.load(Relaxed) == 1;
        self.renewed_leases.fetch_add(u64::from(is_renewal), Relaxed);
    }

    /// Records that a range outside a transaction was answered.
    pub fn range_read(&self, is_good: bool, took: Duration) {
        self.ranges.fetch_add(1, Relaxed);
        let Operations { ranges, failed_ranges, .. } = &self.operations;
        (if is_good { ranges } else { failed_ranges }).record(took);
    }

    /// Records a read-only transaction with this many ranges.
    pub fn txn_read(&self, ranges: usize) {
        self.ranges.fetch_add(ranges as u64, Relaxed);
        self.read_txns.fetch_add(u64::from(ranges > 1), Relaxed);
    }

    pub fn watch_updated(&self, payload: &Payload) {
        if let Payload::Events(events) = payload {
            self.watch_events.fetch_add(events.len() as u64, Relaxed);
        }
    }

    /// Records that a linearizable read was answered.
    pub fn read_answered(&self, error: Option<RequestError>) {
        match error {
            None | Some(RequestError::Stopped) => {}
            Some(RequestError::Timeout) => drop(self.slow_reads.fetch_add(1, Relaxed)),
            Some(_) => drop(self.failed_reads.fetch_add(1, Relaxed)),
        }
    }

    /// Records that this leader sends a heartbeat. As in etcd, it counts as late after two intervals.
    pub fn heartbeat_sent(&self, to: MemberId, term: Term, now: Duration) {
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
        *self.alarms.lock() = state_machine.alarms.clone();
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
    pub fn log_synced(&self, bytes: u64, took: Duration) {
        self.log_bytes.fetch_add(bytes, Relaxed);
        self.fsync.record(took);
    }

    /// Records how long the driver worked for one wake-up.
    pub fn driver_ran(&self, time: Duration) {
        self.driver_steps.record(time);
        if time > SLOW_STEP {
            self.slow_steps.fetch_add(1, Relaxed);
        }
    }

    fn numbers_of_the_cluster(&self) -> [Number<'_>; 19] {
        [
            ("etcd_server_has_leader", GAUGE, "1 if a leader is known, otherwise 0.", &self.has_leader),
            ("etcd_server_is_leader", GAUGE, "1 if this member is the leader, otherwise 0.", &self.is_leader),
            ("etcd_server_is_learner", GAUGE, "1 if this member is a learner, otherwise 0.", &self.is_learner),
            ("etcd_server_leader_changes_seen_total", COUNTER, "Leader changes seen.", &self.leader_changes),
            ("etcd_server_proposals_committed_total", GAUGE, "The commit index.", &self.committed),
            ("etcd_server_proposals_applied_total", GAUGE, "The applied index.", &self.applied),
            ("etcd_server_proposals_pending", GAUGE, "Requests that wait for consensus.", &self.pending),
            ("etcd_server_proposals_failed_total", COUNTER, "Requests that failed.", &self.failed),
            ("etcd_server_slow_read_indexes_total", COUNTER, "Reads that timed out.", &self.slow_reads),
            ("etcd_server_read_indexes_failed_total", COUNTER, "Reads that failed otherwise.", &self.failed_reads),
            (
                "etcd_server_heartbeat_send_failures_total",
                COUNTER,
                "Heartbeats that this leader sent late.",
                &self.late_heartbeats,
            ),
            (
                "etcd_server_snapshot_apply_in_progress_total",
                GAUGE,
                "1 while a snapshot from the leader replaces the data, otherwise 0.",
                &self.is_installing,
            ),
            ("etcd_server_learner_promote_successes", COUNTER, "Learners promoted.", &self.promoted_learners),
            ("etcd_server_health_success", COUNTER, "Answers of /health that are good.", &self.healthy_answers),
            ("etcd_server_health_failures", COUNTER, "Answers of /health that are bad.", &self.unhealthy_answers),
            (
                "etcd_network_client_grpc_received_bytes_total",
                COUNTER,
                "Bytes received from clients.",
                &self.client_received_bytes,
            ),
            ("etcd_network_client_grpc_sent_bytes_total", COUNTER, "Bytes sent to clients.", &self.client_sent_bytes),
            (
                "etcd_server_slow_apply_total",
                COUNTER,
                "Steps of the main thread that took more than 100 ms.",
                &self.slow_steps,
            ),
            ("detcd_peers_connected", GAUGE, "Peers from which this member has a stream.", &self.peers_connected),
        ]
    }

    fn numbers_of_the_store(&self) -> [Number<'_>; 21] {
        [
            ("etcd_debugging_auth_revision", GAUGE, "The revision of the users and roles.", &self.auth_revision),
            ("etcd_debugging_mvcc_current_revision", GAUGE, "The current revision of the store.", &self.revision),
            ("etcd_debugging_mvcc_compact_revision", GAUGE, "The revision of the last compaction.", &self.compacted),
            ("etcd_mvcc_db_total_size_in_bytes", GAUGE, "Bytes of all records and leases.", &self.store_bytes),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", GAUGE, "The same, as all of them are used.", &self.store_bytes),
            ("etcd_server_quota_backend_bytes", GAUGE, "Bytes at which writes fail, or 0.", &self.quota_bytes),
            ("etcd_debugging_mvcc_keys_total", GAUGE, "Keys that are not deleted.", &self.keys),
            ("etcd_mvcc_put_total", COUNTER, "Keys put since the start, by all clients.", &self.puts),
            ("etcd_mvcc_delete_total", COUNTER, "Keys deleted since the start, by all clients.", &self.deletes),
            ("etcd_mvcc_range_total", COUNTER, "Ranges that this member has read for clients.", &self.ranges),
            (
                "etcd_mvcc_txn_total",
                COUNTER,
                "Requests of all clients that changed several keys, and transactions that this member has read.",
                &self.txns,
            ),
            (
                "etcd_debugging_mvcc_total_put_size_in_bytes",
                GAUGE,
                "Bytes of all keys and values put since the start.",
                &self.put_bytes,
            ),
            ("etcd_debugging_mvcc_watcher_total", GAUGE, "Watches.", &self.watchers),
            ("etcd_debugging_mvcc_watch_stream_total", GAUGE, "Streams with watches.", &self.watch_streams),
            ("etcd_debugging_mvcc_events_total", COUNTER, "Events for watches.", &self.watch_events),
            ("etcd_debugging_lease_granted_total", COUNTER, "Leases granted.", &self.granted_leases),
            ("etcd_debugging_lease_revoked_total", COUNTER, "Leases revoked or expired.", &self.revoked_leases),
            ("etcd_debugging_lease_renewed_total", COUNTER, "Leases renewed by this leader.", &self.renewed_leases),
            ("etcd_debugging_server_lease_expired_total", COUNTER, "Leases expired.", &self.expired_leases),
            ("etcd_disk_wal_write_bytes_total", GAUGE, "Bytes written to the log.", &self.log_bytes),
            ("promhttp_metric_handler_requests_in_flight", GAUGE, "Scrapes being served.", &self.scrapes_in_progress),
        ]
    }

    /// All metrics in Prometheus' text format.
    pub fn render(
        &self,
        member: MemberId,
        cluster_version: Option<&str>,
        process_stats: Option<ProcessStats>,
    ) -> String {
        self.scrapes_in_progress.fetch_add(1, Relaxed);
        let mut out = String::with_capacity(32 << 10);
        for (name, kind, help, value) in self.numbers_of_the_cluster().into_iter().chain(self.numbers_of_the_store()) {
            // The revision of the last compaction is -1 if there was none.
            let value = value.load(Relaxed) as i64;
            let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
        }
        let fsyncs = "Duration of the log's fsyncs in seconds.";
        self.fsync.render("etcd_disk_wal_fsync_duration_seconds", fsyncs, &mut out);
        let commits =
            "The same, because the log is the only file that clients wait for. etcd also waits for its backend.";
        self.fsync.render("etcd_disk_backend_commit_duration_seconds", commits, &mut out);
        traffic::render(member, &self.peers.lock(), &mut out);
        let steps = "Duration of the main thread's steps in seconds. With --metrics=extensive, their processor time.";
        self.driver_steps.render("detcd_driver_step_seconds", steps, &mut out);
        self.calls.render(self.is_extensive, &mut out);
        self.operations.render(&mut out);
        self.render_states(&mut out);
        if let Some(process_stats) = process_stats {
            render_process_stats(&mut out, process_stats);
        }
        let _ = write!(
            out,
            "# HELP etcd_server_id The id of this member.\n# TYPE etcd_server_id gauge\n\
             etcd_server_id{{server_id=\"{member}\"}} 1\n\
             # HELP etcd_server_version The compatible version of etcd.\n\
             # TYPE etcd_server_version gauge\n\
             etcd_server_version{{server_version=\"{ETCD_VERSION}\"}} 1\n"
        );
        if let Some(version) = cluster_version {
            let minor = version.rsplit_once('.').map_or(version, |(minor, _)| minor);
            let _ = write!(
                out,
                "# HELP etcd_cluster_version The version that all members support.\n# TYPE etcd_cluster_version gauge\n\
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
        let failures = "Requests of streams that could not be received.";
        self.failed_streams.render("etcd_network_server_stream_failures_total", failures, out);
        let promotions = "Learners that this leader did not promote.";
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
        metric("etcd_server_feature_enabled", GAUGE, "1 for each feature that is on.", features.collect());
        let alarms = self.alarms.lock().clone();
        let alarms = alarms
            .iter()
            .map(|alarm| (format!("alarm_type=\"{}\",server_id=\"{}\"", alarm.kind.name(), alarm.member), 1));
        metric("etcd_debugging_server_alarms", GAUGE, "1 for each alarm.", alarms.collect());
        let checks = self.checks.lock();
        let labels = |[kind, name]: &[&str; 2]| format!("name=\"{name}\",type=\"{kind}\"");
        let last = checks.iter().map(|(check, checked)| (labels(check), u64::from(checked.is_good)));
        metric("etcd_server_healthcheck", GAUGE, "1 for each check whose last result was good.", last.collect());
        let counts = checks.iter().flat_map(|(check, checked)| {
            let counts =
                [("success", checked.good), ("error", checked.bad)].into_iter().filter(|(_, count)| *count > 0);
            counts.map(move |(status, count)| (format!("{},status=\"{status}\"", labels(check)), count))
        });
        metric("etcd_server_healthchecks_total", COUNTER, "Results of checks.", counts.collect());
        let scrapes = vec![("code=\"200\"".to_owned(), self.scrapes.load(Relaxed))];
        metric("promhttp_metric_handler_requests_total", COUNTER, "Scrapes served before this one.", scrapes);
    }
}

const GAUGE: &str = "gauge";
const COUNTER: &str = "counter";
/// A metric that is a single number: name, kind, description and value.
type Number<'a> = (&'static str, &'static str, &'static str, &'a AtomicU64);

fn render_process_stats(out: &mut String, process_stats: ProcessStats) {
    let mut metric = |name: &str, kind: &str, help: &str, value: f64| {
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
    };
    metric("process_resident_memory_bytes", "gauge", "Resident memory in bytes.", process_stats.resident_bytes as f64);
    for name in ["process_open_fds", "os_fd_used"] {
        metric(name, "gauge", "Number of open file descriptors.", process_stats.open_files as f64);
    }
    for name in ["process_max_fds", "os_fd_limit"] {
        metric(name, "gauge", "Maximum number of open file descriptors.", process_stats.files_max as f64);
    }
    metric("process_cpu_seconds_total", "counter", "Processor time used in seconds.", process_stats.cpu_seconds);
    metric("process_virtual_memory_bytes", GAUGE, "Virtual memory in bytes.", process_stats.virtual_bytes as f64);
    let max = process_stats.virtual_bytes_max as f64;
    metric("process_virtual_memory_max_bytes", GAUGE, "The limit on virtual memory in bytes.", max);
    let received = process_stats.received_bytes as f64;
    metric("process_network_receive_bytes_total", COUNTER, "Bytes that this machine or container received.", received);
    let sent = process_stats.sent_bytes as f64;
    metric("process_network_transmit_bytes_total", COUNTER, "Bytes that this machine or container sent.", sent);
    metric(
        "process_start_time_seconds",
        "gauge",
        "Start time of the process in seconds since the Unix epoch.",
        process_stats.started,
    );
}
