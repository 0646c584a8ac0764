//! Reads the assertions that a program makes with an SDK of Antithesis. The SDK writes a line of JSON for each
//! assertion when the program starts, and again when the assertion is first true and when it is first false.
use std::{borrow::Cow, collections::BTreeMap};

use detcd_history::{ProgramEvent, Text};
use detcd_oracle::checkers::Verdict;
use parking_lot::Mutex;
use regex_lite::{Captures, Regex};
use serde::Deserialize;
use serde_json::Value;

use crate::{calls::shorten, log::Log};

/// The most characters of an assertion's details that a report shows.
const DETAILS_CHARS_MAX: usize = 2_000;

pub struct Assertions {
    log: Log,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The number of times that the program has reached an assertion.
    hits: u64,
    /// Whether each assertion that some run must satisfy is satisfied.
    required: BTreeMap<Text, bool>,
}

/// A line of the SDK. Other lines, such as those about the SDK's version, have other fields.
#[derive(Deserialize)]
struct Line {
    antithesis_assert: Option<Assertion>,
}

#[derive(Deserialize)]
struct Assertion {
    message: Text,
    /// This is `always`, `sometimes` or `reachability`.
    assert_type: String,
    /// Whether the program has reached the assertion. Otherwise the line only declares it.
    hit: bool,
    must_hit: bool,
    #[serde(default)]
    condition: bool,
}

impl Assertions {
    pub fn new(log: Log) -> Assertions {
        Assertions { log, state: Mutex::default() }
    }

    pub fn read(&self, machine: &str, line: &str, is_finished: bool) {
        let line = &*strict_json(line);
        match serde_json::from_str(line) {
            Ok(Line { antithesis_assert: Some(assertion) }) => self.observe(machine, assertion, line),
            Err(error) if is_finished && !line.trim().is_empty() => self.log.give_up(format!(
                "{machine} writes {:?} to {}; expected a line of JSON from an SDK of Antithesis: {error}",
                &*shorten(line),
                detcd_guest::ASSERTIONS
            )),
            _ => {}
        }
    }

    fn observe(
        &self,
        machine: &str,
        Assertion { message, assert_type, hit, must_hit, condition }: Assertion,
        line: &str,
    ) {
        let is_violated = match assert_type.as_str() {
            "always" => hit && !condition,
            "reachability" => hit && !must_hit,
            _ => false,
        };
        if is_violated {
            let details = details(line).map_or(String::new(), |details| format!(" ({details})"));
            return self.log.fail(machine, format!("{machine} violates its assertion: {message}{details}"));
        }
        let mut state = self.state.lock();
        state.hits += u64::from(hit);
        let is_satisfied = hit && (condition || assert_type == "reachability");
        if must_hit && state.required.get(&message).is_none_or(|was_satisfied| is_satisfied && !was_satisfied) {
            state.required.insert(message.clone(), is_satisfied);
            self.log.record(machine, ProgramEvent::Asserted { assertion: message, is_satisfied });
        }
    }

    /// The report row, if a program has reached an assertion.
    pub fn verdict(&self) -> Option<(&'static str, Verdict)> {
        let checked = self.state.lock().hits;
        (checked > 0).then_some(("assertions", Verdict::Holds { checked, undecided: 0 }))
    }
}

/// Replaces what Python writes but JSON does not allow: `NaN`, `Infinity`, and halves of UTF-16's surrogate pairs.
fn strict_json(line: &str) -> Cow<'_, str> {
    if serde_json::from_str::<Value>(line).is_ok() {
        return line.into();
    }
    let regex = |text| Regex::new(text).expect("it is a valid expression");
    let surrogate = regex(r"\\u[dD][89a-fA-F][0-9a-fA-F]{2}");
    regex(r#""(?:[^"\\]|\\.)*"|NaN|-?Infinity"#).replace_all(line, |found: &Captures<'_>| match &found[0] {
        number if !number.starts_with('"') => format!("\"{number}\""),
        text if serde_json::from_str::<Value>(text).is_ok() => text.to_owned(),
        text => surrogate.replace_all(text, r"\ufffd").into_owned(),
    })
}

/// Returns the start of an assertion's details. They are read separately, because an assertion also counts if its
/// details cannot be read, for example because they are nested too deeply.
fn details(line: &str) -> Option<String> {
    let line = serde_json::from_str::<Value>(line).ok()?;
    let text = line.pointer("/antithesis_assert/details").filter(|details| !details.is_null())?.to_string();
    Some(match text.char_indices().nth(DETAILS_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    })
}
