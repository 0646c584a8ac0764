//! A node's configuration. The daemon makes it from flags, the simulator from a scenario.
//!
//! Uses no other part of this crate.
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

/// The version of etcd whose behaviour this node has. Clients and peers are told, and adapt to it.
pub const ETCD_VERSION: &str = "3.6.16";
/// The cluster version that a new cluster agrees on.
pub const CLUSTER_VERSION: &str = "3.6.0";
/// The default directory of flight recordings, in the data directory.
pub const RECORDINGS_DIR: &str = "recordings";

#[derive(Debug, Clone)]
pub struct Config {
    pub name: String,
    pub data_dir: PathBuf,
    /// `member/wal` in the data directory, unless told otherwise.
    pub wal_dir: Option<PathBuf>,
    /// Whether to remove all other members from the cluster at the start, because most of them are lost.
    pub force_new_cluster: bool,
    /// Whether to start from a restored copy of a running member's `db`, which lacks that member's last writes.
    pub accept_old_copy: bool,
    /// URLs to listen on, in the form that [`Net`](crate::runtime::host::Net) takes.
    pub listen_client_urls: Vec<String>,
    /// URLs on which to serve clients of plain HTTP. If there are any, `listen_client_urls` serves only gRPC.
    pub listen_client_http_urls: Vec<String>,
    pub listen_peer_urls: Vec<String>,
    /// URLs on which to serve only metrics and the state of health.
    pub listen_metrics_urls: Vec<String>,
    /// URLs that other members and clients are told.
    pub advertise_client_urls: Vec<String>,
    pub advertise_peer_urls: Vec<String>,
    /// The initial members of a new cluster, or members of an existing one. Used only while there is no data.
    pub initial_cluster: Vec<InitialMember>,
    pub initial_cluster_state: ClusterState,
    pub initial_cluster_token: String,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub segment_bytes: u64,
    /// Obsolete log segments to keep; 0 keeps all.
    pub segments_kept: usize,
    /// `.snap` files to keep; 0 keeps all.
    pub snapshots_kept: usize,
    /// A checkpoint is due when the log since the last one is larger than this and than a quarter of the data, in
    /// bytes.
    pub checkpoint_bytes: u64,
    /// If set, a checkpoint is also due after this many applied entries.
    pub checkpoint_entries: Option<u64>,
    pub limits: Limits,
    /// As the operator has set it. [`Config::request_bytes_accepted`] is what counts.
    pub request_bytes_max: usize,
    pub txn_ops_max: usize,
    pub watch_progress_ms: u64,
    /// Bytes of data from which on writes that add data fail. `None`: no limit.
    pub quota_bytes: Option<u64>,
    /// How much history remains after automatic compactions. `None`: there are none.
    pub retention: Option<Retention>,
    pub corruption_checks: CorruptionChecks,
    /// Whether a member whose data is damaged or differs is repaired without an operator, see `repair.rs`.
    pub auto_repair: bool,
    /// Time between two checkpoints of leases. `None`: the leader writes none.
    pub lease_checkpoint_ms: Option<u64>,
    /// Whether a conf change is rejected if it could cost the quorum.
    pub strict_reconfig_check: bool,
    /// Whether this member asks for pre-votes before it begins an election.
    pub pre_vote: bool,
    /// The most learners that an addition through this member may lead to.
    pub learners_max: usize,
    pub keep_alive: KeepAlive,
    pub web: WebAccess,
    pub auth: AuthConfig,
    /// Long reads that may run at the same time. Others wait.
    pub long_reads: usize,
    /// Whether the driver's steps are measured in processor time. On some virtual machines it takes a microsecond to read that
    /// time. A put of a single client then costs 5 % more.
    pub extensive_metrics: bool,
    pub features: Vec<Feature>,
}

/// A feature of etcd that `--feature-gates` turns on and off, for the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    pub name: &'static str,
    /// As etcd says how mature it is.
    pub stage: &'static str,
    pub is_enabled: bool,
}

/// When a member compares its data with that of the others, see `corruption.rs`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CorruptionChecks {
    /// Before it serves clients.
    pub at_start: bool,
    /// Time between two checks of the present data by the leader.
    pub interval: Option<Duration>,
    /// Time between two checks of the last compactions by the leader.
    pub compactions_interval: Option<Duration>,
}

/// HTTP/2 pings on silent client connections: after which silence, and how long the client may take to answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeepAlive {
    pub interval: Duration,
    pub timeout: Duration,
}

impl KeepAlive {
    pub const DEFAULT: KeepAlive = KeepAlive {
        interval: Duration::from_millis(limits::KEEP_ALIVE_INTERVAL_MS),
        timeout: Duration::from_millis(limits::KEEP_ALIVE_TIMEOUT_MS),
    };
}

/// What clients may do over plain HTTP. The lists keep web sites from using a member through their visitors' browsers. `*` allows
/// everything, as does an empty list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebAccess {
    /// Whether they may use the whole API.
    pub has_gateway: bool,
    /// Names in the header `Host` of requests without TLS.
    pub hosts: Vec<String>,
    /// Sites whose scripts may read the answers.
    pub origins: Vec<String>,
}

impl Default for WebAccess {
    fn default() -> WebAccess {
        WebAccess { has_gateway: true, hosts: Vec::new(), origins: Vec::new() }
    }
}

/// How users log in, once an operator has enabled authentication.
#[derive(Debug, Clone)]
pub struct AuthConfig {
    pub tokens: Tokens,
    pub bcrypt_cost: u32,
    /// Whether the common name of a client's certificate is its user.
    pub trusts_certificates: bool,
}

impl Default for AuthConfig {
    fn default() -> AuthConfig {
        let tokens = Tokens::Simple { ttl: Duration::from_millis(limits::TOKEN_TTL_MS) };
        AuthConfig { tokens, bcrypt_cost: limits::BCRYPT_COST, trusts_certificates: false }
    }
}

/// What a user gets for the right password.
#[derive(Debug, Clone)]
pub enum Tokens {
    /// Random letters, which expire if they are not used for so long.
    Simple { ttl: Duration },
    /// A JSON Web Token, which expires after this time.
    Signed { key: Arc<dyn JwtKey>, ttl: Duration },
    /// Nothing: only certificates count.
    Never,
}

/// Signs and verifies JSON Web Tokens.
pub trait JwtKey: Debug + Send + Sync {
    /// Such as `RS256`.
    fn algorithm(&self) -> &'static str;
    /// `None` if it can only verify.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>>;
    fn verify(&self, message: &[u8], signature: &[u8]) -> bool;
}

/// How much history to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// What is younger than this.
    Time(Duration),
    /// So many revisions.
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
    /// A cluster of one node, called `name`, on etcd's default ports.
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

    /// Time that the machine of a peer has to accept a connection. The host applies it, because a TLS handshake has time of its own.
    /// A peer that is asked for its list of members has this time for the whole answer.
    pub fn peer_connect_timeout(&self) -> Duration {
        Duration::from_millis(self.limits.peer_connect_timeout_ms + self.election_ms)
    }

    /// The largest request that this member takes from its clients. No flag changes what it takes from its peers.
    pub fn request_bytes_accepted(&self) -> usize {
        self.request_bytes_max.min(limits::CHOSEN_REQUEST_BYTES_MAX)
    }

    pub fn wal_dir(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("member/wal"))
    }

    pub fn snap_dir(&self) -> PathBuf {
        self.data_dir.join("member/snap")
    }

    /// The members of `initial_cluster` with their ids.
    pub fn initial_members(&self) -> Vec<Member> {
        let member = |listed: &InitialMember| {
            Member::initial(&listed.name, listed.peer_urls.clone(), &self.initial_cluster_token)
        };
        self.initial_cluster.iter().map(member).collect()
    }
}
