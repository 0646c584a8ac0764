//! Feeds the lines that guests print to the checks.
//!
//! A line means something if it has a *mark*, `@detcd VERB ...`, or if it matches a pattern of the scenario.
use std::{borrow::Cow, time::Duration};

use detcd_guest::Output;
use detcd_oracle::checkers::Verdict;
use detcd_sim_core::{
    monitor::watchdog::AbortKind,
    scenario::programs::{Meaning, Pattern},
};
use detcd_world::executor::SimTime;
use parking_lot::Mutex;

use super::{Checks, Kind, assertions::Assertions, operations::Operations};
use crate::{calls::shorten, leaders::Leaders, log::Log, oracle::MARK};

const MARKS: &str = "enter NAME [HOLDER], leave NAME [HOLDER], write NAME TOKEN [WRITER], apply NAME WHAT, fail WHY, \
    note TEXT, or a JSON object of a history. Each placeholder is one word, except WHY and TEXT";

pub struct Reader {
    /// The scenario's patterns. The flag is set once a line has matched the pattern.
    patterns: Mutex<Vec<(Pattern, bool)>>,
    /// The number of lines that were compared with a pattern of the checks `never` or `printed`.
    compared: Mutex<u64>,
    /// The last printed line whose timing matters to a check: `(instance that printed it, meaning, time)`.
    last: Mutex<Option<(String, Meaning, Duration)>>,
    assertions: Assertions,
    operations: Mutex<Operations>,
    leaders: Leaders,
    checks: Checks,
    log: Log,
}

/// A line that a guest has printed.
#[derive(Clone, Copy)]
pub struct Line<'a> {
    pub program: &'a str,
    pub machine: &'a str,
    /// Whether the program is a part of the control plane. Its lines count only for checks that name it.
    pub is_infrastructure: bool,
    pub output: Output,
    /// The thread that has printed the line. `None` if the guest has ended before it has finished the line.
    pub thread: Option<u64>,
    pub text: &'a str,
}

impl Reader {
    pub fn new(patterns: Vec<Pattern>, checks: Checks, leaders: Leaders, log: Log) -> Reader {
        for (kind, name) in patterns.iter().filter_map(|pattern| check_of(&pattern.meaning)) {
            checks.find(kind, name);
        }
        let patterns = Mutex::new(patterns.into_iter().map(|pattern| (pattern, false)).collect());
        Reader {
            patterns,
            compared: Mutex::new(0),
            last: Mutex::default(),
            assertions: Assertions::new(log.clone()),
            operations: Mutex::default(),
            leaders,
            checks,
            log,
        }
    }

    pub fn read(&self, Line { program, machine: instance, is_infrastructure, output, thread, text }: Line) {
        if output == Output::Assertions {
            return self.assertions.read(instance, text, thread.is_some());
        }
        let line = &*without_colours(text);
        // An unfinished line may be cut off in a name or a token, and nothing tells when it was true.
        let counts = |meaning: &Meaning| thread.is_some() || matches!(meaning, Meaning::Fail | Meaning::Note);
        if let Some(mark) = find_mark(line) {
            match parse_mark(mark) {
                None if thread.is_some() && is_operation(line) => self.read_operation(instance, mark),
                Some((Meaning::Enter(name), "")) if let Some(thread) = thread => {
                    self.feed(instance, &Meaning::EnterAs(name), &thread.to_string(), line)
                }
                Some((Meaning::Enter(name), holder)) if thread.is_some() => {
                    self.feed(instance, &Meaning::EnterAs(name), holder, line)
                }
                Some((meaning, value)) if counts(&meaning) => self.feed(instance, &meaning, value, line),
                _ if thread.is_none() => {}
                _ => self
                    .log
                    .give_up(format!("{instance} prints {line:?}; expected one of these after {MARK:?}: {MARKS}")),
            }
        }
        self.leaders.read(instance, line);
        for (pattern, has_matched) in &mut *self.patterns.lock() {
            if pattern.program.as_ref().map_or(is_infrastructure, |only| only != program && only != instance) {
                continue;
            }
            *self.compared.lock() += u64::from(matches!(pattern.meaning, Meaning::Fail | Meaning::Expected));
            if let Some(groups) = pattern.regex.captures(line) {
                *has_matched = true;
                let group = groups.get(1).filter(|_| check_of(&pattern.meaning).is_some());
                if counts(&pattern.meaning) {
                    self.feed(instance, &pattern.meaning, group.map_or(line, |group| group.as_str()), line);
                }
            }
        }
    }

    fn read_operation(&self, machine: &str, mark: &str) {
        match self.operations.lock().read(machine, mark) {
            Ok(event) => self.log.record(machine, event),
            Err(expected) => self.log.give_up(format!("{machine} prints {MARK}{}; expected {expected}", shorten(mark))),
        }
    }

    /// Whether the program seems to buffer its output. The sign of that is two consecutive lines for the same check at
    /// the same simulated instant: an enter and a leave, or two writes. The order of buffered lines relative to other
    /// programs' lines means nothing.
    fn is_buffered(&self, program: &str, meaning: &Meaning) -> bool {
        if !matches!(meaning, Meaning::Enter(_) | Meaning::EnterAs(_) | Meaning::Leave(_) | Meaning::Write(_)) {
            return false;
        }
        let now = SimTime::current().now();
        let Some((other, before, at)) = self.last.lock().replace((program.to_owned(), meaning.clone(), now)) else {
            return false;
        };
        let is_same_check = match (&before, meaning) {
            (Meaning::Enter(one) | Meaning::EnterAs(one), Meaning::Leave(two))
            | (Meaning::Write(one), Meaning::Write(two)) => one == two,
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
            Meaning::EnterAs(name) => self.checks.find(Kind::Exclusive, name).enter_as(program, value),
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
            Meaning::Fail => self.log.blame(AbortKind::Check, program, format!("{program} says: {value}")),
            Meaning::Note => self.log.note(program, value),
            Meaning::Expected => {}
        }
    }

    /// Records that the process of this instance has ended.
    pub fn ended(&self, instance: &str) {
        self.checks.leave_all(instance);
        self.operations.lock().ended(instance);
        self.leaders.ended(instance);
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
                self.log.blame(AbortKind::Check, who.unwrap_or("check"), why);
            }
        }
    }

    /// Whether each line that must be printed was printed.
    pub fn has_all_lines(&self) -> bool {
        self.patterns.lock().iter().all(|(pattern, has_matched)| *has_matched || pattern.meaning != Meaning::Expected)
    }

    /// Explains why a check was never evaluated, for example because no line matched its pattern.
    pub fn why_idle(&self, kind: Kind, name: &str) -> String {
        let patterns = self.patterns.lock();
        match patterns.iter().find(|(pattern, _)| check_of(&pattern.meaning) == Some((kind, name))) {
            Some((pattern, _)) => format!("no line matched '{}'", pattern.regex),
            None => "no program entered it".into(),
        }
    }

    /// The report rows for the checks `never` and `printed`, and for assertions, if there are any.
    pub fn verdicts(&self) -> impl Iterator<Item = (&'static str, Verdict)> {
        let has_any =
            self.patterns.lock().iter().any(|(it, _)| matches!(it.meaning, Meaning::Fail | Meaning::Expected));
        let verdict = match *self.compared.lock() {
            0 => Verdict::Undecided { why: "the check `never` has seen no line, because none was printed".into() },
            checked => Verdict::Holds { checked, undecided: 0 },
        };
        has_any.then_some(("lines", verdict)).into_iter().chain(self.assertions.verdict())
    }
}

/// The check that a line with this meaning feeds.
fn check_of(meaning: &Meaning) -> Option<(Kind, &str)> {
    match meaning {
        Meaning::Enter(name) | Meaning::EnterAs(name) => Some((Kind::Exclusive, name)),
        Meaning::Write(name) => Some((Kind::Fenced, name)),
        Meaning::Apply(name) => Some((Kind::Applied, name)),
        Meaning::Leave(_) | Meaning::Fail | Meaning::Note | Meaning::Expected => None,
    }
}

/// Removes the escape codes with which a logger colours its lines (the control sequences of ECMA-48).
fn without_colours(line: &str) -> Cow<'_, str> {
    let Some((before, rest)) = line.split_once("\x1b[") else { return line.into() };
    let after_codes =
        rest.split("\x1b[").map(|it| it.split_once(|char| ('@'..='~').contains(&char)).unwrap_or_default().1);
    [before].into_iter().chain(after_codes).collect::<String>().into()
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
        ("enter" | "leave", _) if value.contains('=') => return None,
        ("enter", 1 | 2) => (Meaning::Enter(name.into()), value),
        ("leave", 1 | 2) => (Meaning::Leave(name.into()), value),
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

/// Whether this line has a mark that belongs to a history.
pub fn is_operation(line: &str) -> bool {
    find_mark(line).is_some_and(|mark| mark.trim_start().starts_with('{'))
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
            ["", "enter", "enter a b c", "write report", "apply orders", "apply orders 1 time=12:00", "entered job"]
        {
            assert_eq!(parse_mark(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn colours_are_no_part_of_a_line() {
        assert_eq!(without_colours("\x1b[1;32mINFO\x1b[0m @detcd enter x\x1b[0m"), "INFO @detcd enter x");
    }

    #[test]
    fn a_mark_ends_with_the_quotes_that_it_stands_in() {
        assert_eq!(find_mark(r#"{"msg":"@detcd enter job","worker":"a"}"#), Some("enter job"));
        assert_eq!(find_mark(r#"who="a \"b" msg="so: @detcd enter job\n" at=1"#), Some("enter job"));
        assert_eq!(find_mark(r#"who="a" @detcd fail got "b""#), Some(r#"fail got "b""#));
    }
}
