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
    value("config-file", "", "YAML file with these flags as keys; it replaces all flags and variables"),
    value("name", "default", "name of this member, as in --initial-cluster"),
    value("data-dir", "", "directory of all data; the default is the name followed by .etcd"),
    value("wal-dir", "", "directory of the write-ahead log, if it is not in the data directory"),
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
    value("discovery-srv", "", "domain whose SRV records name the initial members, in place of --initial-cluster"),
    value("discovery-srv-name", "", "suffix of the service in these records"),
    value(
        "discovery-endpoints",
        "",
        "client URLs of a cluster at which the initial members meet, in place of --initial-cluster",
    ),
    value(
        "discovery-token",
        "",
        "name of their registry there; /_etcd/registry/NAME/_config/size must have their number",
    ),
    value("discovery-cacert", "", "PEM file with the CAs of that cluster"),
    value("discovery-cert", "", "PEM file with the certificate for it"),
    value("discovery-key", "", "PEM file with the key of --discovery-cert"),
    switch("discovery-insecure-transport", "true", "false: use TLS also without https:// and certificates"),
    switch("discovery-insecure-skip-tls-verify", "false", "accept any certificate of that cluster; only for tests"),
    value("discovery-user", "", "user in that cluster"),
    value("discovery-password", "", "password of that user"),
    duration("discovery-dial-timeout", "2s", "time for an attempt to connect to it"),
    duration("discovery-request-timeout", "5s", "time for a call to it"),
    duration("discovery-keepalive-time", "2s", "time of silence after which it is pinged"),
    duration("discovery-keepalive-timeout", "6s", "time for the answer to a ping"),
    number(
        "max-learners",
        "1",
        "largest number of learners; in a cluster with members of etcd, all must have the same",
    ),
    switch(
        "force-new-cluster",
        "false",
        "remove all other members from the cluster; only if a quorum is lost for good, and for one start",
    ),
    value("cert-file", "", "PEM file with the certificate chain for clients; https:// URLs need it"),
    value("key-file", "", "PEM file with the key of --cert-file"),
    value("trusted-ca-file", "", "PEM file of CAs; clients must have a certificate of one of them"),
    switch("client-cert-auth", "false", "require client certificates, and take their common names as users"),
    value("auth-token", "simple", "kind of tokens: simple, or jwt,sign-method=ES256,priv-key=FILE,ttl=10m"),
    number("auth-token-ttl", "300", "seconds after which an unused simple token expires"),
    number("bcrypt-cost", "10", "cost of the hashes of new passwords, from 4 to 31; each step doubles the time"),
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
    value("peer-trusted-ca-file", "", "PEM file of CAs; peers must have a certificate of one of them"),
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
    switch("peer-client-cert-auth", "false", "require certificates of peers; --peer-trusted-ca-file implies it"),
    switch(
        "peer-skip-client-san-verification",
        "false",
        "do not match the address of a connecting peer against its certificate",
    ),
    switch("auto-tls", "false", "serve clients with a certificate that the member signs itself"),
    switch("peer-auto-tls", "false", "the same between peers; nobody then verifies who a peer is"),
    number("self-signed-cert-validity", "1", "years until such a certificate expires"),
    value("tls-min-version", "TLS1.2", "TLS1.2 or TLS1.3"),
    value("tls-max-version", "", "TLS1.2 or TLS1.3; the default is the latest"),
    value("cipher-suites", "", "suites to use with TLS 1.2, by the names of Go and separated by commas"),
    number("snapshot-count", "", "number of entries between two checkpoints; by default their size in bytes decides"),
    number("max-snapshots", "5", "number of snapshot files to keep; 0 keeps all"),
    number("max-wals", "5", "number of log segments to keep; 0 keeps all"),
    number("heartbeat-interval", "100", "time between two heartbeats of the leader, in milliseconds"),
    number("election-timeout", "1000", "time without a leader before an election, in milliseconds"),
    number("max-request-bytes", "1572864", "largest request, in bytes"),
    number("max-txn-ops", "128", "largest number of operations in one branch of a transaction"),
    number(
        "quota-backend-bytes",
        "0",
        "size of the data at which writes fail; 0 means 2 GiB, and a negative number no limit",
    ),
    value(
        "auto-compaction-mode",
        "periodic",
        "periodic to keep history for a time, revision to keep a number of revisions",
    ),
    value(
        "auto-compaction-retention",
        "0",
        "history to keep: hours, a duration such as 30m, or a number of revisions; 0 means all",
    ),
    value(
        "feature-gates",
        "",
        "features to turn on, such as InitialCorruptCheck=true,CompactHashCheck=true,LeaseCheckpoint=true",
    ),
    duration(
        "corrupt-check-time",
        "0s",
        "time between two comparisons of the members' data by the leader; 0 means never",
    ),
    duration("compact-hash-check-time", "1m", "the same for the hashes of the last compactions, with CompactHashCheck"),
    switch("auto-repair", "false", "take the other members' data if this one's is damaged, or differs at a comparison"),
    switch("experimental-initial-corrupt-check", "false", "older name of the feature InitialCorruptCheck"),
    switch("experimental-compact-hash-check-enabled", "false", "older name of the feature CompactHashCheck"),
    switch("experimental-enable-lease-checkpoint", "false", "older name of the feature LeaseCheckpoint"),
    switch(
        "experimental-enable-lease-checkpoint-persist",
        "false",
        "accepted, because checkpoints are always persistent",
    ),
    duration("watch-progress-notify-interval", "10m", "time between two progress notifications of an idle watch"),
    number(
        "connection-threads",
        "",
        "threads that serve clients' connections, or 0 for none; by default half of the cores if there are at least four",
    ),
    duration("grpc-keepalive-interval", "2h0m0s", "time after which an idle client is sent a ping"),
    duration("grpc-keepalive-timeout", "20s", "time for the answer to a ping before the connection is closed"),
    switch("enable-grpc-gateway", "true", "serve the API also as JSON over HTTP, at paths such as /v3/kv/range"),
    value("host-whitelist", "*", "host names by which HTTP clients without TLS may call this member; * is any"),
    value("cors", "*", "web sites whose scripts may read HTTP answers; * is any"),
    switch("strict-reconfig-check", "true", "reject conf changes that could cost the quorum"),
    switch("pre-vote", "true", "ask for votes before an election disturbs the leader"),
    value("metrics", "basic", "basic, or extensive to measure also how long calls take"),
    switch("enable-pprof", "false", "serve profiles for go tool pprof at /debug/pprof/profile and /debug/pprof/heap"),
    switch("flight-recorder", "false", "keep the last minutes of inputs, and write them at a fault and on SIGUSR1"),
    value("flight-recorder-dir", "", "directory for recordings; by default recordings in the data directory"),
    number("flight-recorder-bytes", "134217728", "memory for the recorded inputs"),
    switch("flight-recorder-values", "true", "false leaves values and hashes of passwords out of recordings"),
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
        "Usage: detcd [flags]          run a member\n       detcd ctl COMMAND      the client, as etcdctl\n       \
         detcd util COMMAND     work on files, as etcdutl\n       \
         detcd gateway start    forward connections to the members\n       \
         detcd check-move [flags]  say what would go wrong in place of the etcd with these flags\n\n\
         A replicated key-value store that is compatible with etcd's v3 API.\nAn environment \
         variable can replace each flag: ETCD_DATA_DIR is --data-dir.\n\n",
    );
    for flag in FLAGS {
        let default = if flag.default.is_empty() { String::new() } else { format!(" ({})", flag.default) };
        text += &format!("  --{}{default}\n        {}\n", flag.name, flag.help);
    }
    text += "  --version\n        print the version and exit\n  --help\n        print this text and exit\n\n";
    text + &unsupported::help()
}
