//! Counts clients' requests by the version of their library, and other events with labels.
use std::{
    collections::BTreeMap,
    fmt::Write,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use http::HeaderMap;
use parking_lot::{Mutex, RwLock};

/// The most versions that are counted under their own name. There is a limit because a client can send any text, and
/// each one would stay in memory.
const VERSIONS_MAX: usize = 32;
/// The label for client versions beyond the first [`VERSIONS_MAX`], and for texts with characters that cannot be part
/// of a version.
const OTHER: &str = "other";

#[derive(Default)]
pub struct Requests(RwLock<Vec<Version>>);

struct Version {
    name: String,
    unary: AtomicU64,
    streams: AtomicU64,
}

impl Requests {
    /// Counts a call with these headers.
    pub fn count(&self, headers: &HeaderMap, is_unary: bool) {
        let name = headers.get("client-api-version").map_or("unknown", |name| name.to_str().unwrap_or(OTHER));
        if !self.count_known(name, is_unary) {
            self.count_known(self.add(name), is_unary);
        }
    }

    fn count_known(&self, name: &str, is_unary: bool) -> bool {
        let versions = self.0.read();
        let Some(version) = versions.iter().find(|version| version.name == name) else { return false };
        (if is_unary { &version.unary } else { &version.streams }).fetch_add(1, Relaxed);
        true
    }

    /// Adds counters for a client version, and returns their label. The label is [`OTHER`] if `name` is not a valid
    /// version, or if there are too many versions already.
    fn add<'a>(&self, name: &'a str) -> &'a str {
        let is_version = name.chars().all(|c| c.is_ascii_alphanumeric() || ".-+_".contains(c));
        let mut versions = self.0.write();
        let name = if is_version && versions.len() < VERSIONS_MAX { name } else { OTHER };
        if !versions.iter().any(|version| version.name == name) {
            versions.push(Version { name: name.to_owned(), unary: AtomicU64::new(0), streams: AtomicU64::new(0) });
        }
        name
    }

    pub fn render(&self, out: &mut String) {
        let name = "etcd_server_client_requests_total";
        let help = "Counts the requests of clients, by the API version that their library reports.";
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} counter\n");
        for Version { name: version, unary, streams } in &*self.0.read() {
            for (kind, count) in [("stream", streams), ("unary", unary)] {
                let count = count.load(Relaxed);
                if count > 0 {
                    let _ = writeln!(out, "{name}{{client_api_version=\"{version}\",type=\"{kind}\"}} {count}");
                }
            }
        }
    }
}

/// Counts rare events by their labels.
#[derive(Default)]
pub struct Counters(Mutex<BTreeMap<String, u64>>);

impl Counters {
    /// Counts one event with these labels, such as `To="1"`.
    pub fn count(&self, labels: String) {
        *self.0.lock().entry(labels).or_default() += 1;
    }

    /// Writes the counters. Like etcd, it exports nothing before the first event.
    pub fn render(&self, name: &str, help: &str, out: &mut String) {
        let counters = self.0.lock();
        if counters.is_empty() {
            return;
        }
        let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} counter\n");
        for (labels, count) in &*counters {
            let _ = writeln!(out, "{name}{{{labels}}} {count}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_make_any_number_of_series() {
        let requests = Requests::default();
        let count = |version: Option<&str>| {
            let headers = version.map(|version| (http::HeaderName::from_static("client-api-version"), version));
            requests
                .count(&headers.map(|(name, version)| (name, version.parse().unwrap())).into_iter().collect(), true);
        };
        (0..1_000).for_each(|number| count(Some(&format!("3.6.{number}"))));
        [None, Some("3.6.0"), Some("a \"quote\"")].into_iter().for_each(count);
        let mut text = String::new();
        requests.render(&mut text);
        let value = |version: &str| {
            let start =
                format!("etcd_server_client_requests_total{{client_api_version=\"{version}\",type=\"unary\"}} ");
            text.lines().find_map(|line| line.strip_prefix(&start)?.parse::<usize>().ok())
        };
        assert_eq!((value("3.6.0"), value("3.6.31"), value("3.6.32")), (Some(2), Some(1), None));
        assert_eq!(value(OTHER), Some(1_000 - VERSIONS_MAX + 2), "{text}");
    }
}
