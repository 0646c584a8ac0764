//! Identifies what failed in a run, leaving out the details that differ from seed to seed. Equal failures have the same
//! cause, as far as a report can tell.
use std::fmt;

use serde::{Deserialize, Serialize};

/// The ways in which a run can be aborted. In a `Failure`, one of these takes the place of the checker's name, and
/// `cause` says what happened.
const ABORTS: [&str; 8] = ["panic", "check", "program", "hang", "memory", "exit", "incomplete", "contract"];
/// The value of `Failure::checker` for a run that is undecided. `cause` then says what was not checked or not tried.
pub const UNDECIDED: &str = "undecided";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Failure {
    /// The name of the checker that failed or, if the run was aborted, one of `ABORTS`.
    pub checker: String,
    /// A text that says what was expected, or how the run was aborted. Numbers, keys and values in it are replaced with
    /// `#`.
    pub cause: String,
}

/// A failure of a run, with the time at which it was seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failed {
    #[serde(flatten)]
    pub failure: Failure,
    /// The time at which the failure was seen, in simulated milliseconds. `None` if only the whole run shows the
    /// failure.
    pub at_ms: Option<u64>,
}

impl Failure {
    /// Creates a failure from `text`, which says what was expected, or how the run was aborted.
    pub fn new(checker: &str, text: &str) -> Failure {
        Failure { checker: checker.to_owned(), cause: without_details(text) }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.checker == UNDECIDED {
            return write!(f, "everything that was checked holds, but {}", self.cause);
        }
        let expected = if ABORTS.contains(&&*self.checker) { "" } else { "expected " };
        write!(f, "{}: {expected}{}", self.checker, self.cause)
    }
}

/// Returns the first clause of `text`, with `#` in place of words that contain a digit or a quotation mark.
fn without_details(text: &str) -> String {
    let clause = text.split([',', ';', '(', '\n']).next().unwrap_or_default();
    let mut words: Vec<_> = clause.split_whitespace().collect();
    for word in &mut words {
        if word.contains(|char: char| char.is_ascii_digit() || char == '"') {
            *word = "#";
        }
    }
    words.dedup_by(|word, before| (*word, *before) == ("#", "#"));
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_of_an_undecided_run_comes_first() {
        let failure = Failure::new(UNDECIDED, "no fault of kill took effect (3 planned)");
        assert_eq!(failure.to_string(), "everything that was checked holds, but no fault of kill took effect");
    }

    #[test]
    fn details_are_left_out() {
        #[track_caller]
        fn check(text: &str, expected: &str) {
            assert_eq!(without_details(text), expected);
        }
        check("its process to end, because it was removed at 1.685s", "its process to end");
        check("the same as on n1: term 2, request 0", "the same as on # term #");
        check("k1=\"a\" \"b c\" at revision 7", "# at revision #");
        check(
            "in n2: index out of bounds: the len is 1 but the index is 2 (src/a.rs:1)",
            "in # index out of bounds: the len is # but the index is #",
        );
        check("", "");
    }
}
