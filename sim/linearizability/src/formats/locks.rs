//! Histories of Jepsen with `:acquire` and `:release`: one lock, or one for each key.
//!
//! A key is in the field `:key`, or in the pair `[key nil]` of `jepsen.independent`. The value of an answer, such as a
//! fencing token, is not checked.
use std::collections::BTreeMap;

use super::{
    builder::history_of,
    edn,
    events::{Event, LOCK_FUNCTIONS, Phase},
};
use crate::{excerpt::ParseError, history::History, models::LockOp};

pub fn history(events: &[Event]) -> Result<History<LockOp>, ParseError> {
    let mut first = None;
    let mut called_keys = BTreeMap::new();
    let operation = |event: &Event| {
        if !LOCK_FUNCTIONS.contains(&event.function) {
            return Err(event.excerpt.expected("the function :acquire or :release of a lock, as the first call has"));
        }
        if event.phase == Phase::Invoke {
            let (key, value) = key_and_value(event)?;
            // All calls must have the same value. Different values could name either clients or locks, and the verdict
            // would depend on which of the two is meant.
            if *first.get_or_insert_with(|| (key.is_some(), value.clone())) != (key.is_some(), value) {
                return Err(event.excerpt.expected(
                    "the same value in all calls (for one lock write nil, and for a lock for each key `[key nil]`)",
                ));
            }
            called_keys.insert(event.process.clone(), key.map(Into::into));
        }
        let key = called_keys.get(&event.process).cloned().flatten();
        Ok(LockOp { key, acquires: event.function == "acquire", has_answer: event.phase == Phase::Ok })
    };
    history_of(events, operation, LockOp::without_answer)
}

fn key_and_value(call: &Event) -> Result<(Option<String>, String), ParseError> {
    let pair = call.value.and_then(edn::pair).filter(|[_, value]| value.text == "nil");
    let (key, value) = match (call.key.filter(|key| key.text != "nil"), pair) {
        (None, Some([key, _])) => (Some(key), None),
        (key, _) => (key, call.value),
    };
    Ok((key.map(edn::canonical).transpose()?, value.map_or(Ok("nil".to_owned()), edn::canonical)?))
}
