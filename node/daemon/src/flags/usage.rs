//! The flags that detcd implements, in one table for the parser and for `--help`.
use super::unsupported;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Value,
    /// A number in Go's syntax, such as `4096` or `0x1000`.
    Number,
    /// A duration in Go's syntax, such as `1h30m`.
    Duration,
    /// A boolean flag. Without a value it means true.
    Switch,
}

#[derive(Debug)]
pub struct Flag {
    pub name: &'static str,
    pub kind: Kind,
    pub default: &'static str,
    pub help: &'static str,
}

const fn value(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind: Kind::Value, default, help }
}

const fn number(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind: Kind::Number, default, help }
}

const fn duration(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind: Kind::Duration, default, help }
}

const fn switch(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { name, kind: Kind::Switch, default, help }
}

pub const FLAGS: &[Flag] = &[
    value(
        "config-file",
        "",
        "YAML file with these flags as keys; if it is given, all other flags and variables are ignored",
    ),
    value("name", "default", "name of this member, as in --initial-cluster"),
    value("data-dir", "", "data directory; the default is the member's name followed by .etcd"),
    value("wal-dir", "", "directory of the write-ahead log (WAL), if it is not in the data directory"),
    switch(
        "accept-old-copy",
        "false",
        "start although the data was restored from a copy of a running member's db, which lacks the last writes",
    ),
    value(
        "listen-client-urls",
        "http://localhost:2379",
        "URLs on which to listen for clients, separated by commas; unix:///run/etcd.sock is a Unix socket",
    ),
    value(
        "listen-client-http-urls",
        "",
        "URLs on which to serve only plain HTTP; --listen-client-urls then serves only gRPC",
    ),
    value(
        "listen-peer-urls",
        "http://localhost:2380",
        "URLs on which to listen for the other members; unix:// and unixs:// are Unix sockets",
    ),
    value("advertise-client-urls", "http://localhost:2379", "URLs at which clients reach this member"),
    value("initial-advertise-peer-urls", "http://localhost:2380", "URLs at which the other members reach this one"),
    value("listen-metrics-urls", "", "URLs on which to serve only /metrics, /health, /livez and /readyz"),
    value("initial-cluster", "", "initial members, as name=url,name=url; the default is this member alone"),
    value("initial-cluster-state", "new", "new to bootstrap a cluster, existing to join one"),
    value("initial-cluster-token", "etcd-cluster", "distinguishes clusters whose members have the same URLs"),
    value("discovery", "", "discovery by the v2 API, which is not implemented; a member with data ignores it"),
    value("discovery-srv", "", "domain whose SRV records name the initial members, in place of --initial-cluster"),
    value("discovery-srv-name", "", "suffix of the service name in the SRV records of --discovery-srv"),
    value(
        "discovery-endpoints",
        "",
        "client URLs of a discovery cluster in which the initial members register, in place of --initial-cluster",
    ),
    value(
        "discovery-token",
        "",
        "token for --discovery-endpoints; first put the number of members into /_etcd/registry/TOKEN/_config/size",
    ),
    value("discovery-cacert", "", "PEM file with the CAs of the discovery cluster"),
    value("discovery-cert", "", "PEM file with the client certificate for the discovery cluster"),
    value("discovery-key", "", "PEM file with the key of --discovery-cert"),
    switch(
        "discovery-insecure-transport",
        "true",
        "set to false to use TLS even without https:// URLs or certificates",
    ),
    switch(
        "discovery-insecure-skip-tls-verify",
        "false",
        "do not verify the certificate of the discovery cluster; only for tests",
    ),
    value("discovery-user", "", "user name for the discovery cluster"),
    value("discovery-password", "", "password of --discovery-user"),
    duration("discovery-dial-timeout", "2s", "timeout for connecting to the discovery cluster"),
    duration("discovery-request-timeout", "5s", "timeout for a request to the discovery cluster"),
    duration("discovery-keepalive-time", "2s", "idle time after which the discovery cluster is pinged"),
    duration("discovery-keepalive-timeout", "6s", "timeout for the response to a keepalive ping"),
    number(
        "max-learners",
        "1",
        "maximum number of learners; while any member runs etcd, all members need the same value",
    ),
    switch(
        "force-new-cluster",
        "false",
        "remove all other members from the cluster; use it for a single start, and only if the quorum is lost for good",
    ),
    value(
        "cert-file",
        "",
        "PEM file with the TLS certificate chain that clients see; required for https:// client URLs",
    ),
    value("key-file", "", "PEM file with the key of --cert-file"),
    value("trusted-ca-file", "", "PEM file of CAs; every client must present a certificate from one of them"),
    switch("client-cert-auth", "false", "require client certificates, and use their common names as user names"),
    value("auth-token", "simple", "type of auth tokens: simple, or jwt,sign-method=ES256,priv-key=FILE,ttl=10m"),
    number("auth-token-ttl", "300", "seconds after which an unused simple token expires"),
    number("bcrypt-cost", "10", "bcrypt cost for new passwords, from 4 to 31; each step doubles the time of a login"),
    value("client-crl-file", "", "revocation list of client certificates, in DER or PEM format"),
    value(
        "client-cert-allowed-hostname",
        "",
        "accept only client certificates with one of these host names, separated by commas",
    ),
    value(
        "client-cert-allowed-cn",
        "",
        "accept only client certificates with one of these common names, separated by commas",
    ),
    value("peer-cert-file", "", "PEM file with the certificate chain for peers, both as server and as client"),
    value("peer-key-file", "", "PEM file with the key of --peer-cert-file"),
    value("peer-trusted-ca-file", "", "PEM file of CAs; every peer must present a certificate from one of them"),
    value(
        "peer-client-cert-file",
        "",
        "PEM file with the certificate for connecting to peers; the default is --peer-cert-file",
    ),
    value("peer-client-key-file", "", "PEM file with the key of --peer-client-cert-file"),
    value("peer-crl-file", "", "revocation list of peer certificates, in DER or PEM format"),
    value(
        "peer-cert-allowed-hostname",
        "",
        "accept only peer certificates with one of these host names, separated by commas",
    ),
    value(
        "peer-cert-allowed-cn",
        "",
        "accept only peer certificates with one of these common names, separated by commas",
    ),
    switch(
        "peer-client-cert-auth",
        "false",
        "require peers to present a certificate; --peer-trusted-ca-file implies it",
    ),
    switch(
        "peer-skip-client-san-verification",
        "false",
        "do not match the address of a connecting peer against its certificate",
    ),
    switch("auto-tls", "false", "serve clients with a self-signed certificate"),
    switch(
        "peer-auto-tls",
        "false",
        "use self-signed certificates between peers; this encrypts, but does not authenticate them",
    ),
    number("self-signed-cert-validity", "1", "years until a certificate of --auto-tls or --peer-auto-tls expires"),
    value("tls-min-version", "TLS1.2", "TLS1.2 or TLS1.3"),
    value("tls-max-version", "", "TLS1.2 or TLS1.3; the default is the latest"),
    value("cipher-suites", "", "cipher suites for TLS 1.2, named as in Go and separated by commas"),
    number(
        "snapshot-count",
        "",
        "log entries after which a snapshot to disk is due, once the log also has a quarter of the store's size",
    ),
    number("max-snapshots", "5", "number of snapshot files to keep; 0 keeps all"),
    number("max-wals", "5", "number of WAL files to keep; 0 keeps all"),
    number("heartbeat-interval", "100", "time between two heartbeats of the leader, in milliseconds"),
    number("election-timeout", "1000", "time without a leader before an election, in milliseconds"),
    number("max-request-bytes", "1572864", "largest request, in bytes; one above 64 MiB is always refused"),
    number("max-txn-ops", "128", "largest number of operations in one branch of a transaction"),
    number(
        "quota-backend-bytes",
        "0",
        "data size in bytes at which the NOSPACE alarm stops writes; 0 means 2 GiB, a negative number no limit",
    ),
    value(
        "auto-compaction-mode",
        "periodic",
        "periodic to keep history for a time, revision to keep a number of revisions",
    ),
    value(
        "auto-compaction-retention",
        "0",
        "history to keep: hours, a duration such as 30m, or a number of revisions; 0 turns auto-compaction off",
    ),
    value(
        "feature-gates",
        "",
        "features to turn on, such as InitialCorruptCheck=true,CompactHashCheck=true,LeaseCheckpoint=true",
    ),
    duration(
        "corrupt-check-time",
        "0s",
        "how often the leader compares the members' data to detect corruption; 0 means never",
    ),
    duration(
        "compact-hash-check-time",
        "1m",
        "how often the leader compares the hashes of recent compactions, if CompactHashCheck is on",
    ),
    switch(
        "auto-repair",
        "false",
        "fetch the data from the other members if this member's is damaged, or a corruption check finds it different",
    ),
    switch("experimental-initial-corrupt-check", "false", "older name of the feature InitialCorruptCheck"),
    switch("experimental-compact-hash-check-enabled", "false", "older name of the feature CompactHashCheck"),
    switch("experimental-enable-lease-checkpoint", "false", "older name of the feature LeaseCheckpoint"),
    switch(
        "experimental-enable-lease-checkpoint-persist",
        "false",
        "has no effect, because lease checkpoints are always persistent",
    ),
    duration("warning-apply-duration", "100ms", "time after which a read is logged as slow"),
    duration("warning-unary-request-duration", "300ms", "time after which any request is logged as slow"),
    duration("watch-progress-notify-interval", "10m", "time between two progress notifications of an idle watch"),
    number(
        "connection-threads",
        "",
        "threads for client connections, or 0 to use the main thread; the default is half the cores, or 0 below four",
    ),
    duration("grpc-keepalive-interval", "2h0m0s", "idle time after which a client is sent a keepalive ping"),
    duration(
        "grpc-keepalive-timeout",
        "20s",
        "timeout for the response to a keepalive ping, after which the connection is closed",
    ),
    switch("enable-grpc-gateway", "true", "serve the API also as JSON over HTTP, at paths such as /v3/kv/range"),
    value("host-whitelist", "*", "host names by which HTTP clients without TLS may call this member; * is any"),
    value("cors", "*", "web sites whose scripts may read HTTP answers; * is any"),
    switch("strict-reconfig-check", "true", "reject membership changes that could cause a loss of quorum"),
    switch("pre-vote", "true", "use Raft's pre-vote, so that a member that rejoins does not disrupt the leader"),
    value(
        "metrics",
        "basic",
        "detail of the Prometheus metrics: basic, or extensive to add histograms of call durations",
    ),
    switch("enable-pprof", "false", "serve profiles for go tool pprof at /debug/pprof/profile and /debug/pprof/heap"),
    switch(
        "flight-recorder",
        "false",
        "record the last minutes for a replay, and write them to a file on a crash or on SIGUSR1",
    ),
    value(
        "flight-recorder-dir",
        "",
        "directory for recordings; the default is the folder recordings in the data directory",
    ),
    number("flight-recorder-bytes", "134217728", "memory for the flight recorder's inputs, in bytes"),
    switch("flight-recorder-values", "true", "set to false to leave values and password hashes out of recordings"),
    value("logger", "zap", "accepted for compatibility with etcd"),
    value("log-level", "info", "debug, info, warn, error, panic or fatal"),
    value("log-outputs", "default", "stderr, stdout or files, separated by commas; the default is stderr"),
    switch("enable-log-rotation", "false", "begin a new log file when one is full"),
    value(
        "log-rotation-config-json",
        "{}",
        "when a file is full, and which old ones to keep: {\"maxsize\": MB, \"maxage\": days, \"maxbackups\": files}",
    ),
    value("log-format", "json", "json or console"),
];

pub fn text() -> String {
    let mut text = String::from(
        "Usage: detcd [flags]             run a member\n       \
         detcd ctl COMMAND         run the client, like etcdctl\n       \
         detcd util COMMAND        work on snapshots and data files, like etcdutl\n       \
         detcd gateway start       forward connections to the members\n       \
         detcd check-move [flags]  check whether detcd can replace the running etcd that has these flags\n\n\
         A replicated key-value store that is compatible with etcd's v3 API.\n\
         Each flag also has an environment variable, such as ETCD_DATA_DIR for --data-dir.\n\n",
    );
    for flag in FLAGS {
        let default = if flag.default.is_empty() { String::new() } else { format!(" ({})", flag.default) };
        text += &format!("  --{}{default}\n        {}\n", flag.name, flag.help);
    }
    text += "  --version\n        print the version and exit\n  --help\n        print this text and exit\n\n";
    text + &unsupported::help()
}
