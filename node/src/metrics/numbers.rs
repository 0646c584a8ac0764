//! The metrics that are a single number without labels.
use std::{
    fmt::Write,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use super::{COUNTER, GAUGE, Metrics};

impl Metrics {
    pub(super) fn render_numbers(&self, out: &mut String) {
        self.render_consensus(out);
        self.render_clients(out);
        self.render_store(out);
    }

    fn render_consensus(&self, out: &mut String) {
        let help = "Is 1 if this member knows a leader, and otherwise 0.";
        number(out, "etcd_server_has_leader", GAUGE, help, &self.has_leader);
        let help = "Is 1 if this member is the leader, and otherwise 0.";
        number(out, "etcd_server_is_leader", GAUGE, help, &self.is_leader);
        let help = "Is 1 if this member is a learner, and otherwise 0.";
        number(out, "etcd_server_is_learner", GAUGE, help, &self.is_learner);
        let help = "Counts the leader changes that this member has seen.";
        number(out, "etcd_server_leader_changes_seen_total", COUNTER, help, &self.leader_changes);
        let help = "Shows the index of the last Raft entry that this member knows to be committed.";
        number(out, "etcd_server_proposals_committed_total", GAUGE, help, &self.committed);
        let help = "Shows the index of the last Raft entry that this member has applied.";
        number(out, "etcd_server_proposals_applied_total", GAUGE, help, &self.applied);
        let help = "Shows how many requests are waiting for consensus on this member.";
        number(out, "etcd_server_proposals_pending", GAUGE, help, &self.pending);
        let help = "Counts the writes and other proposals that failed, for example because they timed out.";
        number(out, "etcd_server_proposals_failed_total", COUNTER, help, &self.failed);
        let help = "Counts the linearizable reads that timed out before a quorum confirmed them.";
        number(out, "etcd_server_slow_read_indexes_total", COUNTER, help, &self.slow_reads);
        let help = "Counts the linearizable reads that failed for a reason other than a timeout.";
        number(out, "etcd_server_read_indexes_failed_total", COUNTER, help, &self.failed_reads);
        let help = "Counts this leader's late heartbeats. A heartbeat is late if more than two heartbeat intervals \
                    have passed since the previous one to the same member.";
        number(out, "etcd_server_heartbeat_send_failures_total", COUNTER, help, &self.late_heartbeats);
        let help = "Is 1 while a snapshot from the leader is replacing this member's data, and otherwise 0.";
        number(out, "etcd_server_snapshot_apply_in_progress_total", GAUGE, help, &self.is_installing);
        let help = "Counts the learners that this member has promoted while it was the leader.";
        number(out, "etcd_server_learner_promote_successes", COUNTER, help, &self.promoted_learners);
        let help = "Counts how often a step of the main thread took more than 100 ms. All requests wait during a step.";
        number(out, "etcd_server_slow_apply_total", COUNTER, help, &self.slow_steps);
        let help = "Shows how many peers have an open stream of Raft messages to this member.";
        number(out, "detcd_peers_connected", GAUGE, help, &self.peers_connected);
    }

    fn render_clients(&self, out: &mut String) {
        let help = "Counts the requests to `/health` that found this member healthy.";
        number(out, "etcd_server_health_success", COUNTER, help, &self.healthy_answers);
        let help = "Counts the requests to `/health` that found this member unhealthy.";
        number(out, "etcd_server_health_failures", COUNTER, help, &self.unhealthy_answers);
        let help = "Counts the bytes received from clients.";
        number(out, "etcd_network_client_grpc_received_bytes_total", COUNTER, help, &self.client_received_bytes);
        let help = "Counts the bytes sent to clients.";
        number(out, "etcd_network_client_grpc_sent_bytes_total", COUNTER, help, &self.client_sent_bytes);
        let help = "Shows how many watches are open on this member.";
        number(out, "etcd_debugging_mvcc_watcher_total", GAUGE, help, &self.watchers);
        let help = "Shows how many watch streams are open on this member.";
        number(out, "etcd_debugging_mvcc_watch_stream_total", GAUGE, help, &self.watch_streams);
        let help = "Counts the events that this member has produced for watches.";
        number(out, "etcd_debugging_mvcc_events_total", COUNTER, help, &self.watch_events);
        let help = "Shows how many watches lag behind the store, because they replay history or their client is slow.";
        number(out, "etcd_debugging_mvcc_slow_watcher_total", GAUGE, help, &self.slow_watches);
        let help = "Shows how many watch events are waiting to be sent to clients.";
        number(out, "etcd_debugging_mvcc_pending_events_total", GAUGE, help, &self.pending_events);
        let help = "Shows how many scrapes of `/metrics` are in progress.";
        number(out, "promhttp_metric_handler_requests_in_flight", GAUGE, help, &self.scrapes_in_progress);
    }

    fn render_store(&self, out: &mut String) {
        let help = "Shows the auth revision, which rises with each change of users, roles or permissions.";
        number(out, "etcd_debugging_auth_revision", GAUGE, help, &self.auth_revision);
        let help = "Shows the current revision of the store.";
        number(out, "etcd_debugging_mvcc_current_revision", GAUGE, help, &self.revision);
        let help = "Shows the revision of the last compaction, or -1 if there was none.";
        number(out, "etcd_debugging_mvcc_compact_revision", GAUGE, help, &self.compacted);
        let help = "Shows the size of all keys, their history and the leases. This size counts against the quota.";
        number(out, "etcd_mvcc_db_total_size_in_bytes", GAUGE, help, &self.store_bytes);
        let help = "Equals `etcd_mvcc_db_total_size_in_bytes`, because detcd's data does not fragment.";
        number(out, "etcd_mvcc_db_total_size_in_use_in_bytes", GAUGE, help, &self.store_bytes);
        let help = "Shows the size of the store at which the NOSPACE alarm is raised, or 0 if there is no quota.";
        number(out, "etcd_server_quota_backend_bytes", GAUGE, help, &self.quota_bytes);
        let help = "Shows how many keys exist, not counting deleted ones.";
        number(out, "etcd_debugging_mvcc_keys_total", GAUGE, help, &self.keys);
        let help = "Counts the puts that this member has applied, whichever member the client called.";
        number(out, "etcd_mvcc_put_total", COUNTER, help, &self.puts);
        let help = "Counts the key deletions that this member has applied, whichever member the client called.";
        number(out, "etcd_mvcc_delete_total", COUNTER, help, &self.deletes);
        let help = "Counts the range reads that this member has served, including those in read-only transactions.";
        number(out, "etcd_mvcc_range_total", COUNTER, help, &self.ranges);
        let help = "Counts two kinds of requests on this member: applied writes that changed several keys, and \
                    read-only transactions that read several ranges.";
        number(out, "etcd_mvcc_txn_total", COUNTER, help, &self.txns);
        let help = "Shows the total size of all keys and values that were put since this member started.";
        number(out, "etcd_debugging_mvcc_total_put_size_in_bytes", GAUGE, help, &self.put_bytes);
        let help = "Counts the leases that were granted.";
        number(out, "etcd_debugging_lease_granted_total", COUNTER, help, &self.granted_leases);
        let help = "Counts the leases that were revoked, including those that expired.";
        number(out, "etcd_debugging_lease_revoked_total", COUNTER, help, &self.revoked_leases);
        let help = "Counts the lease renewals (keep-alives) that this member has handled as the leader.";
        number(out, "etcd_debugging_lease_renewed_total", COUNTER, help, &self.renewed_leases);
        let help = "Counts the leases whose TTL ran out while this member was the leader.";
        number(out, "etcd_debugging_server_lease_expired_total", COUNTER, help, &self.expired_leases);
        let help = "Shows how many bytes this member has written to its WAL since it started.";
        number(out, "etcd_disk_wal_write_bytes_total", GAUGE, help, &self.log_bytes);
    }
}

fn number(out: &mut String, name: &str, kind: &str, help: &str, value: &AtomicU64) {
    // Print the value as signed, because the compaction revision is -1 before the first compaction.
    let value = value.load(Relaxed) as i64;
    let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
}
