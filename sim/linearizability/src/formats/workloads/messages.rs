//! Histories of queues and of logs, as JSON lines and as Jepsen's events.
//!
//! A queue has `enqueue`, `dequeue` and `drain`. A log has `send`, `poll` and, in JSON lines, `drain`. Jepsen's and
//! Maelstrom's workload for Kafka wraps these in lists of steps, and one poll can read several keys:
//!
//! ```text
//! 0  :ok  :send  [[:send key [offset value]]]
//! 1  :ok  :poll  [[:poll {key [[offset value] [offset value]]}]]
//! ```
use std::{collections::BTreeMap, fmt};

use detcd_anomalies::{Atom, LogOp, QueueOp, Record};

use super::atoms::Form;
use crate::formats::{
    builder::history_of,
    edn,
    events::{Event, Phase},
    json_lines::{Fields, FromLine},
};
use crate::{excerpt::ParseError, history::History};

const ONLY_QUEUES: &str = "only `enqueue`, `dequeue` and `drain` in a history of queues";
const RECORDS: &str = "a list of pairs `[offset value]` as the messages of a log";
const LOG_STEPS: &str = "a list of steps, each `[:send key value]` or `[:poll {key [[offset value]]}]`";
/// A poll of Jepsen that has no answer, or no message.
const POLL: LogOp = LogOp::Poll { key: None, from: None, is_drain: false, records: None };

fn key_of(fields: &Fields) -> Result<Option<Atom>, ParseError> {
    if let Some(other) = fields.in_place_of("key", &["queue", "topic", "partition", "stream", "subject"]) {
        return Err(fields.line.expected(format!("the queue or the log in the field `key` instead of `{other}`")));
    }
    Form::of_field(fields, "key").present().map(Form::atom).transpose()
}

fn queue_call(function: &str, key: Option<Atom>, value: Form) -> Option<Result<QueueOp, ParseError>> {
    match function {
        "enqueue" => Some(value.atom().map(|message| QueueOp::Enqueue { key, message })),
        "dequeue" | "drain" => Some(Ok(QueueOp::Dequeue { key, is_drain: function == "drain", messages: None })),
        _ => None,
    }
}

fn queue_answer(called: &QueueOp, value: Form) -> Result<QueueOp, ParseError> {
    let mut answered = called.clone();
    if let QueueOp::Dequeue { is_drain, messages, .. } = &mut answered {
        // In Jepsen's histories a dequeue has one message, which may itself be a list.
        *messages = Some(if *is_drain || matches!(value, Form::Json(_, serde_json::Value::Array(_))) {
            value.atoms("a list of all messages as the value of a drain")?
        } else {
            Vec::from_iter(value.present().map(Form::atom).transpose()?)
        });
    }
    Ok(answered)
}

impl FromLine for QueueOp {
    fn called(fields: &Fields) -> Result<QueueOp, ParseError> {
        let op = queue_call(&fields.text("op")?, key_of(fields)?, Form::of_field(fields, "value"));
        op.ok_or_else(|| fields.line.expected(ONLY_QUEUES))?
    }

    fn answered(&self, fields: &Fields) -> Result<QueueOp, ParseError> {
        if self.reads() { queue_answer(self, Form::of_answer(fields)?) } else { Ok(self.clone()) }
    }

    fn reads(&self) -> bool {
        matches!(self, QueueOp::Dequeue { .. })
    }
}

pub fn queue_history(events: &[Event]) -> Result<History<QueueOp>, ParseError> {
    let operation = |event: &Event| {
        let value = Form::of_event(event.excerpt, event.value);
        let key = Form::of_event(event.excerpt, event.key).present().map(Form::atom).transpose()?;
        let called = queue_call(event.function, key, value).ok_or_else(|| event.excerpt.expected(ONLY_QUEUES))??;
        if event.phase == Phase::Ok { queue_answer(&called, value) } else { Ok(called) }
    };
    history_of(events, operation, |op| match op {
        QueueOp::Dequeue { key, is_drain, .. } => {
            QueueOp::Dequeue { key: key.clone(), is_drain: *is_drain, messages: None }
        }
        QueueOp::Enqueue { .. } => op.clone(),
    })
}

/// The steps of one call to a log. They need not be atomic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogCall(pub Vec<LogOp>);

impl LogCall {
    /// A call does not name the keys of its polls, so all of them become one.
    fn without_answer(&self) -> LogCall {
        let send = |step: &LogOp| match step {
            LogOp::Send { key, message, .. } => {
                Some(LogOp::Send { key: key.clone(), message: message.clone(), offset: None })
            }
            LogOp::Poll { .. } => None,
        };
        LogCall(self.0.iter().filter_map(send).chain(self.reads().then_some(POLL)).collect())
    }
}

impl fmt::Display for LogCall {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}", Vec::from_iter(self.0.iter().map(LogOp::to_string)).join(", "))
    }
}

fn records(value: Form) -> Result<Vec<Record>, ParseError> {
    let record = |pair: Form| match pair.list(RECORDS)?[..] {
        [offset, message] => Ok(Record { offset: offset.offset()?, message: message.atom()? }),
        _ => Err(pair.expected(RECORDS)),
    };
    value.list(RECORDS)?.into_iter().map(record).collect()
}

impl FromLine for LogCall {
    fn called(fields: &Fields) -> Result<LogCall, ParseError> {
        let key = key_of(fields)?;
        Ok(LogCall(vec![match &*fields.text("op")? {
            "send" => LogOp::Send { key, message: Form::of_field(fields, "value").atom()?, offset: None },
            op @ ("poll" | "drain") => {
                if let Some(other) = fields.in_place_of("from", &["offset", "start"]) {
                    return Err(fields
                        .line
                        .expected(format!("the first offset in the field `from` instead of `{other}`")));
                }
                let from = Form::of_field(fields, "from").present().map(Form::offset).transpose()?;
                LogOp::Poll { key, from, is_drain: op == "drain", records: None }
            }
            _ => return Err(fields.line.expected("only `send`, `poll` and `drain` in a history of logs")),
        }]))
    }

    fn answered(&self, fields: &Fields) -> Result<LogCall, ParseError> {
        let mut answered = self.clone();
        match &mut answered.0[0] {
            LogOp::Send { offset, .. } => {
                *offset = Form::of_field(fields, "offset").present().map(Form::offset).transpose()?;
            }
            LogOp::Poll { records: answer, .. } => *answer = Some(records(Form::of_answer(fields)?)?),
        }
        Ok(answered)
    }

    fn reads(&self) -> bool {
        self.0.iter().any(|step| matches!(step, LogOp::Poll { .. }))
    }
}

/// A consumer to which `:assign` has given its keys. Each of its polls continues where the previous one has ended.
/// After `:subscribe` that does not hold, because the store may move a key to another consumer and back.
#[derive(Default)]
struct Consumer {
    /// The next offset of each key that the consumer has read.
    positions: BTreeMap<Atom, u64>,
    /// Whether the last poll has no answer, so that it may have moved the positions.
    is_polling: bool,
}

/// Reads Jepsen's events. The calls that neither send nor poll only steer a consumer, and are left out.
pub fn log_history(events: &[Event]) -> Result<History<LogCall>, ParseError> {
    let mut consumers: BTreeMap<String, Consumer> = BTreeMap::new();
    let operation = |event: &Event| {
        match (event.function, event.phase) {
            ("send" | "poll" | "txn", _) => return log_call(event, consumers.get_mut(&event.process)),
            ("assign", Phase::Ok) => drop(consumers.insert(event.process.clone(), Consumer::default())),
            ("assign" | "subscribe" | "crash", _) => drop(consumers.remove(&event.process)),
            ("debug-topic-partitions", _) => {}
            _ => return Err(event.excerpt.expected("only :send, :poll, :assign and :subscribe in a history of logs")),
        }
        Ok(LogCall(Vec::new()))
    };
    let mut history = history_of(events, operation, LogCall::without_answer)?;
    history.calls.retain(|call| !call.op.0.is_empty());
    Ok(history)
}

fn log_call(event: &Event, consumer: Option<&mut Consumer>) -> Result<LogCall, ParseError> {
    if event.function == "txn" {
        return Err(event.excerpt.expected(":send or :poll; the transactions of a log are not read"));
    }
    let is_answer = event.phase == Phase::Ok;
    let mut unassigned = Consumer::default();
    let consumer = consumer.unwrap_or(&mut unassigned);
    let mut steps = Vec::new();
    for step in Form::of_event(event.excerpt, event.value).list(LOG_STEPS)? {
        let parts = step.list(LOG_STEPS)?;
        match (parts.first().and_then(|function| function.word()), &parts[..]) {
            (Some("send"), &[_, key, value]) => {
                let (offset, message) = match value.elements()?.as_deref() {
                    Some(&[offset, message]) => (offset.present().map(Form::offset).transpose()?, message),
                    _ => (None, value),
                };
                steps.push(LogOp::Send { key: Some(key.atom()?), message: message.atom()?, offset });
            }
            (Some("poll"), [_] | [_, _]) if !is_answer => steps.push(POLL),
            (Some("poll"), &[_, Form::Edn(by_key)]) => {
                let by_key = edn::fields(by_key).ok_or_else(|| step.expected(LOG_STEPS))??;
                let empty = LogOp::Poll { key: None, from: None, is_drain: false, records: Some(Vec::new()) };
                steps.extend(by_key.is_empty().then_some(empty));
                for [key, messages] in by_key {
                    steps.push(consumer.poll(Form::Edn(key).atom()?, records(Form::Edn(messages))?));
                }
            }
            _ => return Err(step.expected(LOG_STEPS)),
        }
    }
    let call = LogCall(steps);
    if call.reads() && std::mem::replace(&mut consumer.is_polling, !is_answer) && !is_answer {
        consumer.positions.clear();
    }
    Ok(if is_answer { call } else { call.without_answer() })
}

impl Consumer {
    fn poll(&mut self, key: Atom, records: Vec<Record>) -> LogOp {
        let from = match records.last() {
            Some(last) => self.positions.insert(key.clone(), last.offset.saturating_add(1)),
            None => self.positions.get(&key).copied(),
        };
        LogOp::Poll { key: Some(key), from, is_drain: false, records: Some(records) }
    }
}
