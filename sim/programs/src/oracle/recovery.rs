//! Checks that a store answers reads again after the faults. It is blamed only if its clients have kept reading.
use detcd_history::{Event, OperationPhase, Phase, ProgramEvent, Stamped};
use detcd_oracle::{checkers::Violation, describe};

const EXPECTED: &str = "the store to recover within recovery_phase_ms";

/// Returns the phase of a printed call, and whether the call is a read.
fn operation(stamped: &Stamped) -> Option<(OperationPhase, bool)> {
    let Event::Program { what: ProgramEvent::Operation { phase, is_read, .. }, .. } = &stamped.event else {
        return None;
    };
    Some((*phase, *is_read))
}

fn number(stamped: &Stamped) -> Option<u64> {
    let Event::Program { what: ProgramEvent::Operation { number, .. }, .. } = &stamped.event else { return None };
    Some(*number)
}

/// Judges a run in which no read has succeeded since the last fault began. The store has not recovered if it had
/// answered a read before, all faults have ended, and a read still fails in the second half of the time after them.
///
/// A read that stays open proves nothing, because a client without a timeout may wait on a dead connection.
pub fn violation(history: &[Stamped]) -> Option<Violation> {
    let fault = history.iter().rposition(|it| matches!(it.event, Event::Fault { on: true, is_harmless: false, .. }))?;
    let recovery = history.iter().find(|it| matches!(it.event, Event::Phase(Phase::Recovery)))?;
    let count = |is_on| history.iter().filter(|it| matches!(it.event, Event::Fault { on, .. } if on == is_on)).count();
    let served =
        history[..fault].iter().rfind(|it| matches!(operation(it), Some((OperationPhase::Succeeded, true))))?;
    if count(true) != count(false) || fault as u64 > recovery.sequence {
        return None;
    }
    // A dequeue shows no loss, but it does show that the store serves again.
    let is_call = |it: &&Stamped| matches!(operation(it), Some((OperationPhase::Called, _)));
    let first_later = number(history[fault..].iter().find(is_call)?);
    let has_served =
        |it: &Stamped| operation(it) == Some((OperationPhase::Succeeded, true)) && number(it) >= first_later;
    if history[fault..].iter().any(has_served) {
        return None;
    }
    let has_failed =
        |it: &&Stamped| matches!(operation(it), Some((OperationPhase::Failed | OperationPhase::Unknown, true)));
    let failures: Vec<_> = history[fault..].iter().filter(has_failed).collect();
    let end = *failures.last()?;
    let call = history.iter().find(|it| number(it) == number(end))?;
    if call.at.0 < recovery.at.0.midpoint(history.last()?.at.0) {
        return None;
    }
    let (program, request) = describe::event(&call.event);
    let (_, answer) = describe::event(&end.event);
    let answer = answer.split_once(": ").map_or(&*answer, |(_, answer)| answer);
    let got =
        format!("{} failed reads since the last fault, and none that succeeded; of the last, {answer}", failures.len());
    let events = vec![served.sequence, call.sequence, end.sequence];
    Some(Violation::new(format!("{program} {request}"), EXPECTED, got).at_event(end.sequence).between(events))
}
