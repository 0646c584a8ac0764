//! Starts a server with random settings, and finds out how it has interpreted them.
use detcd_launcher::{Log, Process};
use detcd_tests::support::{
    clients::auth::call,
    files, free_port,
    net::http::{self, Site},
    wait,
};
use serde_json::{Map, Value, json};
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

use super::draw::{Encoding, FILE, Settings};

/// The fields that are compared in the log line "starting an etcd server".
const FIELDS: [&str; 22] = [
    "name",
    "data-dir",
    "wal-dir",
    "member-initialized",
    "heartbeat-interval",
    "election-timeout",
    "max-wals",
    "max-snapshots",
    "initial-advertise-peer-urls",
    "listen-peer-urls",
    "advertise-client-urls",
    "listen-client-urls",
    "listen-metrics-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "quota-backend-bytes",
    "max-request-bytes",
    "pre-vote",
    "corrupt-check-time-interval",
    "auto-compaction-retention",
    "max-learners",
];

/// The addresses and the directory of one test case. Both servers use them, one after the other.
pub struct Place {
    /// The addresses that replace the placeholders `{C}`, `{D}`, `{M}` and `{P}`.
    addresses: [SocketAddr; 4],
    name: &'static str,
    dir: TempDir,
}

pub struct Server<'a> {
    place: &'a Place,
    log: Log,
    _process: Process,
}

impl Place {
    pub fn new(name: &'static str) -> Place {
        Place { addresses: [(); 4].map(|()| free_port()), name, dir: files::temp_dir() }
    }

    fn home(&self) -> PathBuf {
        self.dir.path().join("home")
    }

    pub fn clear(&self) {
        let _ = fs::remove_dir_all(self.home()); // The directory may not exist.
        fs::create_dir(self.home()).expect("a directory");
    }

    fn fill(&self, text: &str) -> String {
        let text = text.replace("{N}", self.name).replace("{HOME}", &self.home().display().to_string());
        let addresses = ["{C}", "{D}", "{M}", "{P}"].iter().zip(self.addresses);
        addresses.fold(text, |text, (placeholder, address)| text.replace(placeholder, &address.to_string()))
    }

    fn site(&self) -> Site {
        self.addresses[0].into()
    }

    /// Starts the server and waits until it serves. If it exits instead, the error is the last line of its output.
    pub fn start(&self, binary: &Path, settings: &Settings) -> Result<Server<'_>, String> {
        if let Some((text, encoding)) = &settings.file {
            fs::write(self.home().join(FILE), encode(&self.fill(text), *encoding)).expect("a file");
        }
        let mut command = Command::new(binary);
        command.current_dir(self.home()).args(settings.args.iter().map(|arg| self.fill(arg)));
        command.envs(settings.variables.iter().map(|(name, value)| (name, self.fill(value))));
        let mut log = Log::new(self.dir.path().join("output"));
        log.capture(&mut command).expect("the log opens");
        let mut process = Process::spawn(command).expect("the binary starts");
        let is_healthy = || http::get(self.site(), "/health").is_ok_and(|answer| answer.status == 200);
        wait::until(&format!("{} serves or ends with {settings:?}", binary.display()), || {
            process.ended().is_some() || is_healthy()
        });
        match process.ended() {
            Some(_) => Err(log.last_words().unwrap_or_default()),
            None => Ok(Server { place: self, log, _process: process }),
        }
    }
}

fn encode(text: &str, encoding: Encoding) -> Vec<u8> {
    let marked = format!("\u{feff}{text}");
    match encoding {
        Encoding::Utf8 => text.into(),
        Encoding::Utf8WithMark => marked.into(),
        Encoding::Utf16 => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    }
}

impl Server<'_> {
    /// Returns the settings that the server has logged, and those that can be observed in its behaviour.
    pub fn observe(&self) -> Map<String, Value> {
        let site = self.place.site();
        let log_file = fs::read_to_string(self.place.home().join("etcd.log")).ok();
        let mut seen = logged_settings(&(self.log.text() + log_file.as_deref().unwrap_or_default()));
        let members = call(&site, "", "cluster/member/list", json!({})).unwrap_or_default();
        let three_reads = json!({ "success": vec![json!({ "request_range": { "key": "aw==" } }); 3] });
        let metrics = http::get(&site, "/metrics").map(|answer| answer.body).unwrap_or_default();
        let mut features =
            Vec::from_iter(metrics.lines().filter(|line| line.starts_with("etcd_server_feature_enabled")));
        features.retain(|line| !line.contains("name=\"All"));
        features.sort();
        let answers = |address| http::get(address, "/metrics").is_ok();
        let more = json!({
            "cluster": members["header"]["cluster_id"],
            "members": members["members"],
            "takes three operations": call(&site, "", "kv/txn", three_reads).is_ok(),
            "features": features,
            "has a log file": log_file.is_some(),
            "answers at": [answers(self.place.addresses[1]), answers(self.place.addresses[2])],
            "has profiles": http::get(&site, "/debug/pprof/heap?debug=1").is_ok_and(|answer| answer.status == 200),
            "logs": self.place.logs(),
        });
        seen.extend(more.as_object().expect("an object").clone());
        seen
    }
}

impl Place {
    /// Returns the directories that contain WAL segments.
    fn logs(&self) -> Vec<PathBuf> {
        let mut found = Vec::new();
        let mut waiting = vec![self.home()];
        while let Some(dir) = waiting.pop() {
            let paths = Vec::from_iter(fs::read_dir(&dir).into_iter().flatten().flatten().map(|entry| entry.path()));
            found.extend(paths.iter().any(|path| path.extension().is_some_and(|end| end == "wal")).then_some(dir));
            waiting.extend(paths.into_iter().filter(|path| path.is_dir()));
        }
        found.sort();
        found
    }
}

/// Returns the settings that the server has logged. There are none if the log has another format or contains only
/// warnings.
fn logged_settings(log: &str) -> Map<String, Value> {
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Map<String, Value>>(line).ok());
    let mut line = lines
        .rev()
        .find(|line| line.get("msg").is_some_and(|text| text == "starting an etcd server"))
        .unwrap_or_default();
    line.retain(|name, _| FIELDS.contains(&name.as_str()));
    // etcd repeats a URL that the config file lists twice.
    line.values_mut().filter_map(Value::as_array_mut).for_each(Vec::dedup);
    line
}
