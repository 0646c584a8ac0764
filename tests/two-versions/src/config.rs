//! Converts the current configuration to the types of the earlier release.
use std::sync::Arc;

use detcd_node::config as present;
use released_core::limits::Limits;
use released_node::config::{
    AuthConfig, ClusterState, Config, CorruptionChecks, Feature, InitialMember, JwtKey, KeepAlive, Retention, Tokens,
    WebAccess,
};

/// Builds a struct of type `$kind`. The fields before the semicolon are copied from `$from`, and the fields after it
/// get the given values.
macro_rules! copy {
    ($from:expr => $kind:ident { $($same:ident)* $(; $($other:ident: $value:expr),*)? }) => {
        $kind { $($same: $from.$same,)* $($($other: $value),*)? }
    };
}

pub fn released(config: present::Config) -> Config {
    let member = |member: present::InitialMember| copy!(member => InitialMember { name peer_urls });
    let feature = |feature: present::Feature| copy!(feature => Feature { name stage is_enabled });
    copy!(config => Config {
        name data_dir wal_dir force_new_cluster accept_old_copy listen_client_urls listen_client_http_urls
        listen_peer_urls listen_metrics_urls advertise_client_urls advertise_peer_urls initial_cluster_token
        heartbeat_ms election_ms segment_bytes segments_kept snapshots_kept checkpoint_bytes checkpoint_entries
        request_bytes_max txn_ops_max watch_progress_ms quota_bytes lease_checkpoint_ms strict_reconfig_check
        long_reads extensive_metrics;
        initial_cluster: config.initial_cluster.into_iter().map(member).collect(),
        initial_cluster_state: match config.initial_cluster_state {
            present::ClusterState::New => ClusterState::New,
            present::ClusterState::Existing => ClusterState::Existing,
        },
        limits: limits(config.limits),
        retention: config.retention.map(|retention| match retention {
            present::Retention::Time(time) => Retention::Time(time),
            present::Retention::Revisions(count) => Retention::Revisions(count),
        }),
        corruption_checks: copy!(config.corruption_checks => CorruptionChecks { at_start interval compactions_interval }),
        keep_alive: copy!(config.keep_alive => KeepAlive { interval timeout }),
        web: copy!(config.web => WebAccess { has_gateway hosts origins }),
        auth: copy!(config.auth => AuthConfig { bcrypt_cost trusts_certificates; tokens: tokens(config.auth.tokens) }),
        features: config.features.into_iter().map(feature).collect()
    })
}

fn limits(limits: detcd_core::limits::Limits) -> Limits {
    copy!(limits => Limits {
        step_work_max log_tail_bytes log_bytes_max append_bytes_max appends_in_flight_max uncommitted_bytes_max
        pending_writes_bytes_max deferred_proposals_max pending_proposals_max pending_reads_max
        pending_read_index_max watch_stream_bytes_max watch_slice_records_max watch_slice_bytes_max
        watch_updates_max watch_updates_per_step_max inbox_max inline_range_keys_max checkpoint_backlog_max
        peer_queue_bytes_max read_retry_ms peer_redial_ms peer_connect_timeout_ms peer_without_stream_ms
        peer_read_timeout_ms peer_healthy_after_ms directory_conflict_ms request_timeout_ms conf_change_timeout_ms
        removed_member_linger_ms join_timeout_ms snapshot_stall_timeout_ms snapshot_answer_timeout_ms
        checkpoint_retry_ms
    })
}

fn tokens(tokens: present::Tokens) -> Tokens {
    match tokens {
        present::Tokens::Simple { ttl } => Tokens::Simple { ttl },
        present::Tokens::Signed { key, ttl } => Tokens::Signed { key: Arc::new(Key(key)), ttl },
        present::Tokens::Never => Tokens::Never,
    }
}

#[derive(Debug)]
struct Key(Arc<dyn present::JwtKey>);

impl JwtKey for Key {
    fn algorithm(&self) -> &'static str {
        self.0.algorithm()
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.0.sign(message)
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        self.0.verify(message, signature)
    }
}
