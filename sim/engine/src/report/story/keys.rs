//! Selects the events that explain a wrong key or a lost watch.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{Change, ChangeKind, Event, Fields, ProgramEvent, Stamped, Text, without_random_words};
use detcd_oracle::describe;

/// The most changes that are shown of the key.
const CHANGES_SHOWN: usize = 8;
/// The number of the latest faults around whose start changes are shown.
const FAULTS_SHOWN: usize = 4;
/// The number of changes that are shown on each side of the start of a fault.
const AROUND_SHOWN: usize = 2;
/// The number of a machine's events that are shown up to the end of its watch.
const WATCH_EVENTS_SHOWN: usize = 6;

/// Returns the changes of the keys with this name, the changes that were under way when each fault began, and the end
/// of the last watch of these keys. `writer` is the machine that has last written them.
pub fn of_key<'a>(history: &'a [Stamped], name: &str, writer: Option<&Text>) -> Vec<&'a Stamped> {
    let mut shown = changes(history, |change| *change.name == *name);
    let noise = updates_of_annotations(history);
    let last = shown.pop();
    shown.retain(|it| !noise.contains(&it.sequence));
    if shown.len() >= CHANGES_SHOWN {
        // The first creations and deletions say most, with the change before each. The last change says what is left.
        let is_update =
            |it: &Stamped| matches!(&it.event, Event::Changed { change, .. } if change.kind == ChangeKind::Updated);
        let says_much = |at: &usize| shown[*at..].iter().take(2).any(|it| !is_update(it));
        shown = (0..shown.len()).filter(says_much).take(CHANGES_SHOWN - 1).map(|at| shown[at]).collect();
    }
    shown.extend(last);
    let faults = history.iter().rev().filter_map(|stamped| match &stamped.event {
        Event::Fault { fault, on: true, .. } => Some((stamped.sequence, fault)),
        _ => None,
    });
    for (begin, fault) in faults.take(FAULTS_SHOWN) {
        let is_involved = |(machine, _): &(Text, u64)| {
            Some(machine) == writer || describe::targets_of_fault(fault).any(|target| target == &**machine)
        };
        let mut own = changes(history, |change| !change.is_volatile && change.writer.as_ref().is_some_and(is_involved));
        own.retain(|it| !noise.contains(&it.sequence));
        let at = own.partition_point(|stamped| stamped.sequence < begin);
        shown.extend(&own[at.saturating_sub(AROUND_SHOWN)..own.len().min(at + AROUND_SHOWN)]);
    }
    shown.extend(end_of_watch(history, name));
    shown
}

/// Returns the numbers of the events that change only annotations, in which frameworks such as kopf keep their state.
fn updates_of_annotations(history: &[Stamped]) -> BTreeSet<u64> {
    fn others(fields: &Fields) -> impl Iterator<Item = (&String, &String)> {
        fields.iter().filter(|(name, _)| !name.starts_with("metadata.annotations."))
    }
    let mut latest = BTreeMap::new();
    let updates = history.iter().filter(|stamped| {
        let Event::Changed { change, .. } = &stamped.event else { return false };
        let before = latest.insert(&change.key, &change.fields).filter(|_| change.kind == ChangeKind::Updated);
        before.is_some_and(|before| *before != change.fields && others(before).eq(others(&change.fields)))
    });
    updates.map(|stamped| stamped.sequence).collect()
}

fn changes(history: &[Stamped], is_meant: impl Fn(&Change) -> bool) -> Vec<&Stamped> {
    history.iter().filter(|it| matches!(&it.event, Event::Changed { change, .. } if is_meant(change))).collect()
}

fn end_of_watch<'a>(history: &'a [Stamped], name: &str) -> Vec<&'a Stamped> {
    let ended = history.iter().enumerate().rev().find_map(|(at, stamped)| match &stamped.event {
        Event::Program { program, what: ProgramEvent::WatchEnded { key, .. } } if without_random_words(key) == name => {
            Some((at, program))
        }
        _ => None,
    });
    let Some((at, machine)) = ended else { return Vec::new() };
    let is_own = |it: &&Stamped| matches!(&it.event, Event::Program { program, .. } if program == machine);
    history[..=at].iter().rev().filter(is_own).take(WATCH_EVENTS_SHOWN).collect()
}
