//! Checks what the operator has set, and turns it into the configuration of a node.
use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use detcd_core::limits::{self, Limits};
use detcd_node::config::{
    ClusterState, Config, CorruptionChecks, Feature, InitialMember, KeepAlive, RECORDINGS_DIR, Retention, WebAccess,
    parse_duration, parse_initial_cluster,
};
use tracing::Level;

use super::{Flags, Result, features, values::Values};
use crate::{
    flight::{self, FlightOptions},
    log::{LogOptions, Output, Rotation},
};

/// As in etcd, `http` and `https` URLs may have the same host and port. They become one URL `http+https`, see `net`.
fn join_schemes(urls: &[String]) -> Vec<String> {
    let joined = urls.iter().filter_map(|url| {
        if url.starts_with("https://") && urls.contains(&url.replacen("https", "http", 1)) {
            Some(format!("http+{url}"))
        } else if url.starts_with("http://") && urls.contains(&url.replacen("http", "https", 1)) {
            None
        } else {
            Some(url.clone())
        }
    });
    joined.collect()
}

impl Values {
    pub fn into_flags(mut self) -> Result<Flags> {
        if !self.switch("pre-vote")? {
            return Err(format!("{}=false is not implemented; leave it out", self.shown("pre-vote")));
        }
        self.check_listeners()?;
        // As in etcd, a configuration file need not have both.
        if !self.is_file && self.is_given("listen-client-urls") && !self.is_given("advertise-client-urls") {
            return Err(
                "--listen-client-urls needs --advertise-client-urls, the URLs at which clients reach this member"
                    .into(),
            );
        }
        let name = self.text("name");
        let data_dir = match self.text("data-dir") {
            dir if dir.is_empty() => format!("{name}.etcd"),
            dir => dir,
        };
        let wal_dir = Some(self.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
        let (heartbeat_ms, election_ms) = self.timing()?;
        let mut config = Config {
            data_dir: data_dir.into(),
            wal_dir,
            force_new_cluster: self.switch("force-new-cluster")?,
            accept_old_copy: self.switch("accept-old-copy")?,
            listen_client_urls: self.urls("listen-client-urls")?,
            listen_client_http_urls: self.urls("listen-client-http-urls")?,
            listen_peer_urls: self.urls("listen-peer-urls")?,
            listen_metrics_urls: self.urls("listen-metrics-urls")?,
            advertise_client_urls: self.urls("advertise-client-urls")?,
            advertise_peer_urls: self.urls("initial-advertise-peer-urls")?,
            initial_cluster: self.initial_cluster(&name)?,
            initial_cluster_token: self.text("initial-cluster-token"),
            heartbeat_ms,
            election_ms,
            request_bytes_max: self.number("max-request-bytes", 1, limits::CHOSEN_REQUEST_BYTES_MAX as u64)? as usize,
            txn_ops_max: self.number("max-txn-ops", 1, 1 << 20)? as usize,
            watch_progress_ms: self.time("watch-progress-notify-interval", 100)?,
            quota_bytes: self.quota()?,
            retention: self.retention()?,
            corruption_checks: self.corruption_checks()?,
            auto_repair: self.switch("auto-repair")?,
            lease_checkpoint_ms: self.feature("LeaseCheckpoint")?.then_some(limits::LEASE_CHECKPOINT_MS),
            strict_reconfig_check: self.switch("strict-reconfig-check")?,
            keep_alive: self.keep_alive()?,
            web: WebAccess {
                has_gateway: self.switch("enable-grpc-gateway")?,
                hosts: self.allowed_hosts(),
                origins: self.allowed_origins()?,
            },
            auth: self.auth()?,
            long_reads: std::thread::available_parallelism().map_or(limits::LONG_READS_DEFAULT, usize::from),
            initial_cluster_state: self.cluster_state()?,
            segment_bytes: limits::SEGMENT_BYTES,
            segments_kept: self.kept("max-wals")?,
            snapshots_kept: self.kept("max-snapshots")?,
            checkpoint_bytes: limits::CHECKPOINT_BYTES,
            checkpoint_entries: self.checkpoint_entries()?,
            limits: Limits::DEFAULT,
            extensive_metrics: self.extensive_metrics()?,
            features: self.features()?,
            name,
        };
        let (tls, log) = (self.tls(&config)?, self.log()?);
        config.listen_client_urls = join_schemes(&config.listen_client_urls);
        let connection_threads = self.connection_threads()?;
        let flight = self.flight(&config)?;
        Ok(Flags { config, tls, log, connection_threads, flight, warnings: self.warnings })
    }

    fn flight(&mut self, config: &Config) -> Result<Option<FlightOptions>> {
        let dir = Some(self.text("flight-recorder-dir")).filter(|dir| !dir.is_empty());
        let options = FlightOptions {
            dir: dir.map_or_else(|| config.data_dir.join(RECORDINGS_DIR), PathBuf::from),
            bytes: self.number("flight-recorder-bytes", flight::BYTES_MIN, 1 << 36)? as usize,
            has_values: self.switch("flight-recorder-values")?,
        };
        if self.switch("flight-recorder")? {
            return Ok(Some(options));
        }
        for name in ["flight-recorder-dir", "flight-recorder-bytes", "flight-recorder-values"] {
            if self.is_given(name) {
                self.warnings.push(format!("{} has no effect without --flight-recorder", self.shown(name)));
            }
        }
        Ok(None)
    }

    /// By default half of the cores, if there are at least four.
    fn connection_threads(&self) -> Result<usize> {
        if self.is_given("connection-threads") {
            return Ok(self.number("connection-threads", 0, 64)? as usize);
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(if cores >= 4 { cores / 2 } else { 0 })
    }

    /// Each listener needs an address of its own.
    fn check_listeners(&self) -> Result<()> {
        let mut known = BTreeMap::new();
        for flag in ["listen-client-urls", "listen-peer-urls", "listen-client-http-urls", "listen-metrics-urls"] {
            for url in self.urls(flag)? {
                match known.get(&url) {
                    Some(other) if *other != flag => {
                        return Err(format!(
                            "--{other} and --{flag} both have {url}; use another port for one of them"
                        ));
                    }
                    _ => known.insert(url, flag),
                };
            }
        }
        Ok(())
    }

    /// As in etcd, an empty flag allows no host, and an empty setting of the configuration file allows every host.
    fn allowed_hosts(&self) -> Vec<String> {
        let name = "host-whitelist";
        match self.is_given(name) && self.text(name).is_empty() && !self.is_file {
            true => vec![String::new()],
            false => self.list(name),
        }
    }

    /// Browsers send the addresses of web sites without a path.
    fn allowed_origins(&self) -> Result<Vec<String>> {
        let origins = self.list("cors");
        let is_site = |text: &str| {
            let host = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
            host.is_some_and(|host| !host.is_empty() && !host.contains('/'))
        };
        match origins.iter().find(|origin| *origin != "*" && !is_site(origin)) {
            Some(origin) => Err(format!(
                "{}: {origin:?} is not the address of a web site, such as https://example.com; a path is not allowed",
                self.shown("cors")
            )),
            None => Ok(origins),
        }
    }

    fn timing(&self) -> Result<(u64, u64)> {
        let heartbeat = self.number("heartbeat-interval", 1, 50_000)?;
        let election = self.number("election-timeout", 1, 50_000)?;
        if election < 5 * heartbeat {
            return Err(format!(
                "--election-timeout={election} must be at least 5 times --heartbeat-interval={heartbeat}"
            ));
        }
        Ok((heartbeat, election))
    }

    fn initial_cluster(&self, name: &str) -> Result<Vec<InitialMember>> {
        let text = match self.text("initial-cluster") {
            text if !text.is_empty() => text,
            _ if self.is_given("initial-cluster") => {
                return Err(format!(
                    "{} is empty; list the members as name=http://host:port, or leave it out",
                    self.shown("initial-cluster")
                ));
            }
            _ => {
                let own = self.urls("initial-advertise-peer-urls")?;
                own.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
            }
        };
        parse_initial_cluster(&text)
    }

    fn quota(&self) -> Result<Option<u64>> {
        let text = self.text("quota-backend-bytes");
        match text.parse::<i64>() {
            Ok(0) => Ok(Some(limits::QUOTA_BYTES)),
            Ok(bytes) => Ok(u64::try_from(bytes).ok()),
            Err(_) => Err(format!("{}={text:?} is not a number of bytes", self.shown("quota-backend-bytes"))),
        }
    }

    fn retention(&self) -> Result<Option<Retention>> {
        let (mode, text) = (self.text("auto-compaction-mode"), self.text("auto-compaction-retention"));
        let (number, wrong) = (text.parse::<u32>().ok(), |expected| {
            Err(format!("{}={text:?} is not {expected}", self.shown("auto-compaction-retention")))
        });
        match (mode.as_str(), number) {
            ("periodic" | "revision", Some(0)) => Ok(None),
            ("periodic", Some(hours)) => Ok(Some(Retention::Time(Duration::from_secs(3_600 * u64::from(hours))))),
            ("periodic", None) => match parse_duration(&text) {
                Some(0) => Ok(None),
                Some(ms) => Ok(Some(Retention::Time(Duration::from_millis(ms)))),
                None => wrong("a number of hours or a duration such as 30m"),
            },
            ("revision", Some(revisions)) => Ok(Some(Retention::Revisions(revisions.into()))),
            ("revision", None) => wrong("a number of revisions"),
            _ => Err(format!("{}={mode:?} is neither periodic nor revision", self.shown("auto-compaction-mode"))),
        }
    }

    fn corruption_checks(&self) -> Result<CorruptionChecks> {
        let time = |name| self.time(name, 0).map(|ms| Some(Duration::from_millis(ms)).filter(|time| !time.is_zero()));
        let compactions = self.feature("CompactHashCheck")?;
        Ok(CorruptionChecks {
            at_start: self.feature("InitialCorruptCheck")?,
            interval: time("corrupt-check-time")?,
            compactions_interval: time("compact-hash-check-time")?.filter(|_| compactions),
        })
    }

    /// Whether a feature is turned on, by `--feature-gates` or by the flag that it had before etcd 3.6.
    fn feature(&self, wanted: &str) -> Result<bool> {
        let (text, shown) = (self.text("feature-gates"), self.shown("feature-gates"));
        let mut result = None;
        for gate in text.split(',').map(str::trim).filter(|gate| !gate.is_empty()) {
            let (name, value) = gate.split_once('=').unwrap_or((gate, ""));
            let value = match value {
                "true" => true,
                "false" => false,
                _ => return Err(format!("{shown}: {gate:?} does not have the form Name=true or Name=false")),
            };
            match features::FEATURES.iter().find(|feature| feature.name == name) {
                None => {
                    return Err(format!("{shown}: there is no feature {name:?}; etcd 3.6 has {}", features::names()));
                }
                Some(feature) if feature.former.is_none() && value != feature.default => {
                    return Err(format!("{shown}: {name}={value} is not implemented; leave it out"));
                }
                Some(_) => {}
            }
            if name == wanted {
                result = Some(value);
            }
        }
        let feature = features::FEATURES.iter().find(|feature| feature.name == wanted).expect("it is in the table");
        match (result, feature.former) {
            (Some(value), _) => Ok(value),
            (None, Some(flag)) => self.switch(flag),
            (None, None) => Ok(feature.default),
        }
    }

    fn features(&self) -> Result<Vec<Feature>> {
        let state = |feature: &features::Feature| {
            let is_enabled = self.feature(feature.name)?;
            Ok(Feature { name: feature.name, stage: feature.stage, is_enabled })
        };
        features::FEATURES.iter().map(state).collect()
    }

    fn keep_alive(&self) -> Result<KeepAlive> {
        let time = |name| self.time(name, 0).map(Duration::from_millis);
        let (interval, timeout) = (time("grpc-keepalive-interval")?, time("grpc-keepalive-timeout")?);
        // As in etcd, zero means the default of its gRPC library, and the interval is at least one second.
        if interval.is_zero() || timeout.is_zero() {
            return Ok(KeepAlive::DEFAULT);
        }
        Ok(KeepAlive { interval: interval.max(Duration::from_secs(1)), timeout })
    }

    fn extensive_metrics(&self) -> Result<bool> {
        match self.text("metrics").as_str() {
            "basic" => Ok(false),
            "extensive" => Ok(true),
            other => Err(format!("--metrics={other:?} is neither basic nor extensive")),
        }
    }

    fn log(&self) -> Result<LogOptions> {
        let level = match self.text("log-level").as_str() {
            "debug" => Level::DEBUG,
            "info" => Level::INFO,
            "warn" => Level::WARN,
            "error" | "panic" | "fatal" => Level::ERROR,
            other => return Err(format!("--log-level={other:?} is none of debug, info, warn, error, panic, fatal")),
        };
        let json = match self.text("log-format").as_str() {
            "json" => true,
            "console" => false,
            other => return Err(format!("--log-format={other:?} is neither json nor console")),
        };
        if self.text("logger") != "zap" {
            return Err(format!("{}={:?}: etcd accepts only zap", self.shown("logger"), self.text("logger")));
        }
        let text = self.text("log-outputs");
        let outputs = text.split(',').map(|output| match output.trim() {
            // What systemd starts has its journal as standard error.
            "default" | "stderr" | "systemd/journal" => Output::Stderr,
            "stdout" => Output::Stdout,
            path => Output::File(path.into()),
        });
        let outputs: Vec<_> = outputs.collect();
        Ok(LogOptions { level, json, rotation: self.rotation(&outputs)?, outputs })
    }

    fn rotation(&self, outputs: &[Output]) -> Result<Option<Rotation>> {
        if !self.switch("enable-log-rotation")? {
            return Ok(None);
        }
        if outputs.iter().filter(|output| matches!(output, Output::File(_))).count() != 1 {
            return Err(format!("{} needs one file in --log-outputs", self.shown("enable-log-rotation")));
        }
        let (text, shown) = (self.text("log-rotation-config-json"), self.shown("log-rotation-config-json"));
        Rotation::parse(&text).map(Some).map_err(|error| format!("{shown}={text:?} is not valid: {error}"))
    }

    fn cluster_state(&self) -> Result<ClusterState> {
        match self.text("initial-cluster-state").as_str() {
            "new" => Ok(ClusterState::New),
            "existing" => Ok(ClusterState::Existing),
            other => Err(format!("--initial-cluster-state={other:?} is neither new nor existing")),
        }
    }

    /// A number of files to keep. As in etcd, 0 keeps all.
    fn kept(&self, name: &str) -> Result<usize> {
        Ok(self.number(name, 0, u64::from(u32::MAX))? as usize)
    }

    /// `None` if the flag is not given. Then the size of the log decides when a checkpoint is due.
    fn checkpoint_entries(&self) -> Result<Option<u64>> {
        let given = self.is_given("snapshot-count");
        given.then(|| self.number("snapshot-count", 1, u64::MAX)).transpose()
    }
}
