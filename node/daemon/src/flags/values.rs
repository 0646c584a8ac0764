//! The values of all flags, and their conversion to numbers, durations and URLs.
use std::collections::{BTreeMap, BTreeSet};

use detcd_node::config::{normal_url, parse_duration, parse_integer, parse_switch, parse_url};

use super::{
    Result, unsupported,
    usage::{FLAGS, Flag, Kind},
};

/// One flag and its value, taken from the command line, the environment or the configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The flag's name, without dashes.
    pub name: String,
    pub value: String,
    /// The name as the operator wrote it: the flag, the variable, or the key in the configuration file.
    pub shown: String,
}

#[derive(Default)]
pub struct Values {
    /// The settings that were given, keyed by flag name. An old flag name is replaced by the current name.
    given: BTreeMap<&'static str, Setting>,
    /// Whether the settings come from a configuration file.
    pub is_file: bool,
    /// Warnings to log once logging is set up.
    pub warnings: Vec<String>,
}

pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Returns the advice for an unknown flag: a flag with a similar name, or else a pointer to `--help`.
pub fn advice_for_unknown(name: &str) -> String {
    const MISTAKES_MAX: usize = 2;
    let near = FLAGS.iter().map(|flag| (strsim::osa_distance(&name.replace('_', "-"), flag.name), flag.name)).min();
    match near.filter(|(mistakes, _)| *mistakes <= MISTAKES_MAX) {
        Some((_, name)) => format!("did you mean {name}?"),
        None => "see --help for the list of flags".into(),
    }
}

/// Returns whether this is a boolean flag, which means true without a value. Returns `None` if etcd has no such flag.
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

/// Returns the current name of a flag.
pub fn canonical(name: &str) -> &str {
    name.strip_prefix("experimental-").filter(|name| ONCE_EXPERIMENTAL.contains(name)).unwrap_or(name)
}

/// Describes what is wrong with a URL.
fn url_error(url: &str) -> String {
    let example = "a URL such as http://127.0.0.1:2379";
    let Some((scheme, rest)) = url.split_once("://") else { return format!("is not {example}") };
    if ["unix", "unixs"].contains(&scheme) {
        return "has no path; expected a URL such as unix:///run/etcd.sock".into();
    }
    if !["http", "https"].contains(&scheme) {
        return format!("has the scheme {scheme}; expected http, https, unix or unixs");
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
    /// Sets a flag. As in etcd, the last value wins if a flag is repeated, except that the values of `--feature-gates`
    /// are combined.
    pub fn set(&mut self, setting: Setting) {
        let Some(flag) = find(canonical(&setting.name)) else {
            let flag = unsupported::find(canonical(&setting.name)).expect("callers know that etcd has this flag");
            self.warnings.extend(flag.warning(&setting.shown, &setting.value));
            return;
        };
        match self.given.get_mut(flag.name) {
            Some(features) if flag.name == "feature-gates" => features.value += &format!(",{}", setting.value),
            // As in etcd, an empty list of URLs changes nothing.
            Some(_) if flag.name.ends_with("-urls") && setting.value.is_empty() => {}
            _ => drop(self.given.insert(flag.name, setting)),
        }
    }

    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    pub fn text(&self, name: &str) -> String {
        let flag = find(name).expect("the flag is in the table");
        self.given.get(name).map_or(flag.default, |given| &given.value).to_owned()
    }

    /// Returns the flag's name as the operator wrote it.
    pub fn shown(&self, name: &str) -> String {
        self.given.get(name).map_or_else(|| format!("--{name}"), |given| given.shown.clone())
    }

    /// Returns a flag's value as an integer. Go rejects `08` as an invalid octal number, but it can only mean 8, so it
    /// is accepted.
    pub fn integer(&self, name: &str) -> Option<i128> {
        let text = self.text(name);
        parse_integer(&text).or_else(|| text.parse().ok())
    }

    pub fn number(&self, name: &str, min: u64, max: u64) -> Result<u64> {
        let text = self.text(name);
        let number =
            self.integer(name).and_then(|number| number.try_into().ok()).filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| format!("{}={text:?} is not a number from {min} to {max}", self.shown(name)))
    }

    pub fn switch(&self, name: &str) -> Result<bool> {
        let text = self.text(name);
        parse_switch(&text).ok_or_else(|| format!("{}={text:?} is neither true nor false", self.shown(name)))
    }

    /// Returns a flag's URLs. As in etcd, they are sorted and without duplicates, and an empty value means the default.
    pub fn urls(&self, name: &str) -> Result<Vec<String>> {
        let text = self.text(name);
        let text = if text.is_empty() { find(name).expect("the flag is in the table").default } else { &text };
        let urls = BTreeSet::from_iter(text.split(',').filter(|_| !text.is_empty()).map(normal_url));
        match urls.iter().find(|url| parse_url(url).is_none()) {
            Some(url) => Err(format!("{}: {url:?} {}", self.shown(name), url_error(url))),
            None => Ok(urls.into_iter().collect()),
        }
    }

    /// Returns a flag's value as a comma-separated list.
    pub fn list(&self, name: &str) -> Vec<String> {
        let text = self.text(name);
        text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }

    /// Returns a flag's duration in milliseconds. For every flag of etcd, a negative duration means the same as 0.
    pub fn time(&self, name: &str) -> Result<u64> {
        let text = self.text(name);
        let ms = text.strip_prefix('-').map_or_else(|| parse_duration(&text), |rest| parse_duration(rest).map(|_| 0));
        ms.ok_or_else(|| format!("{}={text:?} is not a duration such as 5s or 10m", self.shown(name)))
    }
}
