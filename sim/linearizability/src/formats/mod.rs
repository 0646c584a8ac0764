//! Recognises the format of a history, reads it and checks it.
mod builder;
pub mod edn;
pub mod etcd_report;
pub mod events;
pub mod jepsen;
mod json;
mod json_lines;
mod locks;
pub mod porcupine;
mod sets;
pub mod text;
mod workloads;

use serde::Serialize;

use self::{
    edn::Forms,
    etcd_report::EtcdReport,
    events::{Event, Phase},
    json::Kind,
    workloads::{Workload, refuse_other_claims},
};
use crate::{
    excerpt::{Excerpt, ParseError},
    history::History,
    judge::{Judgement, Options, judge, judge_sets},
    models::{Kv, KvAsRead, KvOp, Locks, RegisterOp, Registers, Value},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    Jepsen,
    Porcupine,
    JsonLines,
    EtcdReport,
    /// The file has nothing that shows its format.
    Empty,
}

/// Checks a history of any format. `file` is its name in errors.
pub fn check_file(file: &str, text: &str, options: Options) -> Result<(Format, Judgement), ParseError> {
    let text = Excerpt { file, line: 1, text };
    match json::kind(text)? {
        Some(Kind::Lines) => Ok((Format::JsonLines, check_lines(text, options)?)),
        Some(Kind::Jepsen) => check_events(text, &events::of_json_records(&json::records_as_edn(text)?)?, options),
        Some(Kind::EtcdOperations) => {
            let mut report = EtcdReport::default();
            report.add_operations(file, text.text, None)?;
            Ok((Format::EtcdReport, report.check(file, options)?))
        }
        None if is_empty(text.text) => Ok((Format::Empty, check_events(text, &[], options)?.1)),
        None if edn::begins_with_map(text.text) => check_events(text, &events::of_records(text)?, options),
        None => match &events::of_lines(text)?[..] {
            [] => Err(text.lines().next().unwrap_or(text).expected(
                "a history: Jepsen's history.edn, history.txt or jepsen.log, Porcupine's test data, or a line of JSON \
                 such as `{\"client\":1,\"call\":1,\"op\":\"get\",\"key\":\"a\"}` for each event; other formats are \
                 not read",
            )),
            events => check_events(text, events, options),
        },
    }
}

fn check_lines(text: Excerpt, options: Options) -> Result<Judgement, ParseError> {
    if let Some(workload) = Workload::of_lines(text) {
        return workload.check(text, None, options);
    }
    refuse_other_claims(text, None, options.claims)?;
    if json_lines::has_sets(text) {
        return judge_sets(text, &json_lines::parse_json_lines(text)?, options);
    }
    check_keys(text, &json_lines::parse_json_lines(text)?, options.initial, options)
}

/// Checks the events. The calls decide what is checked: a [`Workload`], sets, locks, Porcupine's keys, or registers.
fn check_events(text: Excerpt, events: &[Event], options: Options) -> Result<(Format, Judgement), ParseError> {
    if let Some(workload) = Workload::of_events(events) {
        return Ok((Format::Jepsen, workload.check(text, Some(events), options)?));
    }
    if !events.is_empty() {
        refuse_other_claims(text, None, options.claims)?;
    }
    match events.iter().find(|event| event.phase == Phase::Invoke) {
        _ if is_of_sets(events) => Ok((Format::Jepsen, judge_sets(text, &sets::history(events)?, options)?)),
        Some(first) if events::LOCK_FUNCTIONS.contains(&first.function) => {
            if options.initial.is_some() {
                return Err(first.excerpt.expected("no `--initial` for a lock, which is free at first"));
            }
            Ok((Format::Jepsen, judge(text, &Locks, &locks::history(events)?, |op| op.has_answer, options)?))
        }
        // A table that was converted to JSON has null in its unused columns, so a nil key counts as no key.
        Some(Event { key: Some(key), .. }) if key.text != "nil" => {
            let initial = Some(options.initial.unwrap_or_default());
            Ok((Format::Porcupine, check_keys(text, &porcupine::history(events)?, initial, options)?))
        }
        _ => {
            let (pairs, history) = jepsen::history(events)?;
            let initial = options.initial.map_or(Ok(None), initial_of_register)?;
            let model = Registers { initial, has_versions: pairs.with_version };
            let has_answer = |op: &RegisterOp| *op != op.without_answer();
            Ok((Format::Jepsen, judge(text, &model, &history, has_answer, options)?))
        }
    }
}

/// A counter also has the function `:add`, but its reads return a number. If nothing was added, the reads of a set
/// still return a collection.
fn is_of_sets(events: &[Event]) -> bool {
    let mut values_read = events.iter().filter(|event| event.function == "read").filter_map(|event| event.value);
    let is_empty = |value: Excerpt| ["[]", "#{}", "()"].contains(&value.text);
    match events.iter().any(|event| event.function == "add") {
        true => values_read.all(|value| edn::integer(value.text).is_none()),
        false => events.iter().all(|event| event.function == "read") && values_read.any(is_empty),
    }
}

fn check_keys(
    text: Excerpt,
    history: &History<KvOp>,
    initial: Option<&str>,
    options: Options,
) -> Result<Judgement, ParseError> {
    let model = KvAsRead::new(Kv { initial: initial.map(str::to_owned) }, history.calls.iter().map(|call| &call.op));
    judge(text, &model, history, |op| *op != op.without_answer(), options)
}

fn initial_of_register(text: &str) -> Result<Value, ParseError> {
    let text = Excerpt { file: "the initial value", line: 1, text };
    match Forms::new(text).collect::<Result<Vec<_>, _>>()?[..] {
        [] => Ok(None),
        [form] => jepsen::value_of(form),
        _ => Err(text.expected("one value (put a text in quotation marks)")),
    }
}

/// Returns whether the text is blank, or an empty list.
fn is_empty(text: &str) -> bool {
    let text = text.trim();
    text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text).trim().is_empty()
}

/// Like [`check_file`], but returns only the verdict.
pub fn check_text(
    file: &str,
    text: &str,
    initial: Option<&str>,
    budget: Option<crate::search::Budget>,
) -> Result<(Format, crate::verdict::Verdict), ParseError> {
    let (format, judgement) = check_file(file, text, Options { initial, budget, ..Options::default() })?;
    Ok((format, judgement.verdict))
}
