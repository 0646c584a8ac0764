//! Selects the events that led to the failure of a program: which program held what, which faults struck, whose lease
//! expired and whose watch was behind, and what the programs to blame printed and did last.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{Event, ProgramEvent, Stamped, Text};
use detcd_programs::MARK;

use super::causes;

/// The number of recent turning points that are shown. Faults and changes of a holder are examples of turning points.
const TURNS_SHOWN: usize = 10;
/// The number of the failed program's own events that are shown in addition to the turning points.
const OWN_SHOWN: usize = 5;
/// The number of printed lines that are shown for each program that the failure names.
const PRINTED_SHOWN: usize = 3;
/// The number of calls and answers that are shown of the other programs that the failure names.
const CALLS_SHOWN: usize = 6;
/// The number of the failed program's broken connections that are shown.
const BREAKS_SHOWN: usize = 2;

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
    // Connections can break by the dozen, and would crowd out the turning points.
    let is_break = |it: &&Stamped| matches!(it.event, Event::Program { what: ProgramEvent::Disconnected { .. }, .. });
    let turns = turns.chain(before.iter().rev().filter(is_own).filter(is_break).take(BREAKS_SHOWN));
    let mut shown: Vec<_> = match failed_key(history) {
        Some(key) => turns.chain(super::keys::of_key(before, key, failed)).collect(),
        None => {
            let own = before.iter().rev().filter(is_own).filter(|it| !super::is_loss(it)).take(OWN_SHOWN);
            let others = named_programs(history, before).into_iter().filter(|program| Some(*program) != failed);
            let calls = others.flat_map(|program| calls_before_turn(before, program));
            turns.chain(own).chain(calls).chain(applied_twice(before)).chain(last_lines(history, before)).collect()
        }
    };
    shown.extend(causes::stale_views(before, &shown, failed_key(history)));
    shown.extend(causes::failed_calls(before));
    for write in causes::abandoned_writes(before) {
        shown.extend([write.call, write.change].into_iter().chain(write.attempt));
    }
    let mut numbers: BTreeSet<_> = shown.iter().map(|stamped| stamped.sequence).collect();
    let begin = numbers.first().copied().unwrap_or_default();
    numbers.extend(super::touched::faults(before, begin, None));
    numbers.extend(super::losses::shown(before));
    numbers.into_iter().filter_map(|number| history.get(number as usize)).collect()
}

/// Returns the numbers of the events in which programs start, end or lose data, and those of their notes.
pub fn turns_of_machines(events: &[Stamped]) -> impl Iterator<Item = u64> {
    use ProgramEvent::{Ended, Started};
    let is_turn =
        |it: &&Stamped| matches!(it.event, Event::Program { what: Started | Ended { .. }, .. } | Event::Note { .. });
    events.iter().filter(is_turn).map(|stamped| stamped.sequence).chain(super::losses::shown(events))
}

/// Returns the programs that the text of the failure names.
fn named_programs<'a>(history: &'a [Stamped], before: &'a [Stamped]) -> BTreeSet<&'a Text> {
    let why = match history.get(before.len()).map(|stamped| &stamped.event) {
        Some(Event::Program { what: ProgramEvent::Failed { why, .. }, .. }) => &**why,
        _ => "",
    };
    let words = format!(" {} ", why.replace(',', " "));
    let programs = before.iter().filter_map(|stamped| match &stamped.event {
        Event::Program { program, what: ProgramEvent::Started } => Some(program),
        _ => None,
    });
    programs.filter(|program| words.contains(&format!(" {program} "))).collect()
}

/// Returns the calls with which a program has come to believe that it may enter or write, or else its last calls.
fn calls_before_turn<'a>(before: &'a [Stamped], program: &'a Text) -> impl Iterator<Item = &'a Stamped> {
    use ProgramEvent::*;
    let own = before.iter().rev().filter_map(move |stamped| match &stamped.event {
        Event::Program { program: other, what } if other == program => Some((stamped, what)),
        _ => None,
    });
    let turn = own.clone().position(|(_, what)| matches!(what, Entered { .. } | Wrote { .. })).unwrap_or(0);
    let calls = own.skip(turn).filter(|(_, what)| matches!(what, Call { .. } | Answer { .. } | CallFailed { .. }));
    calls.map(|(stamped, _)| stamped).take(CALLS_SHOWN)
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
    let named = named_programs(history, before);
    let shown = move |program: &Text| if named.contains(program) { PRINTED_SHOWN } else { 0 };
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

/// Returns the name of the key that the failure is about, if it is about one.
pub fn failed_key(history: &[Stamped]) -> Option<&Text> {
    let (at, _) = failure(history)?;
    let Event::Program { what: ProgramEvent::Failed { key, .. }, .. } = &history[at].event else { return None };
    key.as_ref()
}

pub fn is_of_program(event: &Event) -> bool {
    matches!(event, Event::Program { .. } | Event::Note { .. })
}

fn is_turning_point(event: &Event) -> bool {
    use ProgramEvent::*;
    match event {
        Event::Program { what, .. } => {
            matches!(
                what,
                Ended { .. } | Entered { .. } | Left { .. } | Wrote { .. } | LeaseExpired { .. } | WatchBehind { .. }
            )
        }
        Event::Note { .. } | Event::Fault { .. } => true,
        _ => false,
    }
}
