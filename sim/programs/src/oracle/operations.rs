//! Checks the history that programs have printed, with the same checker as `check-history`.
use detcd_history::{Event, OperationPhase, ProgramEvent, Stamped, Text};
use detcd_linearizability::{self as linearizability, Claims, Judgement, Located, Options, Order};
use detcd_oracle::{
    checkers::{Verdict, Violation},
    describe,
};

use super::recovery;

/// The name of the check in reports.
pub const HISTORY: &str = "history";
const NO_HISTORY: &str =
    "the scenario has `[history]`, but no program has printed a line such as `@detcd {\"call\":...}`";
const NO_WRITE: &str = "no write has been acknowledged, so none could be lost. Let a client write, and print the end of \
                        each call";

/// A line of the history, with the event that has it.
struct Line<'a> {
    stamped: &'a Stamped,
    number: u64,
    text: &'a Text,
}

fn lines(history: &[Stamped]) -> impl Iterator<Item = Line<'_>> {
    history.iter().filter_map(|stamped| match &stamped.event {
        Event::Program { what: ProgramEvent::Operation { number, line, .. }, .. } => {
            Some(Line { stamped, number: *number, text: line })
        }
        _ => None,
    })
}

/// Returns the printed history as a file for `check-history`. It is empty if no program has printed one.
pub fn printed_history(history: &[Stamped]) -> String {
    lines(history).flat_map(|line| [line.text, "\n"]).collect()
}

/// Returns the verdict on the printed history, or `None` if there is none and nothing is claimed about it. `excuse` may
/// give a reason why a store is not to blame if it has not recovered.
pub fn check_printed_history(
    history: &[Stamped],
    claims: Claims,
    excuse: impl FnOnce(&str) -> Option<String>,
) -> Option<Verdict> {
    let lines: Vec<_> = lines(history).collect();
    if lines.is_empty() {
        return (claims != Claims::default()).then(|| Verdict::Undecided { why: NO_HISTORY.into() });
    }
    let Judgement { verdict, claim, counts, contradiction, last_checked, notes, .. } = match judge(history, claims) {
        Ok(judgement) => judgement,
        Err(error) => {
            let printer = lines.get(error.line as usize - 1).map(|line| describe::event(&line.stamped.event).0);
            let printer = printer.map_or("a program".into(), |subject| subject.to_string());
            let why = format!("{printer} has printed {}; expected {}", error.found, error.expected);
            return Some(Verdict::Undecided { why });
        }
    };
    let last_checked = last_checked.checked_sub(1).map(|index| &lines[index as usize]);
    let calls: Vec<_> = contradiction.iter().map(|line| lines[*line as usize - 1].number).collect();
    let checked = counts.observed as u64;
    Some(match verdict {
        linearizability::Verdict::Violation(found) => {
            Verdict::Violated(violation(&lines, &calls, found.stuck[0].expected.join(" or ")))
        }
        linearizability::Verdict::Anomalies(all) => {
            Verdict::Violated(anomaly(&lines, &calls, claim.unwrap_or_default(), all, notes))
        }
        _ if let Some(why) = unobserved_fault(history, last_checked) => match recovery::violation(history) {
            Some(violation) => excuse(&why).map_or(Verdict::Violated(violation), |why| Verdict::Undecided { why }),
            None => Verdict::Undecided { why },
        },
        linearizability::Verdict::Undecided { why } => Verdict::Undecided { why },
        linearizability::Verdict::Linearizable if !history.iter().any(acknowledges_write) => {
            Verdict::Undecided { why: NO_WRITE.into() }
        }
        linearizability::Verdict::Linearizable => Verdict::Holds { checked, undecided: 0 },
        linearizability::Verdict::Holds { unverified } => Verdict::Holds { checked, undecided: unverified as u64 },
    })
}

fn acknowledges_write(stamped: &Stamped) -> bool {
    let Event::Program { what, .. } = &stamped.event else { return false };
    matches!(what, ProgramEvent::Operation { phase: OperationPhase::Succeeded, is_read: false, .. })
}

fn judge(history: &[Stamped], claims: Claims) -> Result<Judgement, linearizability::ParseError> {
    let options = Options { order: Some(Order::Lines), claims, ..Options::default() };
    linearizability::check_file(HISTORY, &printed_history(history), options).map(|(_, judgement)| judgement)
}

/// `calls` are the numbers of the calls that contradict each other. The last one has the wrong answer.
fn violation(lines: &[Line], calls: &[u64], expected: String) -> Violation {
    let own: Vec<_> = lines.iter().filter(|line| Some(&line.number) == calls.last()).collect();
    let [call, end] = own[..] else { unreachable!("a wrong answer has a call and a return") };
    let (program, request) = describe::event(&call.stamped.event);
    let (_, answer) = describe::event(&end.stamped.event);
    let got = answer.split_once(": ").map_or(&*answer, |(_, got)| got);
    let events = lines.iter().filter(|line| calls.contains(&line.number)).map(|line| line.stamped.sequence);
    Violation::new(format!("{program} {request}"), expected, got)
        .at_event(end.stamped.sequence)
        .between(events.collect())
}

/// Reports the first of these anomalies. `calls` are the numbers of its witnesses.
fn anomaly(lines: &[Line], calls: &[u64], claim: String, mut all: Vec<Located>, notes: Vec<String>) -> Violation {
    let mut anomaly = all.remove(0).anomaly;
    let own: Vec<_> = lines.iter().filter(|line| calls.contains(&line.number)).collect();
    for (witness, number) in anomaly.witnesses.iter_mut().zip(calls) {
        let call = own.iter().find(|line| line.number == *number).expect("a witness has a call");
        witness.text = format!("{} #{number} {}", describe::event(&call.stamped.event).0, witness.text);
    }
    let witnesses = anomaly.witnesses.iter().map(|witness| format!("{}: {}", witness.label, witness.text));
    let others = all.iter().map(|other| format!("The history also has {}.", other.anomaly.name));
    let notes = notes.iter().map(|note| format!("Note: {note}."));
    let explanation = witnesses.chain(anomaly.sentences.clone()).chain(others).chain(notes);
    let got = explanation.fold(anomaly.name.clone(), |got, line| format!("{got}\n    {line}"));
    let drawing = anomaly.drawing().map(Into::into);
    let events: Vec<_> = own.iter().map(|line| line.stamped.sequence).collect();
    let last = *events.last().expect("an anomaly has witnesses");
    Violation { drawing, ..Violation::new(anomaly.meaning, claim, got).at_event(last).between(events) }
}

/// Explains why the history proves nothing if no checked call began after the last fault did. `last_checked` is the
/// line that began the last checked call.
fn unobserved_fault(history: &[Stamped], last_checked: Option<&Line>) -> Option<String> {
    let (begin, fault) = history.iter().rev().find_map(|stamped| match &stamped.event {
        Event::Fault { fault, on: true, is_harmless: false } => Some((stamped.sequence, fault)),
        _ => None,
    })?;
    let is_drain = |line: &Line| describe::event(&line.stamped.event).1.contains(" calls drain");
    let read = if last_checked.is_some_and(is_drain) { "drain" } else { "read" };
    last_checked.is_none_or(|line| line.stamped.sequence < begin).then(|| {
        format!(
            "no {read} has succeeded after {} began, so a loss would not show. Let a client {read} until the run ends. \
             If the store has not come back, `--log programs=info` shows why. If it needs more time, raise \
             recovery_phase_ms",
            describe::id_of_fault(fault)
        )
    })
}
