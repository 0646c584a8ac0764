//! A node's configuration. The daemon makes it from flags, the simulator from a scenario.
//!
//! This module uses no other part of this crate.
mod parse;

use std::{fmt::Debug, path::PathBuf, sync::Arc, time::Duration};

use detcd_core::{
    limits::{self, Limits},
    state_machine::membership::Member,
};

pub use self::parse::{
    host_of, normal_url, parse_duration, parse_initial_cluster, parse_integer, parse_switch, parse_url, socket_path,
    unescape_zone, without_zone,
};

/// The version of etcd whose behaviour this node has. It is reported to clients and peers, which adapt to it.
pub const ETCD_VERSION: &str = "3.6.16";
/// The cluster version that a new cluster agrees on.
pub const CLUSTER_VERSION: &str = "3.6.0";
/// The default directory of flight recordings, in the data directory.
pub const RECORDINGS_DIR: &str = "recordings";

#[derive(Debug, Clone)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// The WAL directory. `None` means `member/wal` in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// Whether to remove all other members from the cluster at startup. This recovers a cluster that has lost most of
    /// its members.
    pub force_new_cluster: bool,
    /// Whether to accept a restored `db` that was copied while its member was running. Such a copy lacks that member's
    /// last writes.
    pub accept_old_copy: bool,
    /// URLs to listen on, in the form that [`Net`](crate::runtime::host::Net) takes.
    pub listen_client_urls: Vec<String>,
    /// URLs on which to serve clients of plain HTTP. If there are any, `listen_client_urls` serves only gRPC.
    pub listen_client_http_urls: Vec<String>,
    pub listen_peer_urls: Vec<String>,
    /// URLs on which to serve only metrics and health checks.
    pub listen_metrics_urls: Vec<String>,
    /// The URLs that are advertised to clients.
    pub advertise_client_urls: Vec<String>,
    /// The URLs that are advertised to other members.
    pub advertise_peer_urls: Vec<String>,
    /// The initial members of a new cluster, or members of an existing one. Used only while there is no data.
    pub initial_cluster: Vec<InitialMember>,
    pub initial_cluster_state: ClusterState,
    pub initial_cluster_token: String,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub segment_bytes: u64,
    /// The number of obsolete WAL segments to keep; 0 keeps all.
    pub segments_kept: usize,
    /// The number of `.snap` files to keep; 0 keeps all.
    pub snapshots_kept: usize,
    /// A checkpoint is due when the log since the last one exceeds both this many bytes and a quarter of the data.
    pub checkpoint_bytes: u64,
    /// If set, more than this many entries since the last checkpoint count like `checkpoint_bytes` of log.
    pub checkpoint_entries: Option<u64>,
    pub slow_requests: SlowRequests,
    pub limits: Limits,
    /// The value of `--max-request-bytes` as the operator set it. The limit that applies is
    /// [`Config::request_bytes_accepted`].
    pub request_bytes_max: usize,
    pub txn_ops_max: usize,
    pub watch_progress_ms: u64,
    /// The size of the data, in bytes, at which writes that add data start to fail. `None` means no limit.
    pub quota_bytes: Option<u64>,
    /// The amount of history that automatic compactions keep. `None` turns them off.
    pub retention: Option<Retention>,
    pub corruption_checks: CorruptionChecks,
    /// Whether a member whose data is damaged or differs is repaired without an operator, see `repair.rs`.
    pub auto_repair: bool,
    /// The time between two lease checkpoints. `None` if the leader writes none.
    pub lease_checkpoint_ms: Option<u64>,
    /// Whether a conf change is rejected if it could cost the quorum.
    pub strict_reconfig_check: bool,
    /// Whether this member asks for pre-votes before it begins an election.
    pub pre_vote: bool,
    /// The maximum number of learners in the cluster. This member rejects a request to add a learner beyond it.
    pub learners_max: usize,
    pub keep_alive: KeepAlive,
    pub web: WebAccess,
    pub auth: AuthConfig,
    /// The number of long reads that may run at the same time. Others wait.
    pub long_reads: usize,
    /// Whether the driver's steps are measured in CPU time. On some virtual machines reading that clock takes a
    /// microsecond, which makes a single client's put 5 % more expensive.
    pub extensive_metrics: bool,
    pub features: Vec<Feature>,
}

/// A feature of etcd that `--feature-gates` turns on and off, for the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    pub name: &'static str,
    /// The feature's maturity, as etcd labels it.
    pub stage: &'static str,
    pub is_enabled: bool,
}

/// The durations from which a request is logged as slow. The defaults are those of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlowRequests {
    /// The value of `--warning-apply-duration`, which applies to reads.
    pub read: Duration,
    /// The value of `--warning-unary-request-duration`.
    pub any: Duration,
}

impl Default for SlowRequests {
    fn default() -> SlowRequests {
        SlowRequests { read: Duration::from_millis(100), any: Duration::from_millis(300) }
    }
}

/// The occasions on which a member compares its data with that of the others (see `upkeep/corruption`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CorruptionChecks {
    /// Whether the member checks its data before it serves clients.
    pub at_start: bool,
    /// The interval at which the leader compares the members' current data.
    pub interval: Option<Duration>,
    /// The interval at which the leader compares the members' hashes of recent compactions.
    pub compactions_interval: Option<Duration>,
}

/// The settings for HTTP/2 pings on silent client connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeepAlive {
    /// The time for which a connection must be silent before it is pinged.
    pub interval: Duration,
    /// The time within which the client must answer the ping.
    pub timeout: Duration,
}

impl KeepAlive {
    pub const DEFAULT: KeepAlive = KeepAlive {
        interval: Duration::from_millis(limits::KEEP_ALIVE_INTERVAL_MS),
        timeout: Duration::from_millis(limits::KEEP_ALIVE_TIMEOUT_MS),
    };
}

/// The access rules for plain HTTP. The lists of hosts and origins keep web sites from using a member through their
/// visitors' browsers. `*` allows everything, as does an empty list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebAccess {
    /// Whether the JSON gateway is on, which offers the whole API.
    pub has_gateway: bool,
    /// The names that are allowed in the `Host` header of requests without TLS.
    pub hosts: Vec<String>,
    /// Sites whose scripts may read the answers.
    pub origins: Vec<String>,
}

impl Default for WebAccess {
    fn default() -> WebAccess {
        WebAccess { has_gateway: true, hosts: Vec::new(), origins: Vec::new() }
    }
}

/// The settings for user log-ins, which apply once an operator has enabled authentication.
#[derive(Debug, Clone)]
pub struct AuthConfig {
    pub tokens: Tokens,
    pub bcrypt_cost: u32,
    /// Whether the common name in a client's certificate is taken as the client's user name.
    pub trusts_certificates: bool,
}

impl Default for AuthConfig {
    fn default() -> AuthConfig {
        let tokens = Tokens::Simple { ttl: Duration::from_millis(limits::TOKEN_TTL_MS) };
        AuthConfig { tokens, bcrypt_cost: limits::BCRYPT_COST, trusts_certificates: false }
    }
}

/// The kind of token that a user gets at a log-in.
#[derive(Debug, Clone)]
pub enum Tokens {
    /// A random string, which expires if it is not used for this long.
    Simple { ttl: Duration },
    /// A JSON Web Token, which expires after this time.
    Signed { key: Arc<dyn JwtKey>, ttl: Duration },
    /// No tokens are issued. Users are identified only by certificates.
    Never,
}

/// Signs and verifies JSON Web Tokens.
pub trait JwtKey: Debug + Send + Sync {
    /// Returns the name of the algorithm, such as `RS256`.
    fn algorithm(&self) -> &'static str;
    /// Signs a message. Returns `None` if this key can only verify.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>>;
    fn verify(&self, message: &[u8], signature: &[u8]) -> bool;
}

/// The amount of history to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// Keep the history that is younger than this.
    Time(Duration),
    /// Keep this many revisions.
    Revisions(i64),
}

/// Whether a member without data bootstraps a new cluster or joins an existing one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterState {
    New,
    Existing,
}

/// One entry of `--initial-cluster`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialMember {
    pub name: String,
    pub peer_urls: Vec<String>,
}

impl Config {
    /// Creates the configuration of a single-node cluster on etcd's default ports. The node is called `name`.
    pub fn new(name: &str, data_dir: impl Into<PathBuf>) -> Config {
        let (client_url, peer_url) = ("http://localhost:2379".to_owned(), "http://localhost:2380".to_owned());
        Config {
            name: name.to_owned(),
            data_dir: data_dir.into(),
            wal_dir: None,
            force_new_cluster: false,
            accept_old_copy: false,
            listen_client_urls: vec![client_url.clone()],
            listen_client_http_urls: Vec::new(),
            listen_peer_urls: vec![peer_url.clone()],
            listen_metrics_urls: Vec::new(),
            advertise_client_urls: vec![client_url],
            advertise_peer_urls: vec![peer_url.clone()],
            initial_cluster: vec![InitialMember { name: name.to_owned(), peer_urls: vec![peer_url] }],
            initial_cluster_state: ClusterState::New,
            initial_cluster_token: "etcd-cluster".into(),
            heartbeat_ms: limits::HEARTBEAT_MS,
            election_ms: limits::ELECTION_MS,
            segment_bytes: limits::SEGMENT_BYTES,
            segments_kept: limits::SEGMENTS_KEPT,
            snapshots_kept: limits::SNAPSHOTS_KEPT,
            checkpoint_bytes: limits::CHECKPOINT_BYTES,
            checkpoint_entries: None,
            slow_requests: SlowRequests::default(),
            limits: Limits::DEFAULT,
            request_bytes_max: limits::REQUEST_BYTES_MAX,
            txn_ops_max: limits::TXN_OPS_MAX,
            watch_progress_ms: limits::WATCH_PROGRESS_MS,
            quota_bytes: Some(limits::QUOTA_BYTES),
            retention: None,
            corruption_checks: CorruptionChecks::default(),
            auto_repair: false,
            lease_checkpoint_ms: None,
            strict_reconfig_check: true,
            pre_vote: true,
            learners_max: limits::LEARNERS_MAX,
            keep_alive: KeepAlive::DEFAULT,
            web: WebAccess::default(),
            auth: AuthConfig::default(),
            long_reads: limits::LONG_READS_DEFAULT,
            extensive_metrics: false,
            features: Vec::new(),
        }
    }

    /// Returns the timeout for connecting to a peer. It covers only the TCP connect and not the TLS handshake, which
    /// has its own timeout; that is why the `Host` enforces it. The same duration also limits a whole request for a
    /// peer's list of members.
    pub fn peer_connect_timeout(&self) -> Duration {
        Duration::from_millis(self.limits.peer_connect_timeout_ms + self.election_ms)
    }

    /// Returns the largest request that this member accepts from its clients, in bytes. The limit for requests from
    /// peers does not depend on any flag.
    pub(crate) fn request_bytes_accepted(&self) -> usize {
        self.request_bytes_max.min(limits::CHOSEN_REQUEST_BYTES_MAX)
    }

    pub fn wal_dir(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("member/wal"))
    }

    pub fn snap_dir(&self) -> PathBuf {
        self.data_dir.join("member/snap")
    }

    /// Returns the members of `initial_cluster` with their ids.
    pub fn initial_members(&self) -> Vec<Member> {
        let member = |listed: &InitialMember| {
            Member::initial(&listed.name, listed.peer_urls.clone(), &self.initial_cluster_token)
        };
        self.initial_cluster.iter().map(member).collect()
    }
}
