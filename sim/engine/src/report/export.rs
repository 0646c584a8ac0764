//! Exports a run in the formats of other tools.
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
};

use detcd_history::{Body, Event, Outcome, Request, Stamped, Text};
use detcd_oracle::describe::{self, Subject, names::Names};
use serde_json::{Value, json};

use super::{
    calls::{self, KeyEvent},
    moment::{DOWN, Moment},
};

/// Writes a line of JSON for each event, with its number, its time in nanoseconds, its subject, and its description.
pub fn json_lines(out: &mut impl Write, history: &[Stamped]) -> io::Result<()> {
    let names = Names::new(history);
    for Stamped { at, sequence, event } in history {
        let (subject, text) = describe::event(event);
        let line = json!({
            "event": sequence,
            "time": at.0,
            "subject": subject.to_string(),
            "name": event.name(),
            "text": names.apply(&text),
        });
        writeln!(out, "{line}")?;
    }
    Ok(())
}

/// Writes a Jepsen history of a map of registers, in which `:value` is a pair of the key and its value. A deletion
/// writes `nil`.
///
/// A process has one open call at a time, and none after one with an unknown outcome, as Jepsen's checkers expect.
pub fn jepsen(out: &mut impl Write, history: &[Stamped]) -> io::Result<()> {
    let (mut free, mut next, mut processes, mut index) = (BTreeSet::new(), 0, BTreeMap::new(), 0);
    calls::for_each(history, |KeyEvent { at, number, request, end, .. }| {
        let process = processes.remove(number).or_else(|| free.pop_first()).unwrap_or_else(|| {
            next += 1;
            next - 1
        });
        let kind = match end {
            None => "invoke",
            Some((Outcome::Ok(_), body)) if took_effect(body) => "ok",
            Some((Outcome::Ok(_) | Outcome::Failed(_), _)) => "fail",
            Some((Outcome::Unknown(_), _)) => "info",
        };
        match kind {
            "invoke" => drop(processes.insert(*number, process)),
            "info" => {}
            _ => drop(free.insert(process)),
        }
        let (function, key, value) = jepsen_call(request, end.and_then(|(_, body)| body));
        let time = at.0;
        writeln!(
            out,
            "{{:index {index}, :time {time}, :process {process}, :type :{kind}, :f :{function}, :value [{key} {value}]}}"
        )?;
        index += 1;
        Ok(())
    })
}

/// Whether the call did what was asked. Only a compare-and-set can get an answer without taking effect.
fn took_effect(body: &Option<&Body>) -> bool {
    !matches!(body, Some(Body::Txn { succeeded: false, .. }))
}

/// Converts a call to Jepsen's `(function, key, value)`. The function is `read`, `write` or `cas`.
fn jepsen_call(request: &Request, body: Option<&Body>) -> (&'static str, String, String) {
    let text = |text: &str| Value::from(text).to_string();
    let value = |value: Option<&Text>| value.map_or("nil".into(), |value| text(value));
    match request {
        Request::Put(put) => ("write", text(&put.key), value(put.value.as_ref())),
        Request::Delete(delete) => ("write", text(&delete.keys.start), "nil".into()),
        Request::Range(range) => {
            let read = match body {
                Some(Body::Range { kvs, .. }) => value(kvs.first().map(|kv| &kv.value)),
                _ => "nil".into(),
            };
            ("read", text(&range.keys.start), read)
        }
        Request::Txn(txn) => {
            let (key, from, to) = txn.as_compare_and_set().expect("other transactions become other calls");
            ("cas", text(key), format!("[{} {}]", value(from), text(to)))
        }
        _ => {
            unreachable!("these are left out")
        }
    }
}

/// Writes Chromium's trace format, which Perfetto opens. Each member is a process with its roles, events and faults,
/// and one more process has the clients' calls.
pub fn perfetto(out: &mut impl Write, history: &[Stamped]) -> io::Result<()> {
    const CLIENTS: usize = 1_000;
    let (names, mut moment, mut trace) = (Names::new(history), Moment::default(), Trace::default());
    let (mut roles, mut calls, mut faults) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    trace.name("process_name", CLIENTS, 0, "clients");
    for stamped in history {
        let now = micros(stamped);
        moment.observe(stamped);
        match &stamped.event {
            Event::Call { op, .. } => drop(calls.insert(*op, (now, names.apply(&describe::event(&stamped.event).1)))),
            Event::Return { op, .. } => {
                let called = calls.remove(op);
                called.into_iter().for_each(|(begin, text)| trace.overlapping(&text, CLIENTS, begin, now));
            }
            Event::Fault { fault, on: true, .. } => drop(faults.insert(fault.clone(), now)),
            Event::Fault { fault, on: false, .. } => {
                let begin = faults.remove(fault).unwrap_or(now);
                describe::nodes_of_fault(fault).for_each(|node| trace.overlapping(fault, node.0, begin, now));
            }
            event => {
                let (Subject::Node(number), text) = describe::event(event) else { continue };
                if !event.is_routine() {
                    let text = names.apply(&text);
                    trace.push(json!({ "ph": "i", "s": "t", "name": text, "pid": number.0, "tid": 1, "ts": now }));
                }
                let Some(node) = moment.node(number) else { continue };
                let role = if node.role == DOWN { DOWN.into() } else { format!("{} {}", node.role, node.term) };
                let is_new = roles.get(&number).is_none_or(|(_, known): &(f64, String)| *known != role);
                let ended = if is_new { roles.insert(number, (now, role)) } else { None };
                ended.into_iter().for_each(|(begin, known)| trace.span(&known, number.0, begin, now));
            }
        }
    }
    // Close the spans that were still open at the end of the run.
    let end = history.last().map_or(0.0, micros);
    for (fault, begin) in faults {
        describe::nodes_of_fault(&fault).for_each(|node| trace.overlapping(&fault, node.0, begin, end));
    }
    calls.into_values().for_each(|(begin, text)| trace.overlapping(&text, CLIENTS, begin, end));
    for (number, (begin, role)) in roles {
        trace.span(&role, number.0, begin, end);
        trace.name("process_name", number.0, 0, &number.to_string());
        trace.name("thread_name", number.0, 0, "role");
        trace.name("thread_name", number.0, 1, "events");
    }
    serde_json::to_writer(out, &json!({ "traceEvents": trace.events })).map_err(io::Error::from)
}

fn micros(stamped: &Stamped) -> f64 {
    stamped.at.0 as f64 / 1e3
}

#[derive(Default)]
struct Trace {
    events: Vec<Value>,
}

impl Trace {
    fn push(&mut self, event: Value) {
        self.events.push(event);
    }

    fn name(&mut self, what: &str, process: usize, thread: u64, name: &str) {
        let args = json!({ "name": name });
        self.push(json!({ "ph": "M", "name": what, "pid": process, "tid": thread, "args": args }));
    }

    /// Adds a span to the process's first thread. Such spans must not overlap.
    fn span(&mut self, name: &str, process: usize, from: f64, to: f64) {
        self.push(json!({ "ph": "X", "name": name, "pid": process, "tid": 0, "ts": from, "dur": to - from }));
    }

    /// Adds a span that may overlap others.
    fn overlapping(&mut self, name: &str, process: usize, from: f64, to: f64) {
        let id = self.events.len();
        for (phase, time) in [("b", from), ("e", to)] {
            self.push(
                json!({ "ph": phase, "cat": "span", "id": id, "name": name, "pid": process, "tid": 0, "ts": time }),
            );
        }
    }
}
