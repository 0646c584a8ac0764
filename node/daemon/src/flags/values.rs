//! The values of all flags, and their conversion to numbers, durations and URLs.
use std::collections::BTreeMap;

use detcd_node::config::{parse_duration, parse_switch, parse_url};
use detcd_os::net::socket_path;

use super::{
    Result, unsupported,
    usage::{FLAGS, Flag, Kind},
};

/// A flag with its value, wherever it comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// Without dashes.
    pub name: String,
    pub value: String,
    /// As the operator wrote it: the flag, the variable, or the key of the configuration file.
    pub shown: String,
}

#[derive(Default)]
pub struct Values {
    /// By the present names of the flags.
    given: BTreeMap<&'static str, Setting>,
    /// Whether they come from a configuration file.
    pub is_file: bool,
    /// To be logged once the log is set up.
    pub warnings: Vec<String>,
}

pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Whether the flag may stand without a value, meaning true. `None` if etcd has no such flag.
pub fn is_switch(name: &str) -> Option<bool> {
    match find(name) {
        Some(flag) => Some(flag.kind == Kind::Switch),
        None => unsupported::find(name).map(|flag| flag.is_switch()),
    }
}

/// Flags whose names began with `experimental-` before etcd 3.6. As in etcd, the old names still work.
const ONCE_EXPERIMENTAL: [&str; 17] = [
    "bootstrap-defrag-threshold-megabytes",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "memory-mlock",
    "peer-skip-client-san-verification",
    "snapshot-catchup-entries",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

/// The present name of a flag.
pub fn canonical(name: &str) -> &str {
    name.strip_prefix("experimental-").filter(|name| ONCE_EXPERIMENTAL.contains(name)).unwrap_or(name)
}

/// Flags whose URLs may name Unix sockets.
const MAY_BE_UNIX: [&str; 3] = ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"];

/// Describes what is wrong with a URL.
fn url_error(url: &str) -> String {
    let example = "a URL such as http://127.0.0.1:2379";
    let Some((scheme, rest)) = url.split_once("://") else { return format!("is not {example}") };
    if scheme == "unix" && rest.is_empty() {
        return "has no path; expected a URL such as unix:///run/etcd.sock".into();
    }
    if !["http", "https"].contains(&scheme) {
        return format!("has the scheme {scheme}; expected http or https");
    }
    if rest.contains('/') {
        return format!("has a path; expected {example}");
    }
    if rest.contains('[') != rest.contains(']') {
        return "has an IPv6 address with only one bracket; expected http://[::1]:2379".into();
    }
    match rest.rsplit_once(':') {
        Some((host, _)) if host.contains(':') && !host.contains('[') => {
            "has an IPv6 address without brackets; expected http://[::1]:2379".into()
        }
        Some((_, port)) if !port.ends_with(']') && port.parse::<u16>().is_err() => {
            format!("has port {port:?}; expected a number up to 65535")
        }
        Some((_, port)) if !port.ends_with(']') => format!("has no host; expected {example}"),
        _ => format!("has no port; expected {example}"),
    }
}

impl Values {
    /// As in etcd, the last value of a flag counts. Repeated `--feature-gates` are combined.
    pub fn set(&mut self, setting: Setting) -> Result<()> {
        let Some(flag) = find(canonical(&setting.name)) else {
            let flag = unsupported::find(canonical(&setting.name)).expect("callers know that etcd has this flag");
            self.warnings.extend(flag.check(&setting.shown, &setting.value)?);
            return Ok(());
        };
        match self.given.get_mut(flag.name) {
            Some(features) if flag.name == "feature-gates" => features.value += &format!(",{}", setting.value),
            _ => drop(self.given.insert(flag.name, setting)),
        }
        Ok(())
    }

    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    pub fn text(&self, name: &str) -> String {
        let flag = find(name).expect("the flag is in the table");
        self.given.get(name).map_or(flag.default, |given| &given.value).to_owned()
    }

    /// The flag as the operator wrote it.
    pub fn shown(&self, name: &str) -> String {
        self.given.get(name).map_or_else(|| format!("--{name}"), |given| given.shown.clone())
    }

    pub fn number(&self, name: &str, min: u64, max: u64) -> Result<u64> {
        let text = self.text(name);
        let number = text.parse().ok().filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| format!("{}={text:?} is not a number from {min} to {max}", self.shown(name)))
    }

    pub fn switch(&self, name: &str) -> Result<bool> {
        let text = self.text(name);
        parse_switch(&text).ok_or_else(|| format!("{}={text:?} is neither true nor false", self.shown(name)))
    }

    /// An empty value is allowed only if the flag's default is empty.
    pub fn urls(&self, name: &str) -> Result<Vec<String>> {
        let (text, shown) = (self.text(name), self.shown(name));
        if text.is_empty() && find(name).is_some_and(|flag| flag.default.is_empty()) {
            return Ok(Vec::new());
        }
        let is_valid = |url| parse_url(url).is_some() || MAY_BE_UNIX.contains(&name) && socket_path(url).is_some();
        let urls = text.split(',').map(str::trim).map(|url| match is_valid(url) {
            true => Ok(url.to_owned()),
            false => Err(format!("{shown}: {url:?} {}", url_error(url))),
        });
        urls.collect()
    }

    /// What stands between commas.
    pub fn list(&self, name: &str) -> Vec<String> {
        let text = self.text(name);
        text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }

    /// A duration in milliseconds.
    pub fn time(&self, name: &str, min: u64) -> Result<u64> {
        let text = self.text(name);
        let wrong =
            || format!("{}={text:?} is not a duration of at least {min}ms, such as 5s or 10m", self.shown(name));
        parse_duration(&text).filter(|ms| *ms >= min).ok_or_else(wrong)
    }
}
