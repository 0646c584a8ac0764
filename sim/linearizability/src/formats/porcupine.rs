//! Reads Porcupine's key-value histories, in which the initial value of every key is the empty string.
//!
//! ```text
//! {:process 0, :type :invoke, :f :append, :key "7", :value "x 0 0 y"}
//! {:process 0, :type :ok, :f :append, :key "7", :value "x 0 0 y"}
//! ```
//!
//! `:f` is `:get`, `:put` or `:append`. A `:get` is called with the value `nil`.
use super::{
    builder::history_of,
    edn,
    events::{Event, Phase},
};
use crate::{
    excerpt::{Excerpt, ParseError},
    history::History,
    models::{KvAction, KvOp},
};

pub fn history(events: &[Event]) -> Result<History<KvOp>, ParseError> {
    history_of(events, operation, KvOp::without_answer)
}

fn operation(event: &Event) -> Result<KvOp, ParseError> {
    let text = |field: &str, form: Option<Excerpt>| {
        let form = form.ok_or_else(|| event.excerpt.expected(format!("a text in the field `:{field}`")))?;
        edn::text(form)
    };
    let key = text("key", event.key)?;
    let action = match event.function {
        "get" if event.phase == Phase::Ok => KvAction::Get { result: Some(Some(text("value", event.value)?)) },
        "get" => KvAction::Get { result: None },
        "put" => KvAction::Put { value: text("value", event.value)? },
        "append" => KvAction::Append { value: text("value", event.value)? },
        _ => return Err(event.excerpt.expected("the function :get, :put or :append")),
    };
    Ok(KvOp { key, action })
}
