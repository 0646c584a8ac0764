//! Reads the assertions that a program makes with an SDK of Antithesis. The SDK writes a line of JSON for each
//! assertion when the program starts, and again when the assertion is first true and when it is first false.
use std::collections::BTreeMap;

use detcd_history::{ProgramEvent, Text};
use detcd_oracle::checkers::Verdict;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use crate::log::Log;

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
    #[serde(default)]
    details: Value,
}

impl Assertions {
    pub fn new(log: Log) -> Assertions {
        Assertions { log, state: Mutex::default() }
    }

    pub fn read(&self, machine: &str, line: &str, is_finished: bool) {
        match serde_json::from_str(line) {
            Ok(Line { antithesis_assert: Some(assertion) }) => self.observe(machine, assertion),
            Err(error) if is_finished && !line.trim().is_empty() => self.log.give_up(format!(
                "{machine} writes {line:?} to {}; expected a line of JSON from an SDK of Antithesis: {error}",
                detcd_guest::ASSERTIONS
            )),
            _ => {}
        }
    }

    fn observe(&self, machine: &str, Assertion { message, assert_type, hit, must_hit, condition, details }: Assertion) {
        let is_violated = match assert_type.as_str() {
            "always" => hit && !condition,
            "reachability" => hit && !must_hit,
            _ => false,
        };
        if is_violated {
            let details = if details.is_null() { String::new() } else { format!(" ({details})") };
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
