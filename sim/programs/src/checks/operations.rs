//! Reads the marks with which programs print a history: one JSON object for each call to a store, and one for its end.
//!
//! The objects are those that `check-history` reads, either as JSON lines or as Jepsen's records. Each process numbers
//! its calls by itself, so the numbers are replaced here by ones that are unique in the run. A process that
//! starts again counts as a new client, because some isolation levels and message orders are promised to each client.
use std::{collections::BTreeMap, time::Duration};

use detcd_history::{OperationPhase, ProgramEvent};
use detcd_world::executor::SimTime;
use serde_json::{Map, Value};

const FORM: &str =
    r#"a JSON object such as {"call":1,"op":"put","key":"a","value":"b"} or {"return":1,"outcome":"ok"}"#;
/// The fields that a report shows of a call and of its end.
const SHOWN: [&str; 8] = ["op", "f", "key", "value", "from", "to", "swapped", "offset"];
/// A report shows only the length of a longer list.
const ELEMENTS_SHOWN: usize = 8;

#[derive(Default)]
pub struct Operations {
    /// The calls without an end, by their machine and by the id that their process has given them.
    open: BTreeMap<(String, String), Call>,
    last_number: u64,
    /// The number of processes that have ended on each machine.
    ended: BTreeMap<String, u64>,
}

#[derive(Clone, Copy)]
struct Call {
    number: u64,
    at: Duration,
    is_read: bool,
}

impl Operations {
    /// Turns a mark into an event.
    ///
    /// # Errors
    /// The error says what was expected instead.
    pub fn read(&mut self, machine: &str, mark: &str) -> Result<ProgramEvent, String> {
        let mut fields: Map<String, Value> = serde_json::from_str(mark).map_err(|_| FORM.to_owned())?;
        let (id_field, phase) = kind_of(&fields)?;
        let id = &fields[id_field];
        let key = (machine.to_owned(), name(id));
        let now = SimTime::current().now();
        let Call { number, is_read, .. } = if phase == OperationPhase::Called {
            self.last_number += 1;
            let call = Call { number: self.last_number, at: now, is_read: reads(&fields) };
            match self.open.insert(key, call) {
                Some(_) => return Err(format!("an end of the open call {id} before its id is used again")),
                None => call,
            }
        } else {
            match self.open.remove(&key) {
                None => return Err(format!("an earlier line with which this process has begun the call {id}")),
                Some(call) if call.at == now => {
                    return Err("the line of a call to be printed before the call is made; flush each line".into());
                }
                Some(call) => call,
            }
        };
        let text = describe(&fields, phase, is_read);
        if id_field != "process" {
            fields.insert(id_field.into(), number.into());
        }
        if id_field != "return" {
            let field = if id_field == "call" { "client" } else { "process" };
            let client = self.client(machine, fields.get(field));
            fields.insert(field.into(), client.into());
        }
        // Only the order of the lines counts, and Jepsen's indexes of different processes would contradict it.
        fields.remove("index");
        let line = Value::from(fields).to_string().into();
        Ok(ProgramEvent::Operation { number, phase, is_read, text: text.into(), line })
    }

    /// Returns a name such as `db-1`, or `db-1/7 (start 2)` for the client 7 of the machine's second process.
    fn client(&self, machine: &str, own: Option<&Value>) -> String {
        let own = own.filter(|own| !own.is_null()).map_or(String::new(), |own| format!("/{}", name(own)));
        let start = self.ended.get(machine).map_or(String::new(), |ended| format!(" (start {})", ended + 1));
        format!("{machine}{own}{start}")
    }

    /// Leaves the open calls of a machine without an end, because its process has ended.
    pub fn ended(&mut self, machine: &str) {
        self.open.retain(|(other, _), _| other != machine);
        *self.ended.entry(machine.to_owned()).or_default() += 1;
    }
}

fn name(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns whether a call reads. A transaction does if one of its steps does.
fn reads(fields: &Map<String, Value>) -> bool {
    let is_read = |op: &Value| matches!(op.as_str(), Some("get" | "read" | "r" | "dequeue" | "poll" | "drain"));
    match fields.get("op").or(fields.get("f")) {
        Some(op) if op != "txn" => is_read(op),
        _ => fields.get("value").and_then(Value::as_array).is_some_and(|steps| steps.iter().any(|it| is_read(&it[0]))),
    }
}

/// Returns the field that identifies the call, and whether the line begins the call or how it ends it.
fn kind_of(fields: &Map<String, Value>) -> Result<(&'static str, OperationPhase), String> {
    let has = |name| fields.get(name).is_some_and(|value| !value.is_null());
    let word = |name| fields.get(name).and_then(Value::as_str).unwrap_or_default();
    let (id_field, outcome) = match [has("call"), has("return"), has("process")] {
        [true, true, _] => return Err("one line before the call is made, and another one when it has ended".into()),
        [true, ..] => return Ok(("call", OperationPhase::Called)),
        [_, true, _] => ("return", word("outcome")),
        [.., true] if word("type") == "invoke" => return Ok(("process", OperationPhase::Called)),
        [.., true] => ("process", word("type")),
        _ => return Err(FORM.into()),
    };
    match (id_field, outcome) {
        (_, "ok") => Ok((id_field, OperationPhase::Succeeded)),
        (_, "fail") => Ok((id_field, OperationPhase::Failed)),
        ("return", "unknown") | ("process", "info") => Ok((id_field, OperationPhase::Unknown)),
        ("return", _) => Err("the outcome ok, fail or unknown".into()),
        _ => Err("the type invoke, ok, fail or info".into()),
    }
}

/// Describes a call, such as `put a "b"`, or its end, such as `ok "b"`.
fn describe(fields: &Map<String, Value>, phase: OperationPhase, is_read: bool) -> String {
    let error =
        fields.get("error").filter(|error| !error.is_null()).map_or(String::new(), |error| format!(" ({error})"));
    let (first, names) = match phase {
        OperationPhase::Called => (None, &SHOWN[..]),
        OperationPhase::Succeeded if is_read && !fields.contains_key("value") => {
            return "ok without the field `value`, which means that there is none".into();
        }
        OperationPhase::Succeeded => (Some("ok".to_owned()), &SHOWN[3..]),
        OperationPhase::Failed => return format!("it has had no effect{error}"),
        OperationPhase::Unknown => return format!("its outcome is unknown{error}"),
    };
    let show = |name: &&str| {
        Some(match (*name, fields.get(*name)?) {
            ("op" | "f" | "key", Value::String(word)) => word.clone(),
            ("key" | "value", Value::Null) if phase == OperationPhase::Called => return None,
            (_, Value::Array(list)) if list.len() > ELEMENTS_SHOWN => format!("with {} elements", list.len()),
            ("from" | "to" | "swapped", value) => format!("{name} {value}"),
            (_, value) => value.to_string(),
        })
    };
    first.into_iter().chain(names.iter().filter_map(show)).collect::<Vec<_>>().join(" ")
}
