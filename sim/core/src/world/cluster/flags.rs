//! The configuration of each member, as its flags would give it.
use std::{sync::Arc, time::Duration};

use detcd_core::limits::QUOTA_BYTES;
use detcd_node::config::{AuthConfig, Config, Feature, InitialMember, JwtKey, Tokens, WebAccess};
use sha2::{Digest, Sha256};

use super::ClusterOptions;
use crate::world::addresses::{NodeNumber, client_url, metrics_url, node_ip, peer_url};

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
