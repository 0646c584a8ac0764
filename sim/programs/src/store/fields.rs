//! Splits the value of a key into fields, and describes how two values differ.
use std::collections::BTreeSet;

use detcd_history::Fields;
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

/// The most fields that a description names.
const FIELDS_SHOWN: usize = 5;
const VALUE_BYTES_MAX: usize = 16 << 10;
const VALUE_CHARS_MAX: usize = 40;

/// Splits a value. A deleted key has no value, and no fields. A large value is replaced by its hash unless it
/// `is_read_whole`, because the history keeps every version.
pub fn of(value: Option<&[u8]>, is_read_whole: bool) -> Fields {
    let Some(value) = value else { return Fields::new() };
    if value.len() > VALUE_BYTES_MAX && !is_read_whole {
        return [(String::new(), format!("{} bytes with hash {:016x}", value.len(), xxh3_64(value)))].into();
    }
    match serde_json::from_slice(value) {
        Ok(object @ Value::Object(_)) => of_json(&object),
        _ => [(String::new(), str::from_utf8(value).map_or_else(|_| value.escape_ascii().to_string(), str::to_owned))]
            .into(),
    }
}

pub fn of_json(value: &Value) -> Fields {
    let mut fields = Fields::new();
    add(&mut fields, "", value);
    fields
}

fn add(fields: &mut Fields, path: &str, value: &Value) {
    match value {
        Value::Null => {}
        Value::Object(object) => {
            let dot = if path.is_empty() { "" } else { "." };
            object.iter().for_each(|(name, value)| add(fields, &format!("{path}{dot}{name}"), value));
        }
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(index, item)| add(fields, &format!("{path}[{index}]"), item));
        }
        Value::String(text) => drop(fields.insert(path.to_owned(), text.clone())),
        _ => drop(fields.insert(path.to_owned(), value.to_string())),
    }
}

/// Shows a value that is short enough to be shown whole.
pub fn summary(fields: &Fields) -> String {
    if fields.len() > FIELDS_SHOWN { String::new() } else { difference(&Fields::new(), fields) }
}

/// Lists the fields that differ, such as `spec.replicas 1 -> 2, status.phase = Running`.
pub fn difference(before: &Fields, after: &Fields) -> String {
    let names: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let changes = names.into_iter().filter_map(|name| {
        let field = if name.is_empty() { "value" } else { name };
        Some(match (before.get(name), after.get(name)) {
            (Some(old), Some(new)) if old != new => format!("{field} {} -> {}", shown(old), shown(new)),
            (None, Some(new)) => format!("{field} = {}", shown(new)),
            (Some(_), None) => format!("{field} is removed"),
            _ => return None,
        })
    });
    let mut changes: Vec<_> = changes.collect();
    if let more @ 1.. = changes.len().saturating_sub(FIELDS_SHOWN) {
        changes.splice(FIELDS_SHOWN.., [format!("{more} more")]);
    }
    changes.join(", ")
}

fn shown(value: &str) -> String {
    match value.char_indices().nth(VALUE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &value[..end]),
        None if value.is_empty() => "\"\"".into(),
        None => value.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(value: Option<&[u8]>) -> Fields {
        super::of(value, false)
    }

    #[test]
    fn a_change_names_the_fields_that_differ() {
        let before = of(Some(br#"{"spec": {"size": 1, "hosts": ["a", "b"]}, "paused": true}"#));
        let after = of(Some(br#"{"spec": {"size": 2, "hosts": ["a", "b", "c"]}}"#));
        assert_eq!(difference(&before, &after), "paused is removed, spec.hosts[2] = c, spec.size 1 -> 2");
        assert_eq!(difference(&of(Some(b"7")), &of(Some(b"\xff"))), "value 7 -> \\xff");
    }
}
