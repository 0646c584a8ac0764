//! Holds the faults that a search has chosen for one run, and writes them as a scenario's entries or as a line of text.
use std::fmt;

use toml::{Table, Value};

use crate::programs::Role;

/// The faults of one run.
#[derive(Debug, Clone, Default)]
pub struct Attack(pub(super) Vec<Entry>);

/// An entry of a scenario's `faults`.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub kind: &'static str,
    pub on: String,
    pub start: Start,
    pub duration_ms: u64,
    pub fields: Vec<(&'static str, Value)>,
}

#[derive(Debug, Clone)]
pub(super) enum Start {
    At(u64),
    When { cue: String, from_ms: u64 },
}

impl Entry {
    pub(super) fn new(kind: &'static str, on: &str, start: Start, duration_ms: u64) -> Entry {
        const HOUR_MS: u64 = 3_600_000;
        Entry { kind, on: on.to_owned(), start, duration_ms: duration_ms.min(HOUR_MS), fields: Vec::new() }
    }

    pub(super) fn with(mut self, field: &'static str, value: impl Into<Value>) -> Entry {
        self.fields.push((field, value.into()));
        self
    }
}

impl Attack {
    /// Returns the value of a scenario's field `faults`.
    pub fn into_entries(self) -> Value {
        let number = |number: u64| Value::Integer(number as i64);
        let entries = self.0.iter().enumerate().map(|(index, Entry { kind, on, start, duration_ms, fields })| {
            let name = match self.0[..index].iter().filter(|earlier| earlier.kind == *kind).count() {
                0 => kind.to_string(),
                earlier => format!("{kind}-{}", earlier + 1),
            };
            let mut all = vec![("name", name.into()), ("kind", Value::from(*kind)), ("on", on.as_str().into())];
            match start {
                Start::At(at_ms) => all.push(("at_ms", Value::Array(vec![number(*at_ms)]))),
                Start::When { cue, from_ms } => {
                    all.extend([("when", cue.as_str().into()), ("from_ms", number(*from_ms))])
                }
            }
            all.push(("duration_ms", number(*duration_ms)));
            Value::Table(Table::from_iter(
                all.into_iter().chain(fields.clone()).map(|(name, value)| (name.into(), value)),
            ))
        });
        Value::Array(entries.collect())
    }
}

/// Formats the faults on one line, such as `kill on operator after write to secrets/default/db, for 1 s`.
impl fmt::Display for Attack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |Entry { kind, on, start, duration_ms, fields }: &Entry| {
            let start = match start {
                Start::At(at_ms) => format!("at {:.1} s", *at_ms as f64 / 1e3),
                Start::When { cue, from_ms: 0 } => cue.clone(),
                Start::When { cue, from_ms } => format!("{cue}, from {:.1} s on", *from_ms as f64 / 1e3),
            };
            // `by` is left out if it only repeats the target.
            let fields =
                fields.iter().filter(|(name, value)| *name != "by" || value.as_str() != Some(Role::split(on).0));
            let fields: String = fields.map(|(name, value)| format!(", {name} = {value}")).collect();
            format!("{kind} on {on} {start}, for {:.1} s{fields}", *duration_ms as f64 / 1e3)
        };
        f.write_str(&self.0.iter().map(describe).collect::<Vec<_>>().join("; and "))
    }
}
