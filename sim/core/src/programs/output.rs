//! Feeds the lines that guests print to the checks.
//!
//! A line means something if it has a *mark*, `@detcd VERB ...`, or if it matches a pattern of the scenario.
use std::time::Duration;

use detcd_oracle::checkers::Verdict;
use detcd_world::executor::SimTime;
use parking_lot::Mutex;

use super::{
    checks::{Checks, Kind},
    log::Log,
    patterns::{Meaning, Pattern},
};

/// The text with which a mark begins. It may follow the prefix that a logger puts before each line.
pub const MARK: &str = "@detcd ";
const MARKS: &str = "enter NAME, leave NAME, write NAME TOKEN [WRITER], apply NAME WHAT, fail WHY, note TEXT. Each \
    placeholder is one word, except WHY and TEXT";

pub struct Reader {
    /// The scenario's patterns. The flag is set once a line has matched the pattern.
    patterns: Mutex<Vec<(Pattern, bool)>>,
    /// The number of lines that were compared with a pattern of the checks `never` or `printed`.
    compared: Mutex<u64>,
    /// The last printed line whose timing matters to a check: `(instance that printed it, meaning, time)`.
    last: Mutex<Option<(String, Meaning, Duration)>>,
    checks: Checks,
    log: Log,
}

impl Reader {
    pub fn new(patterns: Vec<Pattern>, checks: Checks, log: Log) -> Reader {
        for (kind, name) in patterns.iter().filter_map(|pattern| check_of(&pattern.meaning)) {
            checks.find(kind, name);
        }
        let patterns = Mutex::new(patterns.into_iter().map(|pattern| (pattern, false)).collect());
        Reader { patterns, compared: Mutex::new(0), last: Mutex::default(), checks, log }
    }

    /// Handles a line that was printed by `instance`, one of the instances of `program`.
    pub fn read(&self, program: &str, instance: &str, line: &str) {
        if let Some(mark) = find_mark(line) {
            match parse_mark(mark) {
                Some((meaning, value)) => self.feed(instance, &meaning, value, line),
                None => self
                    .log
                    .give_up(format!("{instance} prints {line:?}; expected one of these after {MARK:?}: {MARKS}")),
            }
        }
        for (pattern, has_matched) in &mut *self.patterns.lock() {
            if pattern.program.as_ref().is_some_and(|only| only != program && only != instance) {
                continue;
            }
            *self.compared.lock() += u64::from(matches!(pattern.meaning, Meaning::Fail | Meaning::Expected));
            if let Some(groups) = pattern.regex.captures(line) {
                *has_matched = true;
                let group = groups.get(1).filter(|_| check_of(&pattern.meaning).is_some());
                self.feed(instance, &pattern.meaning, group.map_or(line, |group| group.as_str()), line);
            }
        }
    }

    /// Whether the program seems to buffer its output. The sign of that is two consecutive lines for the same check at
    /// the same simulated instant: an enter and a leave, or two writes. The order of buffered lines relative to other
    /// programs' lines means nothing.
    fn is_buffered(&self, program: &str, meaning: &Meaning) -> bool {
        if !matches!(meaning, Meaning::Enter(_) | Meaning::Leave(_) | Meaning::Write(_)) {
            return false;
        }
        let now = SimTime::current().now();
        let Some((other, before, at)) = self.last.lock().replace((program.to_owned(), meaning.clone(), now)) else {
            return false;
        };
        let is_same_check = match (&before, meaning) {
            (Meaning::Enter(one), Meaning::Leave(two)) | (Meaning::Write(one), Meaning::Write(two)) => one == two,
            _ => false,
        };
        is_same_check && other == program && at == now
    }

    fn feed(&self, program: &str, meaning: &Meaning, value: &str, line: &str) {
        if self.is_buffered(program, meaning) {
            let why = format!(
                "{program} prints {line:?} together with the line before it, so a check cannot tell when each was true"
            );
            return self.log.give_up(why + "; let it flush each line");
        }
        match meaning {
            Meaning::Enter(name) => self.checks.find(Kind::Exclusive, name).enter_once(program),
            Meaning::Leave(name) => self.checks.find(Kind::Exclusive, name).leave_as(program),
            Meaning::Write(name) => {
                // A writer's name may follow the token, as when a storage service logs a client's write.
                let (token, writer) = first_word(value);
                let Ok(token) = token.parse() else {
                    return self.log.give_up(format!(
                        "{program} prints {line:?}; expected a whole number as the token, not {token:?}"
                    ));
                };
                self.checks.find(Kind::Fenced, name).write(if writer.is_empty() { program } else { writer }, token);
            }
            Meaning::Apply(name) => self.checks.find(Kind::Applied, name).apply(program, value),
            Meaning::Fail => self.log.blame("check", program, format!("{program} says: {value}")),
            Meaning::Note => self.log.note(program, value),
            Meaning::Expected => {}
        }
    }

    /// Records that the process of this instance has ended.
    pub fn ended(&self, instance: &str) {
        self.checks.leave_all(instance);
    }

    /// Fails the run if a required line has not been printed.
    pub fn expect_printed(&self) {
        for (pattern, has_matched) in &*self.patterns.lock() {
            if pattern.meaning == Meaning::Expected && !has_matched {
                let who = pattern.program.as_deref();
                let why = match who {
                    Some(program) => format!("{program} has printed no line that matches '{}'", pattern.regex),
                    None => format!("no program has printed a line that matches '{}'", pattern.regex),
                };
                self.log.blame("check", who.unwrap_or("check"), why);
            }
        }
    }

    /// Explains why a check was never evaluated, for example because no line matched its pattern.
    pub fn why_idle(&self, kind: Kind, name: &str) -> String {
        let patterns = self.patterns.lock();
        match patterns.iter().find(|(pattern, _)| check_of(&pattern.meaning) == Some((kind, name))) {
            Some((pattern, _)) => format!("no line matched '{}'", pattern.regex),
            None => "no program entered it".into(),
        }
    }

    /// The report row for the checks `never` and `printed`, if there are any.
    pub fn verdict(&self) -> Option<(&'static str, Verdict)> {
        let has_any =
            self.patterns.lock().iter().any(|(it, _)| matches!(it.meaning, Meaning::Fail | Meaning::Expected));
        let verdict = match *self.compared.lock() {
            0 => Verdict::Undecided { why: "the check `never` has seen no line, because none was printed".into() },
            checked => Verdict::Holds { checked, undecided: 0 },
        };
        has_any.then_some(("lines", verdict))
    }
}

/// The check that a line with this meaning feeds.
fn check_of(meaning: &Meaning) -> Option<(Kind, &str)> {
    match meaning {
        Meaning::Enter(name) => Some((Kind::Exclusive, name)),
        Meaning::Write(name) => Some((Kind::Fenced, name)),
        Meaning::Apply(name) => Some((Kind::Applied, name)),
        Meaning::Leave(_) | Meaning::Fail | Meaning::Note | Meaning::Expected => None,
    }
}

/// Returns the text after [`MARK`]. If a logger has put the mark in quotes, as in JSON, the text ends at the closing
/// quote.
fn find_mark(line: &str) -> Option<&str> {
    let (before, mark) = line.split_once(MARK)?;
    let is_quoted = (before.matches('"').count() - before.matches("\\\"").count()) % 2 == 1;
    Some(if is_quoted { mark.split('"').next()?.trim_end_matches("\\n") } else { mark })
}

/// Parses the text of a mark, such as `apply CHECK WHAT`. Extra words make it invalid: if text that a logger appends
/// became part of the mark, no two lines would refer to the same thing.
fn parse_mark(mark: &str) -> Option<(Meaning, &str)> {
    let (verb, rest) = first_word(mark);
    let (name, value) = first_word(rest);
    Some(match (verb, rest.split_whitespace().count()) {
        ("enter", 1) => (Meaning::Enter(name.into()), value),
        ("leave", 1) => (Meaning::Leave(name.into()), value),
        ("write", 2 | 3) => (Meaning::Write(name.into()), value),
        ("apply", 2) => (Meaning::Apply(name.into()), value),
        ("fail", _) => (Meaning::Fail, rest),
        ("note", _) => (Meaning::Note, rest),
        _ => return None,
    })
}

/// Splits a text into its first word and the rest.
fn first_word(text: &str) -> (&str, &str) {
    let (word, rest) = text.trim().split_once(char::is_whitespace).unwrap_or((text.trim(), ""));
    (word, rest.trim_start())
}

/// Whether this line on standard error begins the report of a panic: in Rust, Go, or a thread of Python or Java. Some
/// of these leave the process running.
pub fn is_panic(line: &str) -> bool {
    let is_of_rust = line.starts_with("thread '") && line.contains(" panicked at ");
    is_of_rust || ["panic: ", "fatal error: ", "Exception in thread "].iter().any(|start| line.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_has_exactly_the_words_of_its_verb() {
        assert_eq!(parse_mark("enter job"), Some((Meaning::Enter("job".into()), "")));
        assert_eq!(parse_mark(" write  report\t7 "), Some((Meaning::Write("report".into()), "7")));
        assert_eq!(parse_mark("apply orders no.1"), Some((Meaning::Apply("orders".into()), "no.1")));
        assert_eq!(parse_mark("fail the sum is 3"), Some((Meaning::Fail, "the sum is 3")));
        for wrong in
            ["", "enter", "enter a b", "write report", "apply orders", "apply orders 1 time=12:00", "entered job"]
        {
            assert_eq!(parse_mark(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_mark_ends_with_the_quotes_that_it_stands_in() {
        assert_eq!(find_mark(r#"{"msg":"@detcd enter job","worker":"a"}"#), Some("enter job"));
        assert_eq!(find_mark(r#"who="a \"b" msg="so: @detcd enter job\n" at=1"#), Some("enter job"));
        assert_eq!(find_mark(r#"who="a" @detcd fail got "b""#), Some(r#"fail got "b""#));
    }
}
