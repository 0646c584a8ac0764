//! Reads etcd's configuration file: YAML or JSON, whose keys are the names of the flags in any letter case. etcd reads
//! it with `ConfigFromFile` in `server/embed/config.go`.
use std::{collections::BTreeMap, fs, rc::Rc};

use super::{
    Result,
    usage::Kind,
    values::{Setting, advice_for_unknown, canonical, find, is_switch},
    yaml::{self, Node},
};

/// One `(section name, flag prefix)` for each section of the file. For example, the key `cert-file` in
/// `peer-transport-security` sets the flag `--peer-cert-file`.
const SECTIONS: [(&str, &str); 7] = [
    ("client-transport-security", ""),
    ("peer-transport-security", "peer-"),
    ("socket-options", "socket-"),
    ("discovery-config", "discovery-"),
    ("discovery-client", "discovery-"),
    ("discovery-secure", "discovery-"),
    ("discovery-auth", "discovery-"),
];
/// One `(key, flag)` for each setting whose name in the file differs from its flag. The key includes its section's
/// prefix.
const RENAMED: [(&str, &str); 8] = [
    ("allowed-cn", "client-cert-allowed-cn"),
    ("allowed-hostname", "client-cert-allowed-hostname"),
    ("peer-allowed-cn", "peer-cert-allowed-cn"),
    ("peer-allowed-hostname", "peer-cert-allowed-hostname"),
    ("discovery-keep-alive-time", "discovery-keepalive-time"),
    ("discovery-keep-alive-timeout", "discovery-keepalive-timeout"),
    ("discovery-username", "discovery-user"),
    ("experimental-snapshot-catch-up-entries", "snapshot-catchup-entries"),
];
/// The settings that may be empty. For every other setting, an empty string means the default.
const MAY_BE_EMPTY: [&str; 2] = ["initial-cluster-token", "auth-token"];
/// The deepest nesting of sections. `discovery-config` has sections that have sections of their own.
const SECTION_DEPTH_MAX: usize = 3;

/// Reads the settings in the configuration file at `path`. `shown` is the flag or variable that gave the path, for
/// error messages.
pub fn read(path: &str, shown: &str, warnings: &mut Vec<String>) -> Result<Vec<Setting>> {
    let bytes = fs::read(path).map_err(|error| format!("{shown}: cannot read {path}: {error}"))?;
    let mut file = File { path, warnings, settings: Vec::new() };
    match yaml::parse(&bytes).map_err(|error| format!("{shown}: {path} is not valid YAML: {error}"))? {
        Node::Null => {}
        Node::Map(keys) => file.read_section(&keys, "", 0)?,
        _ => return Err(format!("{shown}: {path} is not valid YAML: expected lines such as `name: m1`")),
    }
    Ok(file.settings)
}

struct File<'a> {
    path: &'a str,
    warnings: &'a mut Vec<String>,
    settings: Vec<Setting>,
}

impl File<'_> {
    /// Reads the settings of one section and its subsections. `prefix` is prepended to each key to form a flag name. As
    /// in etcd, keys that differ only in letter case are read in byte order.
    fn read_section(&mut self, keys: &BTreeMap<Rc<str>, Node>, prefix: &str, depth: usize) -> Result<()> {
        for (key, value) in keys.iter().filter(|(_, value)| **value != Node::Null) {
            let name = format!("{prefix}{}", key.to_lowercase());
            let shown = format!("{}: {key}", self.path);
            match (SECTIONS.iter().find(|(section, _)| *section == name), value) {
                (Some((_, prefix)), Node::Map(keys)) if depth < SECTION_DEPTH_MAX => {
                    self.read_section(keys, prefix, depth + 1)?
                }
                (Some(_), _) => return Err(format!("{shown} must have keys of its own, in the lines below it")),
                (None, _) => {
                    let renamed = RENAMED.iter().find(|(old, _)| *old == name).map(|(_, flag)| (*flag).to_owned());
                    self.read_setting(renamed.unwrap_or(name), value, shown)?;
                }
            }
        }
        Ok(())
    }

    /// Reads one setting. As in etcd, an unknown name is not an error.
    fn read_setting(&mut self, name: String, value: &Node, shown: String) -> Result<()> {
        let Some(is_switch) = is_switch(canonical(&name)) else {
            self.warnings
                .push(format!("{shown} is ignored, because no flag has this name; {}", advice_for_unknown(&name)));
            return Ok(());
        };
        let kind = find(canonical(&name)).map(|flag| flag.kind);
        let text = match (value, value.switch().filter(|_| is_switch), value.integer()) {
            (_, Some(switch), _) => Some(switch.to_string()),
            (.., Some(number)) if kind == Some(Kind::Number) => Some(number.to_string()),
            // In etcd's configuration file, a duration given as a plain number is in nanoseconds.
            (.., Some(nanos)) if kind == Some(Kind::Duration) => Some(format!("{nanos}ns")),
            (Node::List(items), ..) => {
                items.iter().map(Node::text).collect::<Option<Vec<_>>>().map(|all| all.join(","))
            }
            _ => value.text().map(str::to_owned),
        };
        let value = text.ok_or_else(|| format!("{shown} must have a text, a number or a list of texts"))?;
        if !value.is_empty() || MAY_BE_EMPTY.contains(&name.as_str()) {
            self.settings.push(Setting { name, value, shown });
        }
        Ok(())
    }
}
