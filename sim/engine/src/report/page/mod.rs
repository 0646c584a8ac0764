//! The page of a run: one HTML file that shows every event, and the state of the cluster at any moment.
//!
//! The page's program is `sim/page`. It is built into `sim/page/dist/page.html`, which has a place for the data of a
//! run. This module writes the data: columns of numbers, compressed. `sim/page/src/run.ts` reads them.
mod lanes;
mod texts;

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use detcd_history::{Event, NodeNumber, Outcome, Stamped};
use detcd_oracle::describe::{self, names::Names};
use detcd_sim_core::{injector::FaultStats, run::Run};
use flate2::{Compression, write::GzEncoder};
use serde::Serialize;

use self::{lanes::Lane, texts::Texts};
use super::{
    moment::Moment,
    story,
    summary::Summary,
    symptom::{Symptom, What, convinces_most, symptoms},
};

/// The page as it was built from `sim/page`.
const PAGE: &str = include_str!("../../../../page/dist/page.html");
/// The placeholder that is replaced with the data.
const DATA: &str = "{{run}}";
/// If a run has more events than this, heartbeats are left out, so that the file stays under 5 MB.
const EVENTS_MAX: usize = 1_000_000;

/// The run as the page reads it.
#[derive(Serialize)]
struct Data<'a> {
    claim: &'a str,
    summary: &'a Summary,
    /// The command that repeats the run.
    replay: String,
    /// The report on the terminal.
    report: &'a str,
    violations: Vec<Violation>,
    /// The legend of member ids, such as `n1 is 3ebc01aec68d6d70`.
    members: String,
    /// The index in `violations` of the most convincing violation. The page shows it first.
    headline: usize,
    /// Whether heartbeats are left out.
    is_cut: bool,
    timeline: Timeline,
    programs: Vec<Lane>,
    /// Whether the members' lanes start out folded, because the run is about its programs and no member has broken a
    /// guarantee.
    folds_members: bool,
}

#[derive(Default, Serialize)]
struct Violation {
    checker: String,
    /// The event that shows the violation.
    event: usize,
    subject: String,
    expected: String,
    got: String,
    /// For a panic, the functions that were on the stack, one on each line.
    backtrace: String,
    /// The events that led to the violation.
    story: Vec<usize>,
    /// The call and return events of the calls that the violation is about. If there are several calls, they contradict
    /// each other.
    calls: Vec<usize>,
    /// An `svg` element if these calls form a cycle, and otherwise empty.
    drawing: String,
}

#[derive(Serialize)]
struct Fault {
    /// The event with which the fault begins.
    begin: usize,
    /// The event with which the fault ends, or 0 if it does not end.
    end: usize,
    text: String,
    kind: String,
    nodes: Vec<String>,
}

/// The kind of an event, which the page must know without parsing the event's text.
#[derive(Clone, Copy)]
enum Kind {
    Other,
    Heartbeat,
    /// The event with which a client's read begins.
    Read,
}

/// The events of a run, stored column by column. Fields refer to an event by its index in this timeline. Every list of
/// numbers is delta-encoded.
#[derive(Default, Serialize)]
struct Timeline {
    /// The number of each event in `events.txt`.
    sequence: Numbers,
    /// The time of each event, in microseconds.
    time: Numbers,
    subjects: Vec<String>,
    /// For each event, the index of its subject in `subjects`.
    subject: Numbers,
    text: Texts,
    /// The [`Kind`] of each event.
    kind: Numbers,
    faults: Vec<Fault>,
    /// The columns `[event, node number, new applied index]`, with one row each time a node's applied index changes.
    applied: [Numbers; 3],
    /// The columns `[call event, return event, outcome]`, with one row per call. The return event is 0 if the call
    /// never returns. The outcome is 0 for success, 1 for failure, and 2 if it is unknown.
    calls: [Numbers; 3],
    /// The columns `[send event, receive event]`, with one row per message that arrives.
    messages: [Numbers; 2],
    roles: Vec<&'static str>,
    /// The columns `[event, node number, index into roles, term]`, with one row each time a node's role or term
    /// changes.
    role: [Numbers; 4],
    rows: Vec<&'static str>,
    /// The changes to the table that shows each member's state. The columns are `[event, node number, index into
    /// rows]`. The changed row's new text is at the same position in `state_text`, and is empty if the row was removed.
    state: [Numbers; 3],
    state_text: Texts,
}

/// A delta-encoded list of numbers. It stores the differences between neighbours, because most of them have few digits.
#[derive(Default, Serialize)]
#[serde(transparent)]
struct Numbers {
    differences: Vec<i64>,
    #[serde(skip)]
    latest: i64,
}

impl Numbers {
    fn push(&mut self, number: i64) {
        self.differences.push(number - self.latest);
        self.latest = number;
    }
}

fn push<const COLUMNS: usize>(columns: &mut [Numbers; COLUMNS], numbers: [usize; COLUMNS]) {
    columns.iter_mut().zip(numbers).for_each(|(column, number)| column.push(number as i64));
}

/// Returns the index of `item` in `list`, after appending the item if it is missing.
fn place<T: PartialEq>(list: &mut Vec<T>, item: T) -> usize {
    list.iter().position(|other| *other == item).unwrap_or_else(|| {
        list.push(item);
        list.len() - 1
    })
}

/// Renders the HTML file. `report` is the report on the terminal.
pub fn render(summary: &Summary, report: &str, claim: &str, run: &Run) -> io::Result<String> {
    let names = Names::new(&run.history);
    let is_cut = run.history.len() > EVENTS_MAX;
    let events: Vec<_> = run.history.iter().filter(|event| !is_cut || !event.event.is_routine()).collect();
    let programs = lanes::of_programs(&events);
    let data = Data {
        folds_members: !programs.is_empty() && symptoms(run).iter().all(|symptom| symptom.spares_members(run)),
        programs,
        claim,
        summary,
        replay: summary.replay(),
        report,
        violations: violations(run, &events, &names),
        members: names.legend(),
        headline: convinces_most(&symptoms(run), run),
        is_cut,
        timeline: Timeline::new(&events, &names, &run.faults),
    };
    let mut compressed = GzEncoder::new(Vec::new(), Compression::default());
    compressed.write_all(&serde_json::to_vec(&data)?)?;
    let (before, after) = PAGE.split_once(DATA).expect("the page has a place for the data");
    Ok([before, &BASE64_STANDARD.encode(compressed.finish()?), after].concat())
}

/// The position of the last event whose sequence number is at most `sequence`.
fn place_of(events: &[&Stamped], sequence: u64) -> usize {
    events.partition_point(|event| event.sequence <= sequence).saturating_sub(1)
}

fn violations(run: &Run, events: &[&Stamped], names: &Names) -> Vec<Violation> {
    let last = run.history.last().map_or(0, |event| event.sequence);
    let violation = |symptom: &Symptom| {
        let event = place_of(events, symptom.event.map_or(last, |event| event.sequence));
        let checker = symptom.name().to_owned();
        match symptom.what {
            What::Abort(abort) => {
                let (subject, backtrace) = abort.text.split_once('\n').unwrap_or((&abort.text, ""));
                let (subject, backtrace) = (names.apply(subject), backtrace.to_owned());
                let story = if symptom.is_of_program(run) { story::of_programs(&run.history) } else { Vec::new() };
                let story = story.iter().map(|event| place_of(events, event.sequence)).collect();
                Violation { checker, event, subject, backtrace, story, ..Violation::default() }
            }
            What::Violation(_, violation) => {
                let story = story::of_violation(&run.history, violation);
                let [subject, expected, got] =
                    [&violation.subject, &violation.expected, &violation.got].map(|text| names.apply(text));
                let story = story.iter().map(|event| place_of(events, event.sequence)).collect();
                let calls = story::contradiction(&run.history, violation);
                let calls = calls.into_iter().map(|sequence| place_of(events, sequence)).collect();
                let drawing = violation.drawing.as_deref().unwrap_or_default().to_owned();
                Violation { checker, event, subject, expected, got, story, calls, drawing, ..Violation::default() }
            }
        }
    };
    symptoms(run).iter().map(violation).collect()
}

impl Timeline {
    fn new(events: &[&Stamped], names: &Names, stats: &[FaultStats]) -> Timeline {
        let (mut timeline, mut moment) = (Timeline::default(), Moment::default());
        let (mut calls, mut roles, mut rows) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let mut applied = BTreeMap::new();
        for stamped in events {
            let at = timeline.sequence.differences.len();
            let (subject, text) = describe::event(&stamped.event);
            timeline.sequence.push(stamped.sequence as i64);
            timeline.time.push((stamped.at.0 as i64 + 500) / 1_000);
            let subject = place(&mut timeline.subjects, subject.to_string());
            timeline.subject.push(subject as i64);
            timeline.text.push(&names.apply(&text));
            timeline.kind.push(kind(&stamped.event) as i64);
            if let Some(message) = moment.observe(stamped) {
                push(&mut timeline.messages, [place_of(events, message.sent_by), at]);
            }
            match &stamped.event {
                Event::Fault { fault, on, .. } => timeline.add_fault(at, fault, *on, stats),
                Event::Call { op, .. } => drop(calls.insert(*op, at)),
                Event::Return { op, outcome } => {
                    let outcome = match outcome {
                        Outcome::Ok(_) => 0,
                        Outcome::Failed(_) => 1,
                        Outcome::Unknown(_) => 2,
                    };
                    push(&mut timeline.calls, [calls.remove(op).unwrap_or(at), at, outcome]);
                }
                _ => {}
            }
            if let Some(number) = changed_node(&stamped.event)
                && let Some(node) = moment.node(number)
            {
                let role = (place(&mut timeline.roles, node.role), node.term as usize);
                if roles.insert(number, role) != Some(role) {
                    push(&mut timeline.role, [at, number.0, role.0, role.1]);
                }
                let index = node.applied() as usize;
                if applied.insert(number, index) != Some(index) {
                    push(&mut timeline.applied, [at, number.0, index]);
                }
                timeline.add_rows(at, number, node.rows(), rows.entry(number).or_default(), names);
            }
        }
        calls.into_values().for_each(|call| push(&mut timeline.calls, [call, 0, 2]));
        timeline
    }

    /// Records that a fault begins or ends.
    fn add_fault(&mut self, at: usize, text: &str, on: bool, stats: &[FaultStats]) {
        if !on {
            let begun = self.faults.iter_mut().rev().find(|fault| fault.text == text);
            return begun.into_iter().for_each(|fault| fault.end = at);
        }
        let name = describe::id_of_fault(text).rsplit_once('/').map_or(text, |(name, _)| name);
        let kind = stats.iter().find(|stats| stats.name == name).map_or(name, |stats| &stats.kind).to_owned();
        let nodes = describe::targets_of_fault(text).map(str::to_owned).collect();
        self.faults.push(Fault { begin: at, end: 0, text: text.to_owned(), kind, nodes });
    }

    /// Records each row of a node's state that has changed or disappeared. `known` holds the previous text of each row.
    fn add_rows(
        &mut self,
        at: usize,
        node: NodeNumber,
        rows: Vec<(&'static str, String)>,
        known: &mut BTreeMap<&'static str, String>,
        names: &Names,
    ) {
        let gone: Vec<_> = known.keys().copied().filter(|name| !rows.iter().any(|(other, _)| other == name)).collect();
        let gone = gone.into_iter().map(|name| (name, String::new()));
        for (name, text) in rows.into_iter().chain(gone) {
            if known.get(name).is_some_and(|old| *old == text) {
                continue;
            }
            let row = place(&mut self.rows, name);
            push(&mut self.state, [at, node.0, row]);
            self.state_text.push(&names.apply(&text));
            if text.is_empty() {
                known.remove(name)
            } else {
                known.insert(name, text)
            };
        }
    }
}

fn kind(event: &Event) -> Kind {
    match event {
        event if event.is_routine() => Kind::Heartbeat,
        Event::Call { request, .. } if !request.writes() => Kind::Read,
        _ => Kind::Other,
    }
}

/// The node whose state this event may change.
fn changed_node(event: &Event) -> Option<NodeNumber> {
    use detcd_core::event::NodeEvent::{Received, Sent};
    match event {
        Event::Node { event: Sent { .. } | Received { .. }, .. } => None,
        Event::Node { node, .. }
        | Event::Started { node, .. }
        | Event::Killed { node, .. }
        | Event::Exited { node, .. } => Some(*node),
        _ => None,
    }
}
