//! Recognises the format of a history, reads it and checks it.
mod builder;
pub mod edn;
pub mod events;
pub mod jepsen;
mod json_lines;
pub mod porcupine;
pub mod text;

use serde::Serialize;

use self::{edn::Forms, events::Event};
use crate::{
    excerpt::{Excerpt, ParseError},
    judge::{Judgement, Options, judge},
    models::{Kv, KvOp, RegisterOp, Registers, Value},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Format {
    Jepsen,
    Porcupine,
    JsonLines,
    /// The file has nothing that shows its format.
    Empty,
}

/// Searches a history for a linearization. `file` is its name in errors.
pub fn check_file(file: &str, text: &str, options: Options) -> Result<(Format, Judgement), ParseError> {
    let text = Excerpt { file, line: 1, text };
    let has_answer = |op: &KvOp| *op != op.without_answer();
    if is_json(text.text) {
        let model = Kv { initial: options.initial.map(str::to_owned) };
        let history = json_lines::parse_json_lines(text)?;
        return Ok((Format::JsonLines, judge(text, &model, &history, has_answer, options)?));
    }
    let is_empty = is_empty(text.text);
    let is_edn = is_empty || edn::begins_with_map(text.text);
    let events = if is_edn { events::of_records(text)? } else { events::of_lines(text)? };
    match events.first() {
        None if !is_edn => Err(text.lines().next().unwrap_or(text).expected(
            "a history: Jepsen's history.edn, history.txt or jepsen.log, Porcupine's test data, or a line of JSON \
             such as `{\"client\":1,\"call\":1,\"op\":\"get\",\"key\":\"a\"}` for each event",
        )),
        Some(Event { key: Some(_), .. }) => {
            let model = Kv { initial: Some(options.initial.unwrap_or_default().to_owned()) };
            Ok((Format::Porcupine, judge(text, &model, &porcupine::history(&events)?, has_answer, options)?))
        }
        _ => {
            let (pairs, history) = jepsen::history(&events)?;
            let initial = options.initial.map_or(Ok(None), initial_of_register)?;
            let model = Registers { initial, has_versions: pairs.with_version };
            let has_answer = |op: &RegisterOp| *op != op.without_answer();
            let format = if is_empty { Format::Empty } else { Format::Jepsen };
            Ok((format, judge(text, &model, &history, has_answer, options)?))
        }
    }
}

fn initial_of_register(text: &str) -> Result<Value, ParseError> {
    let text = Excerpt { file: "the initial value", line: 1, text };
    match Forms::new(text).collect::<Result<Vec<_>, _>>()?[..] {
        [] => Ok(None),
        [form] => jepsen::value_of(form),
        _ => Err(text.expected("one value (put a text in quotation marks)")),
    }
}

/// Whether the text is blank, or an empty list.
fn is_empty(text: &str) -> bool {
    let text = text.trim();
    text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text).trim().is_empty()
}

/// Whether the text begins with an object of JSON, perhaps in an array.
fn is_json(text: &str) -> bool {
    let text = text.trim_start().trim_start_matches('[').trim_start();
    text.strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with('"'))
}

/// Like [`check_file`], but returns only the verdict.
pub fn check_text(
    file: &str,
    text: &str,
    initial: Option<&str>,
    budget: Option<crate::search::Budget>,
) -> Result<(Format, crate::verdict::Verdict), ParseError> {
    let (format, judgement) = check_file(file, text, Options { initial, budget, order: None })?;
    Ok((format, judgement.verdict))
}
