//! Checks what the operator has set, and turns it into the configuration of a node.
use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use detcd_core::limits::{self, Limits};
use detcd_node::config::{
    ClusterState, Config, CorruptionChecks, KeepAlive, RECORDINGS_DIR, Retention, SlowRequests, WebAccess,
    parse_duration,
};

use super::{
    Flags, Result, default_host,
    values::{Values, find},
};
use crate::flight::{self, FlightOptions};

/// Merges an `http` and an `https` URL that have the same host and port into one `http+https` URL (see `net`). etcd
/// allows both schemes on one port.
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
        self.check_listeners()?;
        self.check_advertised()?;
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
            advertise_client_urls: self.advertised("advertise-client-urls", "listen-client-urls")?,
            advertise_peer_urls: self.advertised("initial-advertise-peer-urls", "listen-peer-urls")?,
            initial_cluster: Vec::new(),
            initial_cluster_token: self.text("initial-cluster-token"),
            heartbeat_ms,
            election_ms,
            request_bytes_max: self.request_bytes_max()?,
            txn_ops_max: self.number("max-txn-ops", 0, u64::MAX)? as usize,
            watch_progress_ms: self.watch_progress_ms()?,
            quota_bytes: self.quota()?,
            retention: self.retention()?,
            corruption_checks: self.corruption_checks()?,
            auto_repair: self.switch("auto-repair")?,
            lease_checkpoint_ms: self.feature("LeaseCheckpoint")?.then_some(limits::LEASE_CHECKPOINT_MS),
            strict_reconfig_check: self.switch("strict-reconfig-check")?,
            pre_vote: self.switch("pre-vote")?,
            learners_max: self.number("max-learners", 0, i64::MAX as u64)? as usize,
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
            slow_requests: self.slow_requests(),
            limits: Limits::DEFAULT,
            extensive_metrics: self.extensive_metrics(),
            features: self.features()?,
            name,
        };
        let tls = self.tls(&config)?;
        let log = self.log()?;
        let bootstrap = self.bootstrap(&mut config, &tls)?;
        let has_profiles = self.switch("enable-pprof")?;
        config.listen_client_urls = join_schemes(&config.listen_client_urls);
        let connection_threads = self.connection_threads()?;
        let flight = self.flight(&config)?;
        Ok(Flags { config, bootstrap, tls, log, connection_threads, flight, has_profiles, warnings: self.warnings })
    }

    fn check_advertised(&self) -> Result<()> {
        // As in etcd, a configuration file may set the listen URLs without the advertised ones.
        if !self.is_file && self.is_given("listen-client-urls") && !self.is_given("advertise-client-urls") {
            return Err(
                "--listen-client-urls needs --advertise-client-urls, the URLs at which clients reach this member"
                    .into(),
            );
        }
        Ok(())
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

    /// Returns the number of threads for connections. The default is half of the cores, if there are at least four.
    fn connection_threads(&self) -> Result<usize> {
        if self.is_given("connection-threads") {
            return Ok(self.number("connection-threads", 0, 64)? as usize);
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(if cores >= 4 { cores / 2 } else { 0 })
    }

    /// Fails if two listeners have the same address.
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

    /// Returns the value of `--host-whitelist`. As in etcd, an empty flag allows no host, and an empty setting in the
    /// configuration file allows every host.
    fn allowed_hosts(&self) -> Vec<String> {
        let name = "host-whitelist";
        match self.is_given(name) && self.text(name).is_empty() && !self.is_file {
            true => vec![String::new()],
            false => self.list(name),
        }
    }

    /// Returns the value of `--cors`. An origin must have no path, because browsers send none.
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

    /// Returns the URLs to advertise. `name` and `listen` name a pair of flags, such as `advertise-client-urls` and
    /// `listen-client-urls`.
    fn advertised(&self, name: &str, listen: &str) -> Result<Vec<String>> {
        let default = find(name).expect("the flag is in the table").default;
        Ok(default_host::advertised(self.urls(name)?, default, &self.urls(listen)?))
    }

    fn request_bytes_max(&mut self) -> Result<usize> {
        let bytes = usize::try_from(self.number("max-request-bytes", 1, u64::MAX)?).unwrap_or(usize::MAX);
        if bytes > limits::CHOSEN_REQUEST_BYTES_MAX {
            self.warnings.push(format!(
                "{}={bytes}: requests of more than {} MiB are refused, because members cannot pass them on; members \
                 that run etcd must not accept any either",
                self.shown("max-request-bytes"),
                limits::CHOSEN_REQUEST_BYTES_MAX >> 20
            ));
        }
        Ok(bytes)
    }

    fn slow_requests(&mut self) -> SlowRequests {
        // These flags only affect the log, so a wrong value does not keep the member from starting.
        let mut time = |name, default| match self.time(name) {
            Ok(0) => default,
            Ok(ms) => Duration::from_millis(ms),
            Err(error) => {
                self.warnings.push(format!("{error}, so it has no effect"));
                default
            }
        };
        let SlowRequests { read, any } = SlowRequests::default();
        SlowRequests { read: time("warning-apply-duration", read), any: time("warning-unary-request-duration", any) }
    }

    /// Returns the interval of progress notifications. As in etcd, 0 means the default, and the shortest interval is
    /// 100 ms.
    fn watch_progress_ms(&self) -> Result<u64> {
        let ms = self.time("watch-progress-notify-interval")?;
        Ok(if ms == 0 { limits::WATCH_PROGRESS_MS } else { ms.max(100) })
    }

    fn quota(&self) -> Result<Option<u64>> {
        let text = self.text("quota-backend-bytes");
        match self.integer("quota-backend-bytes").and_then(|bytes| i64::try_from(bytes).ok()) {
            Some(0) => Ok(Some(limits::QUOTA_BYTES)),
            Some(bytes) => Ok(u64::try_from(bytes).ok()),
            None => Err(format!("{}={text:?} is not a number of bytes", self.shown("quota-backend-bytes"))),
        }
    }

    fn retention(&mut self) -> Result<Option<Retention>> {
        let mode = self.text("auto-compaction-mode");
        let text = self.text("auto-compaction-retention");
        let shown = self.shown("auto-compaction-retention");
        let number = if text.is_empty() { Some(0) } else { text.parse::<i64>().ok().filter(|number| *number >= 0) };
        match (mode.as_str(), number, parse_duration(&text)) {
            ("periodic" | "revision", Some(0), _) | ("periodic" | "revision", _, Some(0)) => Ok(None),
            ("periodic", Some(hours), _) => {
                // Cap the number of hours, because a larger one could overflow and would make no difference in
                // practice.
                let hours = u32::try_from(hours).unwrap_or(u32::MAX);
                Ok(Some(Retention::Time(Duration::from_secs(3_600 * u64::from(hours)))))
            }
            ("periodic", _, Some(ms)) => Ok(Some(Retention::Time(Duration::from_millis(ms)))),
            ("periodic", ..) => Err(format!("{shown}={text:?} is not a number of hours or a duration such as 30m")),
            ("revision", Some(revisions), _) => Ok(Some(Retention::Revisions(revisions))),
            ("revision", _, Some(ms)) => {
                let revisions = (ms as i64).saturating_mul(1_000_000);
                self.warnings.push(format!(
                    "{shown}={text} keeps {revisions} revisions, as in etcd; a time needs the mode periodic"
                ));
                Ok(Some(Retention::Revisions(revisions)))
            }
            ("revision", ..) => Err(format!("{shown}={text:?} is not a number of revisions")),
            _ => Err(format!("{}={mode:?} is neither periodic nor revision", self.shown("auto-compaction-mode"))),
        }
    }

    fn corruption_checks(&self) -> Result<CorruptionChecks> {
        let time = |name| self.time(name).map(|ms| Some(Duration::from_millis(ms)).filter(|time| !time.is_zero()));
        let compactions = self.feature("CompactHashCheck")?;
        Ok(CorruptionChecks {
            at_start: self.feature("InitialCorruptCheck")?,
            interval: time("corrupt-check-time")?,
            compactions_interval: time("compact-hash-check-time")?.filter(|_| compactions),
        })
    }

    fn keep_alive(&self) -> Result<KeepAlive> {
        let time = |name| self.time(name).map(Duration::from_millis);
        let (interval, timeout) = (time("grpc-keepalive-interval")?, time("grpc-keepalive-timeout")?);
        // As in etcd, a zero interval or timeout selects grpc-go's defaults. Otherwise the interval is at least one
        // second.
        if interval.is_zero() || timeout.is_zero() {
            return Ok(KeepAlive::DEFAULT);
        }
        Ok(KeepAlive { interval: interval.max(Duration::from_secs(1)), timeout })
    }

    fn extensive_metrics(&mut self) -> bool {
        let text = self.text("metrics");
        if !["basic", "extensive"].contains(&text.as_str()) {
            self.warnings
                .push(format!("{}={text:?} is neither basic nor extensive; using basic", self.shown("metrics")));
        }
        text == "extensive"
    }

    fn cluster_state(&self) -> Result<ClusterState> {
        match self.text("initial-cluster-state").as_str() {
            "new" => Ok(ClusterState::New),
            "existing" => Ok(ClusterState::Existing),
            other => Err(format!("--initial-cluster-state={other:?} is neither new nor existing")),
        }
    }

    /// Returns the value of a flag that sets how many files to keep. As in etcd, 0 keeps all.
    fn kept(&self, name: &str) -> Result<usize> {
        Ok(self.number(name, 0, u64::MAX)? as usize)
    }

    /// Returns the value of `--snapshot-count`. Returns `None` if the flag is not given, or is 0. The size of the log
    /// then decides when a checkpoint is due.
    fn checkpoint_entries(&self) -> Result<Option<u64>> {
        let given = self.is_given("snapshot-count");
        Ok(given.then(|| self.number("snapshot-count", 0, u64::MAX)).transpose()?.filter(|count| *count > 0))
    }
}
