//! Selects the events that led to the failure of a program: which program held what, which faults struck, and what the
//! failed program printed and did last.
use std::collections::{BTreeMap, BTreeSet};

use detcd_core::event::NodeEvent;
use detcd_history::{Event, ProgramEvent, Stamped, Text};

use crate::programs::MARK;

/// The number of recent turning points that are shown. Faults and changes of a holder are examples of turning points.
const TURNS_SHOWN: usize = 10;
/// The number of the failed program's own events that are shown in addition to the turning points.
const OWN_SHOWN: usize = 5;
/// The number of printed lines that are shown for each program that the failure names.
const PRINTED_SHOWN: usize = 3;

/// The story of the programs' failure. Empty if no program has done anything.
pub fn of_programs(history: &[Stamped]) -> Vec<&Stamped> {
    let before = &history[..failure(history).map_or(history.len(), |(at, _)| at)];
    let failed = failed_program(history);
    if !before.iter().any(|stamped| is_of_program(&stamped.event)) {
        return Vec::new();
    }
    let is_own =
        |stamped: &&Stamped| matches!(&stamped.event, Event::Program { program, .. } if Some(program) == failed);
    let turns = before.iter().rev().filter(|stamped| is_turning_point(&stamped.event)).take(TURNS_SHOWN);
    let own = before.iter().rev().filter(is_own).take(OWN_SHOWN);
    let mut numbers: BTreeSet<_> =
        turns.chain(own).chain(applied_twice(before)).map(|stamped| stamped.sequence).collect();
    numbers.extend(last_lines(history, before).map(|stamped| stamped.sequence));
    let begin = numbers.first().copied().unwrap_or_default();
    numbers.extend(super::touched::faults(before, begin, None));
    numbers.into_iter().filter_map(|number| history.get(number as usize)).collect()
}

/// If the last event is a program's `Applied` event, returns all events in which a program has applied the same thing.
fn applied_twice(before: &[Stamped]) -> impl Iterator<Item = &Stamped> {
    fn applied(stamped: &Stamped) -> Option<&ProgramEvent> {
        match &stamped.event {
            Event::Program { what: what @ ProgramEvent::Applied { .. }, .. } => Some(what),
            _ => None,
        }
    }
    let last = before.last().and_then(applied);
    before.iter().filter(move |stamped| last.is_some() && applied(stamped) == last)
}

/// For each program that the failure names, returns the last lines that it has printed since it last passed a check.
/// Lines with an `@detcd` mark are left out, because they have events of their own.
fn last_lines<'a>(history: &'a [Stamped], before: &'a [Stamped]) -> impl Iterator<Item = &'a Stamped> {
    let why = match history.get(before.len()).map(|stamped| &stamped.event) {
        Some(Event::Program { what: ProgramEvent::Failed { why }, .. }) => &**why,
        _ => "",
    };
    let words = format!(" {} ", why.replace(',', " "));
    let shown = move |program: &str| if words.contains(&format!(" {program} ")) { PRINTED_SHOWN } else { 0 };
    let mut left = BTreeMap::new();
    // The last event is skipped, because it is the one that fails the check.
    before.iter().rev().skip(1).filter(move |stamped| match &stamped.event {
        Event::Program {
            program,
            what: ProgramEvent::Entered { .. } | ProgramEvent::Wrote { .. } | ProgramEvent::Applied { .. },
        } => {
            left.insert(&**program, 0);
            false
        }
        Event::Program { program, what: ProgramEvent::Printed { line } } if !line.contains(MARK) => {
            let left = left.entry(&**program).or_insert_with(|| shown(program));
            left.checked_sub(1).map(|fewer| *left = fewer).is_some()
        }
        _ => false,
    })
}

/// Finds the first event in which a program fails. Returns `(index in history, program name)`.
fn failure(history: &[Stamped]) -> Option<(usize, &Text)> {
    history.iter().enumerate().find_map(|(at, stamped)| match &stamped.event {
        Event::Program { program, what: ProgramEvent::Failed { .. } } => Some((at, program)),
        _ => None,
    })
}

/// Returns the program that has failed. Returns `None` if no single machine is to blame, as when the failed check
/// covers all machines.
pub fn failed_program(history: &[Stamped]) -> Option<&Text> {
    let (at, failed) = failure(history)?;
    let has_started = |stamped: &Stamped| matches!(&stamped.event, Event::Program { program, what: ProgramEvent::Started } if program == failed);
    history[..at].iter().any(has_started).then_some(failed)
}

pub fn is_of_program(event: &Event) -> bool {
    matches!(event, Event::Program { .. } | Event::Note { .. })
}

fn is_turning_point(event: &Event) -> bool {
    use ProgramEvent::*;
    match event {
        Event::Program { what, .. } => {
            matches!(what, Ended { .. } | Disconnected { .. } | Entered { .. } | Left { .. } | Wrote { .. })
        }
        Event::Note { .. } | Event::Fault { .. } | Event::Node { event: NodeEvent::LeaseExpired { .. }, .. } => true,
        _ => false,
    }
}
