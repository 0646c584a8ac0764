//! Selects the events that tell why a program has gone wrong, and not only how: the writes whose outcome it has never
//! learned, the calls that a fault has failed, and the changes that it had not seen when it wrote.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{Event, ProgramEvent, Stamped, Text};
use detcd_oracle::describe;

/// The number of writes without an answer that are shown.
const ABANDONED_SHOWN: usize = 4;
/// The number of the latest faults of which a failed call is shown.
const FAULTS_SHOWN: usize = 4;
/// The number of stale views that are shown.
const VIEWS_SHOWN: usize = 3;

/// A write that has taken effect, although its program has gone on without an answer.
pub struct Abandoned<'a> {
    pub call: &'a Stamped,
    /// The first change of the write.
    pub change: &'a Stamped,
    /// A change is credited to the latest call that can have made it. If that is a retry, an earlier attempt may be the
    /// cause. This is the first of the attempts that are like the call and have got no answer either.
    pub attempt: Option<&'a Stamped>,
}

/// Returns the last writes that were abandoned, in their order.
pub fn abandoned_writes(before: &[Stamped]) -> Vec<Abandoned<'_>> {
    let mut unanswered = BTreeMap::new();
    let mut last_calls = BTreeMap::new();
    for stamped in before {
        match &stamped.event {
            Event::Program { program, what: ProgramEvent::Call { number, access, .. } } => {
                unanswered.insert((program, *number), (stamped, access, None));
                last_calls.insert(program, *number);
            }
            Event::Program { program, what: ProgramEvent::Answer { number, .. } } => {
                unanswered.remove(&(program, *number));
            }
            Event::Changed { change, .. } if !change.is_volatile => {
                let call = change.writer.as_ref().and_then(|(program, number)| unanswered.get_mut(&(program, *number)));
                call.into_iter().for_each(|(.., changed)| *changed = changed.or(Some(stamped)));
            }
            _ => {}
        }
    }
    unanswered.retain(|(program, number), _| last_calls[program] > *number);
    let mut writes = Vec::new();
    for (&(program, number), &(call, access, changed)) in &unanswered {
        let Some(change) = changed else { continue };
        let earlier = unanswered.range((program, 0)..(program, number)).rev().map(|(_, attempt)| attempt);
        let attempts = earlier.filter(|(_, other, _)| *other == access).take_while(|(.., changed)| changed.is_none());
        writes.push(Abandoned { call, change, attempt: attempts.last().map(|(attempt, ..)| *attempt) });
    }
    writes.sort_by_key(|write| write.call.sequence);
    writes.split_off(writes.len().saturating_sub(ABANDONED_SHOWN))
}

/// For each of the last faults that hit a program, returns the first call of that program which fails before the next
/// fault begins, and its failure.
pub fn failed_calls(before: &[Stamped]) -> Vec<&Stamped> {
    let begins = before.iter().enumerate().rev().filter_map(|(at, stamped)| match &stamped.event {
        Event::Fault { fault, on: true, .. } => Some((at, fault)),
        _ => None,
    });
    let mut shown = Vec::new();
    let mut end = before.len();
    for (begin, fault) in begins.take(FAULTS_SHOWN) {
        let failed = before[begin..end].iter().find_map(|stamped| match &stamped.event {
            Event::Program { program, what: ProgramEvent::CallFailed { number, .. } } if is_hit(fault, program) => {
                Some((stamped, (program, *number)))
            }
            _ => None,
        });
        if let Some((failure, failed)) = failed {
            shown.extend(before.iter().find(|stamped| call_of(stamped) == Some(failed)).into_iter().chain([failure]));
        }
        end = begin;
    }
    shown
}

/// The target of a fault is a machine, or a program whose machines have its name and a number.
fn is_hit(fault: &str, machine: &str) -> bool {
    let program = machine.rsplit_once('-').filter(|(_, number)| number.parse::<u64>().is_ok()).map(|(name, _)| name);
    describe::targets_of_fault(fault).any(|target| target == machine || Some(target) == program)
}

fn call_of(stamped: &Stamped) -> Option<(&Text, u64)> {
    match &stamped.event {
        Event::Program { program, what: ProgramEvent::Call { number, .. } } => Some((program, *number)),
        _ => None,
    }
}

/// Returns what the programs had not seen when they made the writes of this story, and the changes that were current
/// then. The writes of the key with the `failed` name come first.
pub fn stale_views<'a>(before: &'a [Stamped], story: &[&'a Stamped], failed: Option<&Text>) -> Vec<&'a Stamped> {
    let mut writes = BTreeMap::new();
    for stamped in story {
        match &stamped.event {
            Event::Changed { change, .. } => {
                let is_other = Some(&change.name) != failed;
                writes.extend(change.writer.as_ref().map(|(machine, number)| ((machine, *number), is_other)));
            }
            _ => call_of(stamped).into_iter().for_each(|call| _ = writes.entry(call).or_insert(true)),
        }
    }
    let views = before.iter().filter_map(|stamped| match &stamped.event {
        Event::Program { program, what: ProgramEvent::Unaware { number, key, current, .. } } => {
            Some((*writes.get(&(program, *number))?, stamped, key, *current))
        }
        _ => None,
    });
    let mut views: Vec<_> = views.collect();
    views.sort_by_key(|(is_other, ..)| *is_other);
    let mut told = BTreeSet::new();
    let views = views.into_iter().filter(|(.., key, current)| told.insert((*key, *current))).take(VIEWS_SHOWN);
    let shown = views.flat_map(|(_, view, key, current)| {
        let is_current = |it: &&Stamped| match &it.event {
            Event::Changed { change, .. } => change.revision == current && change.key == *key,
            _ => false,
        };
        before.iter().find(is_current).into_iter().chain([view])
    });
    shown.collect()
}
