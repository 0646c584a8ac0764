//! Recognises histories of transactions, queues and logs, and checks them with `detcd-anomalies`.
mod atoms;
mod messages;
mod transactions;

use std::{collections::BTreeSet, fmt::Display};

use detcd_anomalies::{
    self as anomalies, Atom, Call, Claims, LogOp, QueueOp, RepeatedValue, Report, Step, Transaction,
};

use self::messages::LogCall;
use super::{
    events::Event,
    json_lines::{self, parse_json_lines},
};
use crate::{
    excerpt::{Excerpt, ParseError},
    history::{History, Order},
    judge::{Decision, Judgement, Options, judge_with},
    operation::Operation,
    verdict::{Located, Verdict},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    Transactions,
    Queues,
    Logs,
}

impl Workload {
    /// Recognises a workload by the first call that belongs to one. A drain may be of a queue or of a log.
    fn of_calls<S: AsRef<str>>(functions: impl Iterator<Item = S>) -> Option<Workload> {
        let mut fallback = None;
        for function in functions {
            match function.as_ref() {
                "txn" => return Some(Workload::Transactions),
                "enqueue" | "dequeue" => return Some(Workload::Queues),
                "send" | "poll" | "assign" | "subscribe" => return Some(Workload::Logs),
                "drain" | "crash" => fallback = Some(Workload::Queues),
                _ => return fallback,
            }
        }
        fallback
    }

    pub fn of_lines(text: Excerpt) -> Option<Workload> {
        Workload::of_calls(json_lines::ops(text))
    }

    pub fn of_events(events: &[Event]) -> Option<Workload> {
        Workload::of_calls(events.iter().map(|event| event.function))
    }

    /// Checks the events, or if there are none, the text as JSON lines.
    pub fn check(self, text: Excerpt, events: Option<&[Event]>, options: Options) -> Result<Judgement, ParseError> {
        if options.initial.is_some() {
            return Err(
                first_line(text).expected("no `--initial` for lists, queues and logs, which are empty at first")
            );
        }
        refuse_other_claims(text, Some(self), options.claims)?;
        match self {
            Workload::Transactions => check_transactions(
                text,
                &events.map_or_else(|| parse_json_lines(text), transactions::history)?,
                options,
            ),
            Workload::Queues => {
                check_queues(text, &events.map_or_else(|| parse_json_lines(text), messages::queue_history)?, options)
            }
            Workload::Logs => {
                check_logs(text, &events.map_or_else(|| parse_json_lines(text), messages::log_history)?, options)
            }
        }
    }
}

fn first_line(text: Excerpt) -> Excerpt {
    text.lines().next().unwrap_or(text)
}

/// Fails if the user claims something that a history of this workload cannot show.
pub fn refuse_other_claims(text: Excerpt, workload: Option<Workload>, claims: Claims) -> Result<(), ParseError> {
    let expected = if claims.isolation.is_some() && workload != Some(Workload::Transactions) {
        "transactions, because an isolation level is claimed (remove the claim to check other calls)"
    } else if claims.is_about_messages() && !matches!(workload, Some(Workload::Queues | Workload::Logs)) {
        "a queue or a log, because a delivery or a message order is claimed (remove the claim to check other calls)"
    } else {
        return Ok(());
    };
    Err(first_line(text).expected(expected))
}

fn check_transactions(
    text: Excerpt,
    history: &History<Transaction>,
    options: Options,
) -> Result<Judgement, ParseError> {
    let level = options.claims.isolation.unwrap_or_default();
    let check = |calls: &[_]| anomalies::check_transactions(calls, level);
    let judgement = judge_parts(text, history, Transaction::has_answer, options, std::slice::from_ref, check)?;
    let keys = history.calls.iter().flat_map(|call| &call.op.0).map(Step::key);
    Ok(completed(judgement, level, keys.map(Some)))
}

fn check_queues(text: Excerpt, history: &History<QueueOp>, options: Options) -> Result<Judgement, ParseError> {
    let promises = options.claims.promises();
    let has_answer = |op: &QueueOp| matches!(op, QueueOp::Dequeue { messages: Some(_), .. });
    let check = |calls: &[_]| anomalies::check_queue(calls, promises);
    let mut judgement = judge_parts(text, history, has_answer, options, std::slice::from_ref, check)?;
    // Where clients drain the queue, it is the last drain that shows a loss.
    let last_drain = history.calls.iter().rfind(|call| call.op.is_drain() && has_answer(&call.op));
    judgement.last_checked = last_drain.map_or(judgement.last_checked, |call| call.called.line);
    Ok(completed(judgement, promises, history.calls.iter().map(|call| call.op.key())))
}

fn check_logs(text: Excerpt, history: &History<LogCall>, options: Options) -> Result<Judgement, ParseError> {
    let promises = options.claims.promises();
    let has_answer = |call: &LogCall| call.0.iter().any(|step| matches!(step, LogOp::Poll { records: Some(_), .. }));
    let check = |calls: &[_]| anomalies::check_log(calls, promises);
    let judgement = judge_parts(text, history, has_answer, options, |call| &call.0[..], check)?;
    let sends = history.calls.iter().flat_map(|call| &call.op.0).filter(|step| matches!(step, LogOp::Send { .. }));
    Ok(completed(judgement, promises, sends.map(LogOp::key)))
}

fn completed<'a>(
    mut judgement: Judgement,
    claim: impl Display,
    keys: impl Iterator<Item = Option<&'a Atom>>,
) -> Judgement {
    judgement.counts.keys = keys.collect::<BTreeSet<_>>().len();
    Judgement { claim: Some(claim.to_string()), ..judgement }
}

/// Judges a history with `check`, which gets a call for each of the `parts` of an operation.
fn judge_parts<O: Clone + Display, P: Clone>(
    text: Excerpt,
    history: &History<O>,
    has_answer: fn(&O) -> bool,
    options: Options,
    parts: fn(&O) -> &[P],
    check: impl Fn(&[Call<P>]) -> Result<Report, RepeatedValue>,
) -> Result<Judgement, ParseError> {
    let decide = |order: Order, operations: &[Operation<O>]| {
        let mut calls = Vec::new();
        let mut origins = Vec::new();
        for (index, Call { client, op, called_at, outcome }) in history.placed(order, operations).enumerate() {
            calls.extend(parts(op).iter().map(|op| Call { client, op: op.clone(), called_at, outcome }));
            origins.resize(calls.len(), index);
        }
        let line = |call: usize| history.calls[origins[call]].called.line;
        let Report { anomalies, undecided, unverified, mut notes } =
            check(&calls).map_err(|error| text.line_at(line(error.call)).expected(error.expected))?;
        let suspects = anomalies.iter().take(1).flat_map(|it| &it.witnesses).map(|it| origins[it.call]).collect();
        let locate = |anomaly: anomalies::Anomaly| {
            let places = anomaly.witnesses.iter().map(|it| history.place(origins[it.call], order)).collect();
            Located { anomaly, places }
        };
        let verdict = match undecided {
            Some(why) => Verdict::Undecided { why: why.into() },
            None if anomalies.is_empty() => {
                notes.extend((unverified > 0).then(|| format!("acknowledged writes that no read has: {unverified}")));
                Verdict::Holds { unverified }
            }
            None => Verdict::Anomalies(anomalies.into_iter().map(locate).collect()),
        };
        Ok(Decision { verdict, suspects, notes })
    };
    judge_with(text, history, |_| None, has_answer, options, decide)
}
