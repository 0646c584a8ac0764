//! The evidence for each violation: what went wrong, and what the clients, the faults and the nodes did just before.
//!
//! The earliest violation, panic or end of a process comes first, because it is the closest to the cause. The others
//! may be its consequences. Two of them are shown together with the events that led to them: the earliest one, and the
//! one that is most convincing, such as a wrong value that a client read.
use std::{collections::BTreeMap, fmt::Write};

use detcd_core::event::{NodeEvent, Role};
use detcd_history::{Event, Nanos, NodeNumber, Outcome, ProgramEvent, Stamped, Text};
use detcd_oracle::{
    checkers::Violation,
    describe::{self, Subject, names::Names},
};
use detcd_sim_core::run::Run;

use super::{
    story,
    symptom::{Symptom, What, at_first_moment, convinces_most, symptoms},
};

/// The number of recent events that are shown for each node.
const EVENTS_SHOWN: usize = 8;
/// The most events that are shown from the story of a log entry, that is, from the events that led to a violation about
/// it. A longer story is cut in the middle.
const STORY_SHOWN: usize = 40;
/// The number of recent calls that are shown.
const CALLS_SHOWN: usize = 6;
/// The number of recent events that are shown from the programs that run beside the members.
const NOTES_SHOWN: usize = 20;
const LINES_SHOWN: usize = 8;

pub fn render(run: &Run) -> String {
    let names = Names::new(&run.history);
    let symptoms = symptoms(run);
    let convinces_most = convinces_most(&symptoms, run);
    let (mut out, first) = (String::new(), at_first_moment(&symptoms));
    for (at, symptom) in symptoms.iter().enumerate() {
        if at == first {
            out += "\nLater, perhaps as consequences:\n";
        }
        describe_symptom(&mut out, symptom);
        if at == 0 || at == convinces_most {
            lead_up(&mut out, symptom, run, true);
        }
    }
    match symptoms.iter().all(|symptom| symptom.spares_members(run)) {
        true => names.apply(&out),
        false => format!("\nmembers   {}\n{}", names.legend(), names.apply(&out)),
    }
}

/// Reports only the most convincing symptom and what led to it, plus the first symptom if that came earlier.
pub fn briefly(run: &Run) -> String {
    let symptoms = symptoms(run);
    let headline = convinces_most(&symptoms, run);
    let mut out = String::new();
    describe_symptom(&mut out, &symptoms[headline]);
    lead_up(&mut out, &symptoms[headline], run, false);
    if headline >= at_first_moment(&symptoms) {
        out += "\nEarlier, and so closer to the cause:";
        describe_symptom(&mut out, &symptoms[0]);
    }
    Names::new(&run.history).apply(&out)
}

/// Describes what the programs did last, for a run that proves nothing. The `control_plane` is left out, because it is
/// always busy.
pub fn last_of_programs(run: &Run, control_plane: &[String]) -> String {
    let is_own = |it: &&Stamped| !matches!(&it.event, Event::Program { program, .. } if control_plane.iter().any(|name| **name == **program));
    let events = run.history.iter().filter(is_own);
    let is_line = |it: &&Stamped| matches!(it.event, Event::Program { what: ProgramEvent::Printed { .. }, .. });
    let mut lines: Vec<_> = events.clone().rev().filter(is_line).take(LINES_SHOWN).map(describe_event).collect();
    lines.reverse();
    let mut out = String::new();
    list_losses(&mut out, &run.history);
    list(&mut out, "the last lines that programs printed", &lines);
    list(&mut out, "the last events of programs", &latest_notes(events));
    out
}

fn describe_symptom(out: &mut String, symptom: &Symptom) {
    let at = symptom.event.map_or(String::new(), |event| format!(" at {} (event {})", event.at, event.sequence));
    match symptom.what {
        What::Abort(abort) => *out += &format!("\n{}: {}\n", abort.kind, abort.text),
        What::Violation(name, violation) => {
            *out += &format!("\n{name} is violated{at}\n");
            describe_violation(out, violation);
        }
    }
}

/// Writes the events that led to the symptom, and the state of the cluster at that time. The latest calls and events
/// are included only if `with_details` is set.
fn lead_up(out: &mut String, symptom: &Symptom, run: &Run, with_details: bool) {
    let history = &run.history;
    let end = symptom.event.map_or(history.len(), |event| event.sequence as usize + 1);
    if symptom.is_of_program(run) {
        tell(out, &story::of_programs(history), &history[..end]);
        list_abandoned(out, &history[..end]);
        // If the failure cannot be blamed on one program, the story above shows no program's calls, so the last events
        // of all programs are listed.
        if story::failed_program(history).or(story::failed_key(history)).is_none() {
            list(out, "the last events of programs", &latest_notes(history[..end].iter()));
        }
        return;
    }
    if let What::Violation(_, violation) = symptom.what {
        let story = story::of_violation(history, violation);
        if !story.is_empty() {
            tell(out, &story, &history[story[0].sequence as usize..end]);
            if !with_details || symptom.spares_members(run) {
                return;
            }
        }
    }
    context(out, &history[..end], with_details);
}

/// Writes a story. What power losses have taken during `meanwhile` comes first, in a list of its own.
fn tell(out: &mut String, story: &[&Stamped], meanwhile: &[Stamped]) {
    list_losses(out, meanwhile);
    let lines: Vec<_> = story.iter().copied().filter(|it| !story::is_loss(it)).map(describe_event).collect();
    if !lines.is_empty() {
        list(out, "what led to this", &shorten(lines));
    }
}

/// Names the writes that have taken effect although their programs have got an error or no answer.
fn list_abandoned(out: &mut String, history: &[Stamped]) {
    let number = |call: &Stamped| match call.event {
        Event::Program { what: ProgramEvent::Call { number, .. }, .. } => number,
        _ => unreachable!("a write begins with a call"),
    };
    let lines = story::abandoned_writes(history).into_iter().map(|story::Abandoned { call, change, attempt }| {
        let calls = match attempt {
            Some(attempt) => format!("call {} or a retry up to call {}", number(attempt), number(call)),
            None => format!("call {}", number(call)),
        };
        format!("{} ({calls})", describe_event(change))
    });
    let lines: Vec<_> = lines.collect();
    if !lines.is_empty() {
        list(out, "writes that got an error or no answer, but took effect", &lines);
    }
}

fn list_losses(out: &mut String, events: &[Stamped]) {
    let mut losses = story::losses(events);
    let hidden = losses.len().saturating_sub(story::LOSSES_SHOWN);
    losses.truncate(story::LOSSES_SHOWN);
    let (missed, others): (Vec<_>, Vec<_>) = losses.iter().partition(|loss| loss.missed.is_some());
    let others_title = if missed.is_empty() { "lost in a power loss" } else { "also lost" };
    for (title, losses) in [("lost in a power loss, and asked for after it", missed), (others_title, others)] {
        if !losses.is_empty() {
            list(out, title, &Vec::from_iter(losses.iter().map(|loss| describe_event(loss.lost))));
        }
    }
    if hidden > 0 {
        let _ = writeln!(out, "    (events.txt of the saved run has {hidden} more)");
    }
}

fn describe_violation(out: &mut String, violation: &Violation) {
    let Violation { subject, expected, got, index, revision, .. } = violation;
    let _ = writeln!(out, "  what      {subject}");
    let _ = writeln!(out, "  expected  {expected}");
    let _ = writeln!(out, "  got       {got}");
    let index = index.map(|index| format!("log index {index}"));
    let revision = revision.map(|revision| format!("revision {revision}"));
    let place: Vec<_> = index.into_iter().chain(revision).collect();
    if !place.is_empty() {
        let _ = writeln!(out, "  where     {}", place.join(", "));
    }
}

/// Shows the leader, the active faults, and the latest calls and events at the end of `history`.
fn context(out: &mut String, history: &[Stamped], with_details: bool) {
    if history.is_empty() {
        return;
    }
    let _ = writeln!(out, "  leader    {}", leader(history));
    let faults: Vec<_> =
        active_faults(history).iter().map(|(fault, since)| format!("{fault}, active since {since}")).collect();
    let _ = writeln!(out, "  faults    {}", if faults.is_empty() { "none active".into() } else { faults.join("; ") });
    if !with_details {
        return;
    }
    match latest_notes(history.iter()) {
        notes if notes.is_empty() => list(out, "the last calls that returned", &latest_calls(history)),
        notes => list(out, "the last events of programs", &notes),
    }
    for (node, events) in latest_events(history) {
        list(out, &format!("the last events of {node}, without heartbeats"), &events);
    }
}

fn describe_event(Stamped { at, event, .. }: &Stamped) -> String {
    let (subject, text) = describe::event(event);
    format!("{at} {subject} {text}")
}

/// Leaves out the middle of a long list.
fn shorten(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > STORY_SHOWN {
        let left_out = lines.len() - STORY_SHOWN;
        lines.splice(STORY_SHOWN / 2..STORY_SHOWN / 2 + left_out, [format!("({left_out} more events)")]);
    }
    lines
}

fn list(out: &mut String, title: &str, lines: &[String]) {
    let _ = writeln!(out, "  {title}:{}", if lines.is_empty() { " none" } else { "" });
    for line in lines {
        let _ = writeln!(out, "    {line}");
    }
}

fn leader(history: &[Stamped]) -> String {
    let elected = history.iter().rev().find_map(|stamped| match &stamped.event {
        Event::Node { node, event: NodeEvent::RoleChanged { role: Role::Leader, term, .. } } => {
            Some(format!("{node}, elected at {} in term {term}", stamped.at))
        }
        _ => None,
    });
    elected.unwrap_or_else(|| "none yet".into())
}

/// The faults that are active at the end of `history`, each with its start time.
pub fn active_faults(history: &[Stamped]) -> BTreeMap<Text, Nanos> {
    let mut active = BTreeMap::new();
    for stamped in history {
        if let Event::Fault { fault, on, .. } = &stamped.event {
            if *on {
                active.insert(fault.clone(), stamped.at)
            } else {
                active.remove(fault)
            };
        }
    }
    active
}

fn latest_notes<'a>(events: impl DoubleEndedIterator<Item = &'a Stamped>) -> Vec<String> {
    let notes = events.rev().filter(|stamped| story::is_of_program(&stamped.event));
    let mut lines: Vec<_> = notes.take(NOTES_SHOWN).map(describe_event).collect();
    lines.reverse();
    lines
}

fn latest_calls(history: &[Stamped]) -> Vec<String> {
    let returns = history.iter().rev().filter_map(|stamped| match &stamped.event {
        Event::Return { op, outcome } => Some((stamped.at, op, outcome)),
        _ => None,
    });
    let mut lines: Vec<_> = returns
        .take(CALLS_SHOWN)
        .map(|(returned_at, op, outcome)| {
            let call = history.iter().rev().find_map(|stamped| match &stamped.event {
                Event::Call { op: other, node, request, .. } if other == op => {
                    Some((stamped.at, format!("{op} at {node}: {}", describe::request(request))))
                }
                _ => None,
            });
            let (called_at, call) = call.unwrap_or_default();
            let outcome = match outcome {
                Outcome::Ok(answer) => describe::answer(answer),
                Outcome::Failed(error) => format!("failed: {error}"),
                Outcome::Unknown(error) => format!("unknown outcome: {error}"),
            };
            format!("{called_at} to {returned_at} {call} -> {outcome}")
        })
        .collect();
    lines.reverse();
    lines
}

fn latest_events(history: &[Stamped]) -> BTreeMap<NodeNumber, Vec<String>> {
    let mut lines: BTreeMap<NodeNumber, Vec<String>> = BTreeMap::new();
    let nodes = history.iter().filter_map(|stamped| match stamped.event {
        Event::Started { node, .. } => Some(node),
        _ => None,
    });
    lines.extend(nodes.map(|node| (node, Vec::new())));
    let mut complete = 0;
    for stamped in history.iter().rev() {
        if stamped.event.is_routine() {
            continue;
        }
        let (Subject::Node(node), text) = describe::event(&stamped.event) else { continue };
        let events = lines.entry(node).or_default();
        if events.len() < EVENTS_SHOWN {
            events.push(format!("{} {text}", stamped.at));
            complete += usize::from(events.len() == EVENTS_SHOWN);
        }
        if complete == lines.len() {
            break;
        }
    }
    lines.values_mut().for_each(|lines| lines.reverse());
    lines
}
