//! Lists the ways in which templates and people spell each setting.
//!
//! `{C}`, `{D}`, `{M}` and `{P}` stand for four addresses, `{N}` for the member's name, and `{HOME}` for its working
//! directory.

/// The reaction of etcd and detcd to one spelling of a setting. Where they differ, the variant holds the text that
/// describes the difference in `docs/reference/compatibility.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// Both servers start, unless another setting prevents it.
    Right,
    /// Both servers refuse a first start, although they may start if their data directory already exists.
    Wrong,
    /// Only etcd starts.
    Refused(&'static str),
    /// Only detcd starts.
    Accepted(&'static str),
}

use Mark::{Accepted, Refused, Right, Wrong};

/// The name of a setting, how the servers react, and the values that cause this reaction.
pub type Spellings = (&'static str, Mark, &'static [&'static str]);

pub const OTHER_TYPE: Mark = Accepted("a value of another type");
const UNCHECKED: Mark = Accepted("any value for a flag without effect");
pub const OWN_CLUSTER: Mark = Accepted("a peer URL of its own without `--initial-cluster`");

/// Values that mean the same in a flag, in an environment variable, and quoted in a config file.
pub const TEXTS: &[Spellings] = &[
    ("data-dir", Right, &["data", "./data", "data/", "{HOME}/data", "other dir", "dätä", "01", "a/b/c", "a=b", ""]),
    ("wal-dir", Right, &[""]),
    ("wal-dir", Refused("data, and a `--wal-dir` without a log"), &["wal", "{HOME}/wal"]),
    (
        "listen-client-urls",
        Right,
        &["http://{C},http://{D}", "http://{D}, http://{C}", "http://{C},http://{C}", "HTTP://{C}"],
    ),
    ("listen-client-urls", Right, &[" http://{C} ", "http://{C},unix://etcd.sock", "unix://localhost:0,http://{C}"]),
    (
        "listen-client-urls",
        Wrong,
        &["http://{C},", "http://{C}/", "{C}", "\"http://{C}\"", "http://{C} http://{D}", "tcp://{C}"],
    ),
    ("listen-client-urls", Wrong, &["http://{C},https://{D}", "http://{C},http://{P}", "http://127.0.0.1"]),
    (
        "advertise-client-urls",
        Right,
        &["http://b.test:2379,http://a.test:2379", "HTTPS://A.test:1", "http://[::1]:2379", ""],
    ),
    ("advertise-client-urls", Right, &["http://a_b.test:2379", "unix://etcd.sock:0", "http://0.0.0.0:2379"]),
    (
        "advertise-client-urls",
        Wrong,
        &["http://a.test", "http://a.test:2379/", "http://:2379", ",", "http://a.test:2379;http://b"],
    ),
    ("listen-peer-urls", Right, &["HTTP://{P}", "http://{P},unix://peer:0", "http://{P} "]),
    ("listen-peer-urls", Wrong, &["http://{P},", "{P}"]),
    ("initial-advertise-peer-urls", Right, &["HTTP://{P}", " http://{P}"]),
    ("initial-advertise-peer-urls", Wrong, &["http://{D}", "http://{P}/"]),
    ("listen-metrics-urls", Right, &["", "http://{M}", "Http://{M}"]),
    ("listen-metrics-urls", Wrong, &["http://{M}/metrics", "http://{C}"]),
    (
        "initial-cluster",
        Right,
        &["{N}=http://{P},", ",{N}=http://{P},,", "{N}= http://{P}", "{N}=HTTP://{P}", "{N}=http://{P}\n"],
    ),
    (
        "initial-cluster",
        Wrong,
        &["unused", "other=http://{P}", "{N}=http://{P},{N}=http://{P}", "{N}=http://{P}/", "{N}:{P}", ","],
    ),
    ("initial-cluster", Accepted("spaces around a name"), &[" {N}=http://{P}"]),
    ("initial-cluster-token", Right, &["token", "Token 1", "01", "true"]),
    ("initial-cluster-state", Right, &["new"]),
    ("initial-cluster-state", Wrong, &["existing", "New", "\"new\""]),
    ("auto-compaction-mode", Right, &["periodic", "revision"]),
    ("auto-compaction-mode", Wrong, &["Periodic", "size"]),
    ("auto-compaction-retention", Right, &["0", "1", "010", "+2", "1000", "30m", "1h30m", "1.5h", "0s", ""]),
    ("auto-compaction-retention", Wrong, &["1d", "1 h", "-1", "1.5", "0x10"]),
    ("metrics", Right, &["basic", "extensive", "Extensive", "all"]),
    ("log-level", Right, &["info", "INFO", "Debug", "warn", "ERROR", "dpanic", ""]),
    ("log-level", Accepted("`--log-level=warning`"), &["warning"]),
    ("log-level", Wrong, &["trace", "2"]),
    ("log-format", Right, &["json", "console", ""]),
    ("log-format", Wrong, &["JSON", "text"]),
    ("logger", Right, &["zap"]),
    ("logger", Wrong, &["capnslog"]),
    (
        "feature-gates",
        Right,
        &["InitialCorruptCheck=true", "CompactHashCheck=True, InitialCorruptCheck = 1,", "AllAlpha=false", ""],
    ),
    (
        "feature-gates",
        Right,
        &["StopGRPCServiceOnDefrag=true", "LeaseCheckpoint=t,LeaseCheckpointPersist=T", "AllBeta=false"],
    ),
    ("feature-gates", Wrong, &["InitialCorruptCheck", "initialcorruptcheck=true", "InitialCorruptCheck=yes"]),
    ("feature-gates", Refused("SetMemberLocalAddr"), &["SetMemberLocalAddr=true"]),
    ("cors", Right, &["*", "http://a.test:8080", "http://a.test:1,https://b.test:2"]),
    ("cors", Accepted("a site without a port"), &["https://a.test"]),
    ("host-whitelist", Right, &["*", "localhost,127.0.0.1", "127.0.0.1,"]),
    ("auth-token", Right, &["simple", ""]),
    ("auth-token", Wrong, &["Simple", "jwt"]),
    ("tls-min-version", Right, &["TLS1.2", "TLS1.3", ""]),
    ("tls-min-version", Wrong, &["TLS1.1", "tls1.2", "1.2"]),
    ("backend-bbolt-freelist-type", Right, &["array", "map", "other"]),
    ("discovery-srv-name", Right, &["", "a"]),
    ("discovery", Right, &[""]),
];

/// Values for flags and environment variables.
pub const FLAGS: &[Spellings] = &[
    ("heartbeat-interval", Right, &["20", "020", "0x10", "1_5", "0b1010", "0o12"]),
    ("heartbeat-interval", Wrong, &["0", "20ms", "20.0", "-20", " 20", "1e1", "100"]),
    ("heartbeat-interval", Accepted("`08` and `+8`"), &["08", "+10"]),
    ("election-timeout", Right, &["150", "0250", "0xfa", "205"]),
    ("election-timeout", Wrong, &["1s", "50001", "0"]),
    ("quota-backend-bytes", Right, &["8589934592", "0", "-1", "+4294967296", "0x200000000", "8_589_934_592"]),
    ("quota-backend-bytes", Wrong, &["8Gi", "8.589934592e+09", "$((8*1024))", "9223372036854775808"]),
    ("max-request-bytes", Right, &["10485760", "0x100000", "33554432", "104857600", "4294967296"]),
    ("max-txn-ops", Right, &["2", "03", "0", "128", "1000000000"]),
    ("snapshot-count", Right, &["0", "10000", "010000"]),
    ("snapshot-count", Wrong, &["10,000", "-1"]),
    ("max-wals", Right, &["0", "5", "010", "10000000000"]),
    ("max-snapshots", Right, &["0", "3"]),
    ("max-learners", Right, &["0", "1", "3", "010"]),
    ("max-learners", Wrong, &["-1", "many"]),
    ("bcrypt-cost", Right, &["4", "0", "99"]),
    ("auth-token-ttl", Right, &["0", "600"]),
    ("auth-token-ttl", Wrong, &["5m"]),
    ("pre-vote", Right, &["true", "false", "1", "0", "T", "F", "TRUE", "False"]),
    ("pre-vote", Wrong, &["yes", "off", "tRUE", "\"true\""]),
    ("enable-pprof", Right, &["true", "false"]),
    ("force-new-cluster", Right, &["false", "0"]),
    ("corrupt-check-time", Right, &["0", "0s", "5m", "1h30m", "+1.5h", ".5h", "90000000\u{3bc}s"]),
    ("corrupt-check-time", Wrong, &["5", "1d", "5 m", "5M"]),
    ("experimental-watch-progress-notify-interval", Right, &["5s", "0", "10ms", "-1s"]),
    ("grpc-keepalive-interval", Right, &["0", "30s", "-1s"]),
    ("backend-batch-limit", Right, &["0", "100"]),
    ("backend-batch-limit", UNCHECKED, &["many"]),
    ("socket-reuse-address", Right, &["true", "1"]),
    ("experimental-compact-hash-check-time", Right, &["1m", "30s"]),
    (
        "log-outputs",
        Right,
        &["stderr", "stdout", "default", "etcd.log", "stderr,etcd.log", "stdout,stdout", "{HOME}/etcd.log"],
    ),
    ("log-outputs", Right, &["file://{HOME}/etcd.log", "file:{HOME}/etcd%2Elog", "FILE://localhost{HOME}/etcd.log"]),
    ("log-outputs", Wrong, &["syslog://localhost", "file://etcd.log", "stderr,"]),
    ("log-outputs", Accepted("a log file in a missing directory"), &["logs/etcd.log"]),
    ("peer-cert-allowed-cn", Right, &[""]),
    ("client-crl-file", Right, &[""]),
    ("client-crl-file", Refused("`--client-crl-file`"), &["crl.der"]),
    ("cert-file", Refused("a certificate without its key"), &["server.crt"]),
    ("client-cert-auth", Right, &["true", "false"]),
    ("auto-tls", Right, &["true"]),
    ("v", Right, &["3"]),
];

/// Values as they are written after the colon in a YAML config file.
pub const YAML: &[Spellings] = &[
    (
        "heartbeat-interval",
        Right,
        &["20", "020", "0x10", "1_5", "20.0", "2e1", "+20", "08", "!!int '20'", "20 # ms", "&beat 20"],
    ),
    ("heartbeat-interval", Wrong, &["0", "20ms", "20.5", "-20", "[20, 30]", "{ms: 20}"]),
    ("heartbeat-interval", OTHER_TYPE, &["'20'", "\"20\"", "[20]"]),
    ("election-timeout", Right, &["150", "0250", "2.5e+2"]),
    (
        "quota-backend-bytes",
        Right,
        &["8589934592", "8.589934592e+09", "8_589_934_592", "0", "-1", "", "~", "null", "1e10"],
    ),
    ("quota-backend-bytes", Wrong, &["8Gi", "8*1024", ".inf", "true"]),
    ("max-request-bytes", Right, &["1.048576e+07", "10485760"]),
    ("max-txn-ops", Right, &["2", "128"]),
    ("snapshot-count", Right, &["0", "10000", "1e+05"]),
    ("max-wals", Right, &["0", "010"]),
    ("max-learners", Right, &["0", "3"]),
    ("self-signed-cert-validity", Right, &["0", "10"]),
    ("pre-vote", Right, &["true", "false", "yes", "No", "on", "OFF", "y", "n", "True", ""]),
    ("pre-vote", OTHER_TYPE, &["'false'", "0"]),
    ("pre-vote", Wrong, &["maybe", "tRUE"]),
    ("enable-pprof", Right, &["true", "off"]),
    ("corrupt-check-time", Right, &["0", "300000000000", "3e+11"]),
    ("corrupt-check-time", OTHER_TYPE, &["5m", "'1h'"]),
    ("experimental-watch-progress-notify-interval", Right, &["5000000000", "0"]),
    ("auto-compaction-retention", OTHER_TYPE, &["1", "0"]),
    ("auto-compaction-retention", Right, &["30m", "!!str 1", ">-\n  1h"]),
    ("data-dir", Right, &["data", "2026-12-29", "./data # here", "|-\n  data", "a:b"]),
    ("data-dir", OTHER_TYPE, &["01", "on"]),
    ("initial-cluster", Right, &[">\n  {N}=http://{P}", "'{N}=http://{P},'"]),
    ("listen-client-urls", OTHER_TYPE, &["['http://{C}', 'http://{D}']"]),
    ("log-outputs", Right, &["[stderr]", "[default]", "\n- stdout\n- etcd.log", "[]", "['file://{HOME}/etcd.log']"]),
    ("log-outputs", OTHER_TYPE, &["stderr"]),
    ("cipher-suites", Right, &["[]", "[TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256]"]),
    (
        "client-transport-security",
        Right,
        &["", "{}", "\n  cert-file:\n  Client-Cert-Auth: no", "{<<: {auto-tls: false}}"],
    ),
    ("client-transport-security", Wrong, &["none"]),
    ("peer-transport-security", Right, &["\n  allowed-cn: []\n  auto-tls: false"]),
    ("socket-options", Right, &["{reuse-address: true}"]),
    ("backend-batch-limit", UNCHECKED, &["many"]),
    ("proxy", Right, &["'off'"]),
    ("enable-v2", Right, &["false"]),
    ("discovery-fallback", Right, &["proxy"]),
];

pub const NAMES: [&str; 8] = ["m1", "m1", "m1", "default", "M 1", "01", "etcd-0.etcd.svc", "ü"];
