//! The flags of etcd 3.6 that detcd does not implement, in one table for the parser and for `--help`.
//!
//! None of them can change what is served: they tune etcd's own parts, or help to debug them. So they are accepted, and
//! ignored with a warning.

struct Subject {
    name: &'static str,
    /// The `(name, default value in etcd)` of each flag.
    flags: &'static [(&'static str, &'static str)],
}

const fn ignored(name: &'static str, flags: &'static [(&'static str, &'static str)]) -> Subject {
    Subject { name, flags }
}

const SUBJECTS: &[Subject] = &[
    ignored("the gateway's connection to its own member", &[("client-cert-file", ""), ("client-key-file", "")]),
    ignored(
        "etcd's backend and compaction",
        &[
            ("backend-batch-interval", "0s"),
            ("backend-batch-limit", "0"),
            ("backend-bbolt-freelist-type", "map"),
            ("bootstrap-defrag-threshold-megabytes", "0"),
            ("compaction-batch-limit", "1000"),
            ("compaction-sleep-interval", "10ms"),
            ("experimental-stop-grpc-service-on-defrag", "false"),
            ("experimental-txn-mode-write-with-shared-buffer", "true"),
            ("memory-mlock", "false"),
            ("unsafe-no-fsync", "false"),
            ("v2-deprecation", "write-only"),
        ],
    ),
    ignored(
        "members and connections",
        &[
            ("downgrade-check-time", "5s"),
            ("grpc-keepalive-min-time", "5s"),
            ("initial-election-tick-advance", "true"),
            ("max-concurrent-streams", "4294967295"),
            ("raft-read-timeout", "5s"),
            ("raft-write-timeout", "5s"),
            ("snapshot-catchup-entries", "5000"),
            ("socket-reuse-address", "false"),
            ("socket-reuse-port", "false"),
        ],
    ),
    ignored(
        "tracing",
        &[
            ("enable-distributed-tracing", "false"),
            ("distributed-tracing-address", "localhost:4317"),
            ("distributed-tracing-instance-id", ""),
            ("distributed-tracing-sampling-rate", "0"),
            ("distributed-tracing-service-name", "etcd"),
        ],
    ),
    ignored("access to a discovery service of the v2 API", &[("discovery-fallback", "exit"), ("discovery-proxy", "")]),
    ignored(
        "what etcd ignores, too",
        &[
            ("cluster-active-size", "false"),
            ("cluster-remove-delay", "false"),
            ("cluster-sync-interval", "false"),
            ("config", "false"),
            ("force", "false"),
            ("max-result-buffer", "false"),
            ("max-retry-attempts", "false"),
            ("peer-election-timeout", "false"),
            ("peer-heartbeat-interval", "false"),
            ("retry-interval", "false"),
            ("snapshot", "false"),
            ("test.coverprofile", "false"),
            ("test.outputdir", "false"),
            ("v", "false"),
            ("vv", "false"),
        ],
    ),
];

/// A flag that detcd does not implement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unsupported {
    /// The flag's default in etcd.
    default: &'static str,
}

pub fn find(name: &str) -> Option<Unsupported> {
    let in_subject = |subject: &Subject| {
        let (_, default) = subject.flags.iter().find(|(flag, _)| *flag == name)?;
        Some(Unsupported { default })
    };
    SUBJECTS.iter().find_map(in_subject)
}

impl Unsupported {
    /// Returns whether this is a boolean flag, which means true without a value.
    pub fn is_switch(self) -> bool {
        ["true", "false"].contains(&self.default)
    }

    /// Returns the warning that the flag has no effect, unless `value` is its default. `shown` is the flag as the
    /// operator wrote it.
    pub fn warning(self, shown: &str, value: &str) -> Option<String> {
        (value != self.default).then(|| format!("{shown}={value} has no effect"))
    }
}

/// Returns the list of unsupported flags for `--help`, grouped by subject.
pub fn help() -> String {
    let subjects: String = SUBJECTS.iter().map(Subject::help).collect();
    format!("Without effect. These flags of etcd are accepted and ignored, with a warning:\n{subjects}")
}

impl Subject {
    fn help(&self) -> String {
        const WIDTH: usize = 100;
        let (mut text, mut line) = (format!("\n  {}\n", self.name), String::new());
        for (flag, _) in self.flags {
            if !line.is_empty() && line.len() + flag.len() + 3 > WIDTH {
                text += &format!("{line}\n");
                line.clear();
            }
            line += if line.is_empty() { "        --" } else { " --" };
            line += flag;
        }
        text + &format!("{line}\n")
    }
}
