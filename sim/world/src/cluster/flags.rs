//! The configuration of each member, as its flags would give it.
use std::{sync::Arc, time::Duration};

use detcd_core::limits::QUOTA_BYTES;
use detcd_history::NodeNumber;
use detcd_node::config::{AuthConfig, Config, Feature, InitialMember, JwtKey, Tokens, WebAccess};
use sha2::{Digest, Sha256};

use super::ClusterOptions;
use crate::{
    addresses::{client_url, metrics_url, node_ip, peer_url},
    seed::Draw,
};

/// The lowest cost that bcrypt allows.
pub const BCRYPT_COST: u32 = 4;
/// The TTL of tokens. It is so long that no token expires in a run, however far a clock jumps.
const TOKEN_TTL: Duration = Duration::from_secs(10 * 365 * 86_400);

/// A signing key that uses a plain hash, because no client of a run forges signatures.
#[derive(Debug)]
struct HashKey;

impl JwtKey for HashKey {
    fn algorithm(&self) -> &'static str {
        "HS256"
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        Some(Sha256::digest(message).to_vec())
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        Sha256::digest(message)[..] == *signature
    }
}

pub fn initial_member(number: NodeNumber) -> InitialMember {
    InitialMember { name: number.to_string(), peer_urls: vec![peer_url(number)] }
}

pub fn config(number: NodeNumber, options: &ClusterOptions, initial_cluster: &[InitialMember]) -> Config {
    let ttl = TOKEN_TTL;
    let tokens =
        if options.signs_tokens { Tokens::Signed { key: Arc::new(HashKey), ttl } } else { Tokens::Simple { ttl } };
    let config = Config {
        auth: AuthConfig { tokens, bcrypt_cost: BCRYPT_COST, trusts_certificates: false },
        listen_client_urls: vec![client_url(number)],
        listen_peer_urls: initial_member(number).peer_urls,
        advertise_client_urls: vec![
            options.advertised.get(number.0 - 1).cloned().unwrap_or_else(|| client_url(number)),
        ],
        advertise_peer_urls: initial_member(number).peer_urls,
        initial_cluster: initial_cluster.to_vec(),
        heartbeat_ms: options.heartbeat_ms,
        election_ms: options.election_ms,
        segment_bytes: options.segment_bytes,
        checkpoint_bytes: options.checkpoint_bytes,
        limits: options.limits,
        request_bytes_max: options.request_bytes_max,
        long_reads: options.long_reads,
        segments_kept: options.files_kept,
        snapshots_kept: options.files_kept,
        watch_progress_ms: options.watch_progress_ms,
        retention: options.upkeep.retention,
        corruption_checks: options.upkeep.corruption_checks,
        auto_repair: options.upkeep.auto_repair,
        quota_bytes: options.upkeep.quota_bytes.or(Some(QUOTA_BYTES)),
        pre_vote: options.pre_vote,
        learners_max: options.learners_max,
        lease_checkpoint_ms: Some(2 * options.election_ms),
        ..Config::new(&number.to_string(), "/data")
    };
    if options.is_monitored { monitored(number, config) } else { config }
}

/// Randomizes, for one process, the flags that may differ between members. The values stay within what the checkers
/// assume from the scenario's settings.
pub fn vary(config: &mut Config, is_first_process: bool, draw: &mut Draw) {
    // Only a machine's first process may get a lower learner limit. A member refuses to start if its cluster has more
    // learners than its limit, and a new cluster has no learners.
    if is_first_process {
        config.learners_max = draw.between(1, config.learners_max as u64) as usize;
    }
    config.pre_vote |= draw.chance(50);
    config.checkpoint_entries = draw.one_of(&[config.checkpoint_entries, None, Some(50), Some(1_000)]);
    config.segments_kept = draw.one_of(&[config.segments_kept, 1, 5]);
    config.snapshots_kept = draw.one_of(&[config.snapshots_kept, 1, 5]);
    // The request size limit is raised only slightly, because some trials send a request that is a few kilobytes too
    // large and expect it to be refused.
    config.request_bytes_max += draw.below((config.request_bytes_max as u64 / 8).min(2_000)) as usize;
    config.quota_bytes = config.quota_bytes.map(|quota| quota + draw.below(quota));
    config.lease_checkpoint_ms = config.lease_checkpoint_ms.filter(|_| draw.chance(70));
    config.auth.bcrypt_cost += u32::from(draw.chance(20));
    config.extensive_metrics |= draw.chance(50);
}

fn monitored(number: NodeNumber, config: Config) -> Config {
    let hosts = vec![node_ip(number.0).to_string(), "localhost".into()];
    Config {
        listen_metrics_urls: vec![metrics_url(number)],
        web: WebAccess { hosts, origins: vec!["https://good.example".into()], ..config.web },
        extensive_metrics: true,
        features: vec![Feature { name: "LeaseCheckpoint", stage: "ALPHA", is_enabled: true }],
        checkpoint_entries: Some(200),
        ..config
    }
}
