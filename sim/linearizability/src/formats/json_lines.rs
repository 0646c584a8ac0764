//! Reads histories with a JSON object on each line. At first, no key exists. The simulator writes a line for each
//! event:
//!
//! ```text
//! {"client":3,"call":17,"op":"put","key":"a","value":"b"}
//! {"return":17,"outcome":"ok"}
//! ```
//!
//! A call has these fields. Others do not matter, and a field that is missing counts as null.
//! - `client`: a number or a name, for reports. A client may have several open calls.
//! - `call`: the number or the name of the call. No other call in the file has it.
//! - `op`: `get`, `put`, `append`, `cas` or `delete`.
//! - `key`: a text.
//! - `value`: a text. Only for `put` and `append`.
//! - `from` and `to`: a text, or null for a key that does not exist. Only for `cas`.
//!
//! A return has these fields. A call without a return is pending.
//! - `return`: the number of the call.
//! - `outcome`: `ok`, `fail` if it certainly had no effect, or `unknown`.
//! - `value`: a text or null. Only for a `get` that is `ok`.
//! - `swapped`: true or false. Only for a `cas` that is `ok`. A `cas` that found another value is `ok`, too.
//!
//! `sets.rs` reads the ops `add` and `read` from lines of the same form, and `workloads` those of transactions,
//! queues and logs.
//!
//! Calls and returns may both have a `time`. Alternatively, each line may be a whole operation, with the fields of a
//! call and of a return, provided that the file has no separate return lines. In that form, `call` and `return` are
//! timestamps.
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::{
    builder::{Ending, HistoryBuilder, Place},
    events::OTHER_NAMES_OF_VALUE,
};
use crate::{
    excerpt::{Excerpt, ParseError},
    history::History,
    models::{KvAction, KvOp},
    time::Time,
};

/// The names of the fields that this format defines.
const NAMES: [&str; 10] = ["client", "call", "op", "key", "value", "from", "to", "return", "outcome", "swapped"];

/// The possible names of an event's time field, in upper or lower case.
const NAMES_OF_TIME: [&str; 9] =
    ["time", "timestamp", "@timestamp", "ts", "t", "time_s", "time_ms", "time_us", "time_ns"];
/// Names that people use by mistake for the field `from`. If they were ignored, a `cas` would seem to create its key.
const OTHER_NAMES_OF_FROM: [&str; 7] = ["old", "old_value", "expect", "expected", "prev", "previous", "compare"];
/// Names that people use by mistake for the field `to`. If they were ignored, a `cas` would seem to delete its key.
const OTHER_NAMES_OF_TO: [&str; 4] = ["value", "new", "new_value", "set"];

/// An operation that a line of JSON can describe.
pub trait FromLine: Sized {
    fn called(fields: &Fields) -> Result<Self, ParseError>;

    /// Returns the operation with the answer that the fields of its successful return give.
    fn answered(&self, fields: &Fields) -> Result<Self, ParseError>;

    /// Whether the field `value` belongs to the answer.
    fn reads(&self) -> bool;
}

/// Returns the field `op` of each line that has one.
pub fn ops(text: Excerpt) -> impl Iterator<Item = String> {
    text.lines().map_while(|line| Fields::of(line).ok()).filter_map(|fields| fields.text("op").ok())
}

/// Returns whether the lines are about sets: one of them adds an element, or answers a `read` with a list.
pub fn has_sets(text: Excerpt) -> bool {
    let has = |word: &str, is_it: &dyn Fn(&Fields) -> bool| {
        text.lines().any(|line| line.text.contains(word) && Fields::of(line).is_ok_and(|fields| is_it(&fields)))
    };
    let has_op = |name: &str| has(name, &|fields| fields.get("op").is_some_and(|op| op == name));
    has_op("add") || (has_op("read") && has("[", &|fields| fields.get("value").is_some_and(Value::is_array)))
}

pub fn parse_json_lines<O: FromLine>(text: Excerpt) -> Result<History<O>, ParseError> {
    let mut has_whole_lines = false;
    for line in text.lines() {
        let fields = Fields::of(line)?;
        if fields.has("return") && !fields.has("call") {
            return of_events(text);
        }
        has_whole_lines |= fields.tells_end();
    }
    if has_whole_lines { of_whole_lines(text) } else { of_events(text) }
}

fn of_events<O: FromLine>(text: Excerpt) -> Result<History<O>, ParseError> {
    let mut history = HistoryBuilder::new(false);
    // Track the open calls whose line also has fields of a return. `with_end` holds the calls with a `return` or an
    // `outcome`, and `with_answer` holds the gets with a `value`. Such a call is accepted only if a separate return
    // line with these fields follows.
    let mut with_end = BTreeMap::new();
    let mut with_answer = BTreeSet::new();
    for line in text.lines() {
        let fields = Fields::of(line)?;
        let place = Place { excerpt: line, time: fields.time() };
        if fields.has("call") {
            let client = fields.name("client")?;
            let id = fields.name("call")?;
            let op = O::called(&fields)?;
            if fields.tells_end() {
                with_end.insert(id.clone(), line);
            }
            let has_value = fields.get("value").is_some_and(|value| value != "");
            if has_value && op.reads() {
                with_answer.insert(id.clone());
            }
            history.call_once(place, &id, &client, op)?;
        } else if fields.has("op") && !fields.has("return") {
            return Err(
                line.expected("the field `call` with the number of the call, or `return` with that of an open call")
            );
        } else {
            let id = fields.name("return")?;
            with_end.remove(&id);
            let is_ok = fields.get("outcome").is_some_and(|outcome| outcome == "ok");
            if with_answer.remove(&id) && is_ok && !fields.fields.contains_key("value") {
                return Err(line.expected("the answer in the field `value` of this line, and not in that of its call"));
            }
            history.end(place, &id, |called| fields.ending(called))?;
        }
    }
    match with_end.into_values().min_by_key(|line| line.line) {
        Some(line) => Err(line.expected(
            "a line with the `return` of this call, as other calls have (write all operations in one line, \
             or all in two)",
        )),
        None => Ok(history.finish()),
    }
}

fn of_whole_lines<O: FromLine>(text: Excerpt) -> Result<History<O>, ParseError> {
    const ID: &str = "";
    let mut history = HistoryBuilder::new(true);
    for line in text.lines() {
        let fields = Fields::of(line)?;
        let [called, returned] = ["call", "return"].map(|name| fields.get(name));
        let place = |time: Option<&Value>| Place { excerpt: line, time: time.map(Time::of_json) };
        history.call(place(called), ID, &fields.name("client")?, O::called(&fields)?)?;
        if returned.is_some() || fields.has("outcome") {
            // Treat `return` as a time only if it has the same type as `call`. If `call` is a number and `return` a
            // string, the string is more likely the call's result.
            let time =
                returned.filter(|returned| called.is_some_and(|called| called.is_string() == returned.is_string()));
            history.end(place(time), ID, |called| fields.ending(called))?;
        } else {
            history.abandon(ID);
        }
    }
    Ok(history.finish())
}

pub struct Fields<'a> {
    pub line: Excerpt<'a>,
    fields: Map<String, Value>,
}

impl<'a> Fields<'a> {
    fn of(line: Excerpt<'a>) -> Result<Self, ParseError> {
        let Ok(Value::Object(fields)) = serde_json::from_str(line.text) else {
            return Err(line.expected("a JSON object on each line (`jq -c '.[]'` makes such lines from an array)"));
        };
        let fields = Fields { line, fields };
        fields.check_names()?;
        Ok(fields)
    }

    /// Returns the value of a field. Null counts as missing, because tables that were converted to JSON have null in
    /// the columns that a row does not use.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.fields.get(name).filter(|value| !value.is_null())
    }

    fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Returns whether the line says that its operation has ended. The outcome `unknown` does not count as an end.
    fn tells_end(&self) -> bool {
        self.has("return") || self.get("outcome").is_some_and(|outcome| outcome != "unknown" && outcome != "")
    }

    fn time(&self) -> Option<Time> {
        let named = |meant: &&str| {
            self.fields.iter().find(|(name, value)| name.eq_ignore_ascii_case(meant) && !value.is_null())
        };
        NAMES_OF_TIME.iter().find_map(named).map(|(_, value)| Time::of_json(value))
    }

    /// Detects a misnamed field. If the line lacks the field `meant`, returns the first name in `others` that it does
    /// have.
    pub fn in_place_of(&self, meant: &str, others: &[&'static str]) -> Option<&'static str> {
        others.iter().copied().find(|other| !self.fields.contains_key(meant) && self.has(other))
    }

    /// Refuses field names in the wrong case. `Value` is not an extra field but a misspelled `value`, which would count
    /// as missing.
    fn check_names(&self) -> Result<(), ParseError> {
        for name in self.fields.keys() {
            let meant = NAMES.iter().find(|meant| meant.eq_ignore_ascii_case(name) && *meant != name);
            if let Some(meant) = meant {
                return Err(self.line.expected(format!("the field `{meant}` instead of `{name}`")));
            }
        }
        Ok(())
    }

    fn action(&self) -> Result<KvAction, ParseError> {
        match self.text("op")?.as_str() {
            "get" => Ok(KvAction::Get { result: None }),
            "put" => Ok(KvAction::Put { value: self.text("value")? }),
            "append" => Ok(KvAction::Append { value: self.text("value")? }),
            "cas" if ["from", "to"].iter().all(|name| !self.fields.contains_key(*name)) => {
                Err(self.line.expected("the field `from` or `to`"))
            }
            "cas" => {
                for (meant, others) in [("from", &OTHER_NAMES_OF_FROM[..]), ("to", &OTHER_NAMES_OF_TO)] {
                    if let Some(other) = self.in_place_of(meant, others) {
                        return Err(self.line.expected(format!("the field `{meant}` instead of `{other}`")));
                    }
                }
                Ok(KvAction::Cas { from: self.text_or_null("from")?, to: self.text_or_null("to")?, swapped: None })
            }
            "delete" => Ok(KvAction::Delete),
            _ => Err(self.line.expected(
                "the op get, put, append, cas or delete, or in all calls the ops of a set (add, read), of lists (txn), \
                 of a queue (enqueue, dequeue, drain) or of a log (send, poll, drain)",
            )),
        }
    }

    fn ending<O: FromLine>(&self, called: &O) -> Result<Ending<O>, ParseError> {
        match self.text("outcome")?.as_str() {
            "ok" => called.answered(self).map(Ending::Answered),
            "fail" => Ok(Ending::NoEffect),
            "unknown" => Ok(Ending::Unknown),
            _ => Err(self.line.expected("the outcome ok, fail or unknown")),
        }
    }

    /// Returns the value of the field `name`, which identifies a client or a call by a string or a number.
    fn name(&self, name: &str) -> Result<String, ParseError> {
        let value = self.get(name);
        if let Some(Value::String(text)) = value {
            return Ok(text.replace(char::is_control, " "));
        }
        // Tables that were converted to JSON have `17.0` for 17.
        let whole =
            |number: f64| ((0.0..2f64.powi(53)).contains(&number) && number.fract() == 0.0).then_some(number as u64);
        let number = value.and_then(|value| value.as_u64().or_else(|| whole(value.as_f64()?)));
        number
            .map(|number| number.to_string())
            .ok_or_else(|| self.line.expected(format!("a name or a whole number below 2^64 in the field `{name}`")))
    }

    fn boolean(&self, name: &str) -> Result<bool, ParseError> {
        let value = self.fields.get(name).and_then(Value::as_bool);
        value.ok_or_else(|| self.line.expected(format!("true or false in the field `{name}`")))
    }

    pub fn text(&self, name: &str) -> Result<String, ParseError> {
        self.text_or_null(name)?.ok_or_else(|| self.line.expected(format!("a text in the field `{name}`")))
    }

    pub fn text_or_null(&self, name: &str) -> Result<Option<String>, ParseError> {
        match self.fields.get(name) {
            Some(Value::String(text)) => self.line.refuse_foreign_bytes_in(text).map(|()| Some(text.clone())),
            Some(Value::Null) | None => Ok(None),
            Some(_) => Err(self.line.expected(format!("a text in quotation marks or null in the field `{name}`"))),
        }
    }
}

impl FromLine for KvOp {
    fn called(fields: &Fields) -> Result<KvOp, ParseError> {
        Ok(KvOp { action: fields.action()?, key: fields.text("key")? })
    }

    fn answered(&self, fields: &Fields) -> Result<KvOp, ParseError> {
        let mut answered = self.clone();
        match &mut answered.action {
            KvAction::Get { result } => {
                if let Some(other) = fields.in_place_of("value", &OTHER_NAMES_OF_VALUE) {
                    return Err(fields.line.expected(format!(
                        "the answer in the field `value` instead of `{other}` (null if there is no key)"
                    )));
                }
                *result = Some(fields.text_or_null("value")?);
            }
            KvAction::Cas { swapped, .. } => *swapped = Some(fields.boolean("swapped")?),
            KvAction::Put { .. } | KvAction::Append { .. } | KvAction::Delete => {}
        }
        Ok(answered)
    }

    fn reads(&self) -> bool {
        matches!(self.action, KvAction::Get { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::described;

    fn parse(text: &str) -> Result<Vec<String>, ParseError> {
        parse_json_lines::<KvOp>(Excerpt { file: "h", line: 1, text }).map(|history| described(&history))
    }

    #[test]
    fn each_outcome_ends_a_call() {
        let text = r#"
{"client":3,"call":17,"op":"put","key":"a","value":"b\n"}
{"client":3,"call":18,"op":"get","key":"a"}
{"client":4,"call":19,"op":"cas","key":"a","from":null,"to":"c"}
{"return":18,"outcome":"ok","value":null}
{"return":17,"outcome":"unknown"}
{"return":19,"outcome":"ok","swapped":false}
{"client":4,"call":20,"op":"delete","key":"a"}
{"client":5,"call":21,"op":"append","key":"a","value":"x"}
{"client":6,"call":22,"op":"get","key":"a"}
{"return":20,"outcome":"fail"}
{"return":21,"outcome":"ok"}
"#;
        let history = r#"client 3: put a "b\n" (event 2, no return)
client 3: get a -> nil (events 3 to 5)
client 4: cas a nil to "c" -> not swapped (events 4 to 7)
client 5: append a "x" (events 9 to 12)
client 6: get a -> unknown (event 10, no return)
"#;
        let parsed = parse(text).unwrap();
        let shown: String = parsed.iter().map(|operation| format!("{operation}\n")).collect();
        assert_eq!(shown, history);
    }

    #[test]
    fn further_fields_do_not_matter_and_a_missing_one_is_null() {
        let text = r#"{"client":1,"call":1.0,"op":"get","key":"a","time":12.5,"node":{"name":"n1"},"return":null}
{"return":1,"outcome":"ok","revision":4,"call":null}
{"client":1,"call":2,"op":"cas","key":"a","to":"b"}
{"return":2,"outcome":"fail","value":"late"}"#;
        let parsed = parse(text).unwrap();
        assert_eq!(parsed[0], "client 1: get a -> nil (events 1 to 2)");
        assert_eq!(parsed.len(), 1, "the compare-and-set had no effect");
        let cas = parse(text.rsplit_once('\n').unwrap().0).unwrap().pop().unwrap();
        assert_eq!(cas, r#"client 1: cas a nil to "b" -> unknown (event 3, no return)"#);
    }

    #[test]
    fn errors_have_line_and_expectation() {
        #[track_caller]
        fn check(lines: &[&str], message: &str) {
            let error = parse(&lines.join("\n")).unwrap_err().to_string();
            assert!(error.starts_with(&format!("h:{message}")), "{error}");
        }
        let get = r#"{"client":1,"call":1,"op":"get","key":"a"}"#;
        let end = r#"{"return":1,"outcome":"ok","value":null}"#;
        check(&["{"], "1: expected a JSON object");
        check(&[r#"{"client":1}"#], "1: expected a name or a whole number below 2^64 in the field `return`");
        check(&[&get.replace(":1", ":1.5")], "1: expected a name or a whole number below 2^64 in the field `client`");
        check(&[&get.replace(":1", ":-1")], "1: expected a name or a whole number below 2^64 in the field `client`");
        check(&[&get.replace("get", "put")], "1: expected a text in the field `value`");
        check(&[&get.replace("get", "cas")], "1: expected the field `from` or `to`");
        check(&[&get.replace("get", "got")], "1: expected the op get, put");
        check(&[get, get], "2: expected no call with the id 1");
        check(&[get, end, get], "3: expected no call with the id 1");
        check(&[end], "1: expected an open call with the id 1");
        check(&[get, end, end], "3: expected an open call with the id 1");
        check(&[get, &end.replace("ok", "maybe")], "2: expected the outcome ok, fail or unknown");
        check(&[get, &end.replace("value", "Value")], "2: expected the field `value` instead of `Value`");
        check(&[get, &end.replace("null", "1")], "2: expected a text in quotation marks or null");
    }
}
