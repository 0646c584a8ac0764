//! Histories of Jepsen: one register, or one for each key.
//!
//! - `:read` returns a value. `:write` has a value, and `:cas` a pair `[from to]`.
//! - `jepsen.independent` puts each value in a pair with its key: `[7 [from to]]`.
//! - Jepsen's test of etcd puts each value in a pair with its version, which a call does not know: `[7 [nil [from
//!   to]]]`.
//!
//! The calls show which of these pairs a history uses. `:fail` says that an operation had no effect, but not why. So a
//! `:cas` that fails says nothing about the value.
use std::{collections::BTreeMap, sync::Arc};

use super::{
    builder::history_of,
    edn,
    events::{Event, Phase},
};
use crate::{
    excerpt::{Excerpt, ParseError},
    history::History,
    models::{Answer, RegisterAction, RegisterOp, Value},
};

/// Describes the pairs in which a history wraps each value: `[key value]`, `[version value]`, both or neither.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pairs {
    pub with_key: bool,
    pub with_version: bool,
}

impl Pairs {
    /// Detects which pairs the history wraps its values in. The call of the first read shows that clearly, because its
    /// innermost value is always nil. If there are no reads, the first compare-and-set is used.
    pub fn of(events: &[Event]) -> Pairs {
        let call = |function| {
            let mut calls = events.iter().filter(|event| event.phase == Phase::Invoke);
            calls.find(|event| event.function == function)
        };
        let is_cas = |form: Excerpt<'_>| edn::pair(form).is_some_and(|[_, to]| edn::pair(to).is_none());
        match (call("read"), call("cas")) {
            (Some(read), _) => Pairs::around(read.value, |form| edn::pair(form).is_none()),
            (None, Some(cas)) => Pairs::around(cas.value, is_cas),
            // The history has only writes. Without reads, every order of the writes is valid, so detecting the pairs
            // matters only if the answers include versions.
            (None, None) => {
                let value = call("write").and_then(|write| write.value);
                let lacks_version =
                    |form: Excerpt<'_>| edn::pair(form).is_some_and(|[version, _]| version.text == "nil");
                let with_key = value.and_then(edn::pair).is_some_and(|[_, inner]| lacks_version(inner));
                Pairs { with_key, with_version: with_key || value.is_some_and(lacks_version) }
            }
        }
    }

    fn around(form: Option<Excerpt>, is_value: impl Fn(Excerpt) -> bool) -> Pairs {
        let Some([first, second]) = form.filter(|form| !is_value(*form)).and_then(edn::pair) else {
            return Pairs::default();
        };
        let has_both = !is_value(second);
        let has_version = first.text == "nil";
        Pairs { with_key: has_both || !has_version, with_version: has_both || has_version }
    }

    /// Parses the operation of a call event or a return event.
    fn operation(self, event: &Event) -> Result<RegisterOp, ParseError> {
        let is_answer = event.phase == Phase::Ok;
        let mut key = None;
        let mut version = None;
        let mut value = event.value;
        if self.with_key {
            let pair = value.and_then(edn::pair);
            let pair = pair.ok_or_else(|| event.excerpt.expected("a pair `[key value]`, as other calls have"))?;
            key = Some(edn::canonical(pair[0])?.into());
            value = Some(pair[1]);
        }
        if self.with_version {
            let pair = value.and_then(edn::pair);
            let pair = pair.ok_or_else(|| event.excerpt.expected("a pair `[version value]`, as other calls have"))?;
            version = version_of(event, pair[0])?.filter(|_| is_answer);
            value = Some(pair[1]);
        }
        let action = match event.function {
            "read" if is_answer => RegisterAction::Read { result: Some(value.map_or(Ok(None), value_of)?) },
            // A value in the call of a read is ignored, because Knossos's `history/complete` copies the result there.
            "read" => RegisterAction::Read { result: None },
            "write" => {
                let value = value.ok_or_else(|| event.excerpt.expected("a value to write"))?;
                RegisterAction::Write { value: value_of(value)? }
            }
            "cas" => {
                let pair = value.and_then(edn::pair);
                let [from, to] = pair.ok_or_else(|| event.excerpt.expected("a pair `[from to]`"))?;
                RegisterAction::Cas { from: value_of(from)?, to: value_of(to)?, swapped: is_answer.then_some(true) }
            }
            _ => {
                let expected = "the function :read, :write or :cas of a register; histories of counters, banks and \
                                the like are not read";
                return Err(event.excerpt.expected(expected));
            }
        };
        Ok(RegisterOp { key, action, version })
    }
}

fn version_of(event: &Event, version: Excerpt) -> Result<Answer<u64>, ParseError> {
    if version.text == "nil" {
        return Ok(None);
    }
    let number = edn::integer(version.text).and_then(|number| u64::try_from(number).ok());
    number.map(Some).ok_or_else(|| event.excerpt.expected(format!("a version instead of `{}`", version.text)))
}

pub fn value_of(form: Excerpt) -> Result<Value, ParseError> {
    Ok(Some(edn::canonical(form)?).filter(|value| value != "nil").map(Arc::from))
}

/// Refuses a history that gives its keys in any other way than as `[key value]` pairs. Such keys would be dropped or
/// mistaken for values, and all keys would become one register.
fn refuse_other_keys(events: &[Event]) -> Result<(), ParseError> {
    const ADVICE: &str =
        "for a register for each key, write every value as `[key value]`, and `[key nil]` in the call of a read";
    let mut called_with = BTreeMap::new();
    for event in events {
        if event.key.is_some_and(|key| key.text != "nil") && matches!(event.phase, Phase::Invoke | Phase::Ok) {
            return Err(event.excerpt.expected(format!("no `:key`, as the first event has none ({ADVICE})")));
        }
        let Some(value) = event.value.filter(|_| event.function == "read") else { continue };
        if event.phase == Phase::Invoke {
            called_with.insert(&event.process, value.text);
        } else if let Some(called) = called_with.remove(&event.process).filter(|called| *called != "nil") {
            let is_in_pair = edn::pair(value).is_some_and(|[first, _]| first.text == called);
            if event.phase == Phase::Ok && (is_in_pair || event.has_more && value.text == called) {
                return Err(event.excerpt.expected(format!("only the value that was read ({ADVICE})")));
            }
        }
    }
    Ok(())
}

pub fn history(events: &[Event]) -> Result<(Pairs, History<RegisterOp>), ParseError> {
    refuse_other_keys(events)?;
    let pairs = Pairs::of(events);
    let history = history_of(events, |event| pairs.operation(event), RegisterOp::without_answer)?;
    Ok((pairs, history))
}
