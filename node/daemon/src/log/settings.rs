//! Logs the member's settings at startup, in the format of etcd's `print` in `server/embed/etcd.go`.
use std::time::Duration;

use detcd_node::config::{ClusterState, Config, ETCD_VERSION, Retention};
use detcd_tools::go;

pub fn log(config: &Config, has_data: bool) {
    let time = |ms| go::duration(Duration::from_millis(ms));
    // etcd logs the retention as a duration even if it is a number of revisions, with one nanosecond for each revision.
    let retention = match config.retention {
        None => Duration::ZERO,
        Some(Retention::Time(time)) => time,
        Some(Retention::Revisions(count)) => Duration::from_nanos(count as u64),
    };
    let mode = if matches!(config.retention, Some(Retention::Revisions(_))) { "revision" } else { "periodic" };
    let members = config.initial_cluster.iter().filter(|_| !has_data);
    let members = members.flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    let mut members = Vec::from_iter(members);
    members.sort();
    // List the features that are on, whether by default or by a flag.
    let features =
        config.features.iter().filter(|feature| feature.is_enabled).map(|feature| format!("{}=true", feature.name));
    tracing::info!(
        "etcd-version" = ETCD_VERSION,
        "member-initialized" = has_data,
        name = config.name,
        "data-dir" = %config.data_dir.display(),
        "wal-dir" = %config.wal_dir.clone().unwrap_or_default().display(),
        "force-new-cluster" = config.force_new_cluster,
        "heartbeat-interval" = time(config.heartbeat_ms),
        "election-timeout" = time(config.election_ms / config.heartbeat_ms * config.heartbeat_ms),
        "snapshot-count" = config.checkpoint_entries,
        "max-wals" = config.segments_kept,
        "max-snapshots" = config.snapshots_kept,
        "initial-advertise-peer-urls" = ?config.advertise_peer_urls,
        "listen-peer-urls" = ?config.listen_peer_urls,
        "advertise-client-urls" = ?config.advertise_client_urls,
        "listen-client-urls" = ?config.listen_client_urls,
        "listen-metrics-urls" = ?config.listen_metrics_urls,
        "initial-cluster" = members.join(","),
        "initial-cluster-state" = if config.initial_cluster_state == ClusterState::New { "new" } else { "existing" },
        "initial-cluster-token" = if has_data { "" } else { &config.initial_cluster_token },
        "quota-backend-bytes" = config.quota_bytes.map_or(-1, |bytes| bytes as i64),
        "max-request-bytes" = config.request_bytes_max,
        "pre-vote" = config.pre_vote,
        "feature-gates" = Vec::from_iter(features).join(","),
        "corrupt-check-time-interval" = go::duration(config.corruption_checks.interval.unwrap_or_default()),
        "auto-compaction-mode" = mode,
        "auto-compaction-retention" = go::duration(retention),
        "max-learners" = config.learners_max,
        "starting an etcd server"
    );
}
