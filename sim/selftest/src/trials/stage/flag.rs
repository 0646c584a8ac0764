//! The ways in which a script can change the configuration of a member.
use std::time::Duration;

use detcd_node::config::{ClusterState, Config, InitialMember, Tokens};
use serde::Deserialize;

/// The time between two comparisons of the members' data.
const COMPARE_INTERVAL: Duration = Duration::from_millis(50);
/// A peer URL that no simulated machine has.
const NOWHERE: &str = "http://10.0.0.99:2380";

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flag {
    AutoRepair,
    CheckAtStart,
    CheckPeriodically,
    CheckCompactions,
    ForceNewCluster,
    /// Plain HTTP is served on port 2381 only.
    HttpPort,
    NoTokens,
    /// Tokens expire after 100 ms.
    ShortTokens,
    /// A checkpoint is written after 8 KiB of WAL. The member keeps two files of each kind, and 8 KiB of entries in
    /// memory.
    SmallFiles,
    KeepAllFiles,
    /// A checkpoint is written after 10 entries.
    CountEntries,
    /// Leases are checkpointed every second.
    LeaseCheckpoints,
    /// A request may take 300 ms, which is 200 ms plus two election timeouts of 50 ms. A conf change may take 600 ms.
    ShortTimeouts,
    NoStrictReconfig,
    OtherDirectory,
    OtherPeerUrl,
    /// A member without data tries to join the cluster of a peer that does not exist.
    Joins,
    /// `--initial-cluster` has only this member.
    ListsItself,
    /// `--initial-cluster` has only another member.
    ListsStranger,
    /// `--initial-cluster` has only this member's name, with a different URL.
    ListsOtherUrl,
    OtherLogDirectory,
    MetricsOnClientPort,
    HttpOnPeerPort,
    UrlWithoutPort,
    UrlWithoutScheme,
    AcceptOldCopy,
    /// The member gives up dialing a peer after 1 ms. This matters for a copied disk that holds a repair order, because
    /// the member then dials its peers first, and none of them runs on the stage.
    ShortDials,
    /// WAL segments have 3 MiB.
    LargeSegments,
    /// The election timeout is 6 s, which is longer than a step waits.
    LateElections,
    /// `--max-learners=0`.
    NoLearners,
    /// `--max-learners=3`.
    ThreeLearners,
}

impl Flag {
    pub fn set(self, config: &mut Config) {
        match self {
            Flag::AutoRepair => config.auto_repair = true,
            Flag::CheckAtStart => config.corruption_checks.at_start = true,
            Flag::CheckPeriodically => config.corruption_checks.interval = Some(COMPARE_INTERVAL),
            Flag::CheckCompactions => config.corruption_checks.compactions_interval = Some(COMPARE_INTERVAL),
            Flag::ForceNewCluster => config.force_new_cluster = true,
            Flag::HttpPort => {
                config.listen_client_http_urls = vec![config.listen_client_urls[0].replace(":2379", ":2381")]
            }
            Flag::NoTokens => config.auth.tokens = Tokens::Never,
            Flag::ShortTokens => config.auth.tokens = Tokens::Simple { ttl: Duration::from_millis(100) },
            Flag::SmallFiles => {
                config.checkpoint_bytes = 8 << 10;
                config.segments_kept = 2;
                config.snapshots_kept = 2;
                config.limits.log_tail_bytes = 2 << 10;
                config.limits.log_bytes_max = 8 << 10;
            }
            Flag::KeepAllFiles => {
                config.segments_kept = 0;
                config.snapshots_kept = 0;
            }
            Flag::CountEntries => {
                config.checkpoint_entries = Some(10);
                config.checkpoint_bytes = u64::MAX;
            }
            Flag::LeaseCheckpoints => config.lease_checkpoint_ms = Some(1_000),
            Flag::ShortTimeouts => {
                config.limits.request_timeout_ms = 200;
                config.limits.conf_change_timeout_ms = 600;
            }
            Flag::NoStrictReconfig => config.strict_reconfig_check = false,
            Flag::OtherDirectory => config.data_dir = "/other".into(),
            Flag::OtherPeerUrl => config.advertise_peer_urls = vec![NOWHERE.into()],
            Flag::Joins => {
                config.initial_cluster_state = ClusterState::Existing;
                config.initial_cluster = only("none", NOWHERE);
            }
            Flag::ListsItself => config.initial_cluster = only(&config.name, &config.advertise_peer_urls[0]),
            Flag::ListsStranger => config.initial_cluster = only("other", NOWHERE),
            Flag::ListsOtherUrl => config.initial_cluster = only(&config.name, NOWHERE),
            Flag::OtherLogDirectory => config.wal_dir = Some("/log/of/other".into()),
            Flag::MetricsOnClientPort => config.listen_metrics_urls = config.listen_client_urls.clone(),
            Flag::HttpOnPeerPort => config.listen_client_http_urls = config.listen_peer_urls.clone(),
            Flag::UrlWithoutPort => config.listen_client_urls = vec!["http://nowhere".into()],
            Flag::UrlWithoutScheme => config.listen_client_http_urls = vec!["nowhere:1".into()],
            Flag::AcceptOldCopy => config.accept_old_copy = true,
            Flag::ShortDials => config.limits.peer_connect_timeout_ms = 1,
            Flag::LargeSegments => config.segment_bytes = 3 << 20,
            Flag::LateElections => {
                config.heartbeat_ms = 10;
                config.election_ms = 6_000;
            }
            Flag::NoLearners => config.learners_max = 0,
            Flag::ThreeLearners => config.learners_max = 3,
        }
    }
}

fn only(name: &str, peer_url: &str) -> Vec<InitialMember> {
    vec![InitialMember { name: name.into(), peer_urls: vec![peer_url.into()] }]
}
