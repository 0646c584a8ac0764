//! Reads etcd's configuration file: YAML or JSON, whose keys are the names of the flags.
use std::{collections::BTreeMap, fs};

use serde_json::Value;

use super::{
    Result,
    usage::Kind,
    values::{Setting, canonical, find, is_switch},
};

/// The sections with the flags of one kind of listener, and what their names begin with.
const SECTIONS: [(&str, &str); 2] = [("client-transport-security", ""), ("peer-transport-security", "peer-")];
/// The keys of sections that differ from the flags.
const RENAMED: [(&str, &str); 4] = [
    ("allowed-cn", "client-cert-allowed-cn"),
    ("allowed-hostname", "client-cert-allowed-hostname"),
    ("peer-allowed-cn", "peer-cert-allowed-cn"),
    ("peer-allowed-hostname", "peer-cert-allowed-hostname"),
];

/// `shown`: the flag or variable that names the file.
pub fn read(path: &str, shown: &str, warnings: &mut Vec<String>) -> Result<Vec<Setting>> {
    let text = fs::read_to_string(path).map_err(|error| format!("{shown}: cannot read {path}: {error}"))?;
    let keys = parse(&text).map_err(|error| format!("{shown}: {path} is not valid YAML: {error}"))?;
    let mut settings = Vec::new();
    for (key, value) in keys {
        match (SECTIONS.iter().find(|(section, _)| *section == key), value) {
            (Some((_, prefix)), Value::Object(section)) => {
                for (key, value) in section {
                    let flag = format!("{prefix}{key}");
                    let renamed = RENAMED.iter().find(|(name, _)| *name == flag).map(|(_, flag)| (*flag).to_owned());
                    settings.extend(setting(&key, renamed.unwrap_or(flag), value, path, warnings)?);
                }
            }
            (_, value) => settings.extend(setting(&key, key.clone(), value, path, warnings)?),
        }
    }
    Ok(settings)
}

fn parse(text: &str) -> std::result::Result<BTreeMap<String, Value>, String> {
    // An empty file sets nothing.
    let keys: std::result::Result<Option<_>, _> = serde_saphyr::from_str(text);
    // The rest of the error is an excerpt of the file.
    keys.map(Option::unwrap_or_default).map_err(|error| {
        let text = error.to_string();
        text.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned()
    })
}

/// `None` if the key has no value, or if no flag has its name. As in etcd, such keys are no error.
fn setting(key: &str, flag: String, value: Value, path: &str, warnings: &mut Vec<String>) -> Result<Option<Setting>> {
    let shown = format!("{path}: {key}");
    if is_switch(canonical(&flag)).is_none() {
        if !value.is_null() {
            warnings.push(format!("{shown} is ignored, because no flag has this name"));
        }
        return Ok(None);
    }
    let is_duration = find(canonical(&flag)).is_some_and(|flag| flag.kind == Kind::Duration);
    let text = match value {
        Value::Null => return Ok(None),
        Value::Array(values) => values.into_iter().map(scalar).collect::<Option<Vec<_>>>().map(|all| all.join(",")),
        // etcd's file has durations in nanoseconds.
        Value::Number(nanos) if is_duration => Some(format!("{nanos}ns")),
        value => scalar(value),
    };
    let value = text.ok_or_else(|| format!("{shown} must have a text, a number or a list of texts"))?;
    Ok((!value.is_empty()).then_some(Setting { name: flag, value, shown }))
}

fn scalar(value: Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}
