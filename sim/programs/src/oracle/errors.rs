//! Finds the errors among the lines that programs print, and the permissions that they lack.
use std::collections::BTreeMap;

use detcd_history::{Event, ProgramEvent, Stamped, family_of, without_random_words};
use detcd_oracle::describe;
use detcd_sim_core::scenario::programs::{Machines, program_of};

use super::MARK;

/// The most errors that a report lists.
const SHOWN: usize = 6;
/// The most errors of one run that are told apart.
const KEPT: usize = 1_000;
/// The ways in which common loggers and runtimes mark an error.
const MARKS: [&str; 10] =
    ["ERROR", "FATAL", "CRITICAL", "Error:", "Exception", "error:", "panic:", "level=error", r#":"error""#, "[error]"];

/// The lines that differ only in their numbers and their random words.
pub struct PrintedError<'a> {
    pub pattern: String,
    pub first: &'a Stamped,
    count: usize,
}

/// Returns the errors of these machines, in the order in which they first appear.
pub fn printed<'a>(history: &'a [Stamped], machines: &Machines) -> Vec<PrintedError<'a>> {
    let mut errors: BTreeMap<String, PrintedError> = BTreeMap::new();
    for stamped in history {
        let Event::Program { program, what } = &stamped.event else { continue };
        let (ProgramEvent::Printed { line } | ProgramEvent::Denied { permission: line, .. }) = what else { continue };
        let is_denial = matches!(what, ProgramEvent::Denied { .. });
        if program_of(machines, program).is_some() && errors.len() < KEPT && (is_denial || is_error(line)) {
            let pattern = family_of(&without_random_words(line));
            errors.entry(pattern.clone()).or_insert(PrintedError { pattern, first: stamped, count: 0 }).count += 1;
        }
    }
    let mut errors = Vec::from_iter(errors.into_values());
    errors.sort_by_key(|error| error.first.sequence);
    errors
}

/// An indented line is a part of a backtrace, which may quote any code.
fn is_error(line: &str) -> bool {
    let is_of_klog = match line.as_bytes().first_chunk::<6>() {
        Some([b'E' | b'F', date @ .., b' ']) => date.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    !line.starts_with([' ', '\t'])
        && !line.contains(MARK)
        && (is_of_klog || MARKS.iter().any(|mark| line.contains(mark)))
}

/// Describes the first errors, and says how many are left out.
pub fn lines(errors: &[PrintedError]) -> Vec<String> {
    let lines = errors.iter().take(SHOWN).map(|PrintedError { first, count, .. }| {
        let (machine, text) = describe::event(&first.event);
        let times = if *count > 1 { format!(" ({count} times)") } else { String::new() };
        format!("{} {machine} {text}{times}", first.at)
    });
    lines.chain((errors.len() > SHOWN).then(|| format!("and {} more", errors.len() - SHOWN))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_told_from_other_lines() {
        let errors = [
            "[2030-01-01 00:00:09,120] kopf.objects [ERROR   ] Handler 'create' failed",
            "KeyError: 'user'",
            "E0101 00:00:09.120000       1 job_controller.go:607] syncing job",
            r#"{"level":"error","msg":"Reconciler error"}"#,
            "java.io.IOException: no space",
        ];
        let others = ["    raise ServerError: x", "I0101 00:00:09.120000 started", r#"{"level":"info","error":null}"#];
        assert_eq!(errors.map(is_error), [true; 5]);
        assert_eq!(others.map(is_error), [false; 3]);
    }
}
