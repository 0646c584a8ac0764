//! Histories of sets, as JSON lines and as Jepsen's events. An add has one element, and a read returns all of them:
//!
//! ```text
//! {"client":3,"call":17,"op":"add","value":5}
//! {"return":17,"outcome":"ok"}
//! {"client":3,"call":18,"op":"read"}
//! {"return":18,"outcome":"ok","value":[5]}
//! ```
//!
//! In JSON lines, `key` may name one of several sets. An element is a text or a number, and `5` is the same as `"5"`,
//! because many stores return a number as a text.
use serde_json::Value;

use super::{
    builder::history_of,
    edn,
    events::{Event, OTHER_NAMES_OF_VALUE, Phase},
    json_lines::{Fields, FromLine},
};
use crate::{
    excerpt::{Excerpt, ParseError},
    history::History,
    models::set::{SetAction, SetOp},
};

const ELEMENTS: &str = "a list of all elements as the value of a read";

impl FromLine for SetOp {
    fn called(fields: &Fields) -> Result<SetOp, ParseError> {
        let action = match fields.text("op")?.as_str() {
            "add" => SetAction::Add { element: element(fields.line, fields.get("value").unwrap_or(&Value::Null))? },
            "read" => SetAction::Read { elements: None },
            _ => return Err(fields.line.expected("the op add or read, because this is a history of sets")),
        };
        Ok(SetOp { key: fields.text_or_null("key")?, action })
    }

    fn answered(&self, fields: &Fields) -> Result<SetOp, ParseError> {
        if !self.reads() {
            return Ok(self.clone());
        }
        if let Some(other) = fields.in_place_of("value", &OTHER_NAMES_OF_VALUE) {
            return Err(fields.line.expected(format!("the elements in the field `value` instead of `{other}`")));
        }
        let list = fields.get("value").and_then(Value::as_array).ok_or_else(|| fields.line.expected(ELEMENTS))?;
        let elements = list.iter().map(|value| element(fields.line, value)).collect::<Result<_, _>>()?;
        Ok(SetOp { key: self.key.clone(), action: SetAction::Read { elements: Some(elements) } })
    }

    fn reads(&self) -> bool {
        matches!(self.action, SetAction::Read { .. })
    }
}

fn element(line: Excerpt, value: &Value) -> Result<String, ParseError> {
    match value {
        Value::String(text) => line.refuse_foreign_bytes_in(text).map(|()| text.clone()),
        Value::Number(number) => Ok(number.to_string()),
        _ => Err(line.expected("a text or a number as each element in the field `value`")),
    }
}

/// Reads Jepsen's events of one set.
pub fn history(events: &[Event]) -> Result<History<SetOp>, ParseError> {
    let operation = |event: &Event| {
        let value = |what| event.value.filter(|value| value.text != "nil").ok_or_else(|| event.excerpt.expected(what));
        let action = match event.function {
            "add" => SetAction::Add { element: element_of_form(value("an element to add")?)? },
            "read" if event.phase == Phase::Ok => SetAction::Read { elements: Some(elements(value(ELEMENTS)?)?) },
            "read" if event.value.and_then(edn::pair).is_none() => SetAction::Read { elements: None },
            _ => return Err(event.excerpt.expected("the function :add or :read of one set, without a key")),
        };
        let key = event.key.filter(|key| key.text != "nil").map(edn::canonical).transpose()?;
        Ok(SetOp { key, action })
    };
    history_of(events, operation, SetOp::without_answer)
}

fn element_of_form(form: Excerpt) -> Result<String, ParseError> {
    let text = edn::canonical(form)?;
    Ok(text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(&text).to_owned())
}

/// Reads a vector, a list or a set.
fn elements<C: FromIterator<String>>(form: Excerpt) -> Result<C, ParseError> {
    let text = form.text.strip_prefix("#{").and_then(|rest| rest.strip_suffix('}'));
    let forms = text.map(|text| edn::Forms::new(Excerpt { text, ..form })).or_else(|| edn::elements(form));
    forms.ok_or_else(|| form.expected(ELEMENTS))?.map(|element| element_of_form(element?)).collect()
}

#[cfg(test)]
mod tests {
    use crate::{Options, check_file};

    /// Checks events such as `1 add 5`, `1 ok`, `2 read` and `2 ok [5]`. The number identifies the call.
    fn judge(events: &[&str]) -> String {
        let line = |event: &&str| {
            let words: Vec<_> = event.split(' ').collect();
            let value = words.get(2).unwrap_or(&"null");
            match words[1] {
                "add" | "read" => format!(r#"{{"client":1,"call":{},"op":"{}","value":{value}}}"#, words[0], words[1]),
                outcome => format!(r#"{{"return":{},"outcome":"{outcome}","value":{value}}}"#, words[0]),
            }
        };
        verdict(&events.iter().map(line).collect::<Vec<_>>().join("\n"))
    }

    fn verdict(text: &str) -> String {
        match check_file("h", text, Options::default()) {
            Ok((_, judgement)) => match judgement.verdict {
                crate::Verdict::Violation(it) => format!("{} {:?}", it.stuck[0].expected[0], judgement.contradiction),
                other => other.name().to_owned(),
            },
            Err(error) => error.expected,
        }
    }

    #[test]
    fn an_acknowledged_element_must_be_in_each_later_read() {
        assert_eq!(judge(&["1 add 5", "1 ok", "2 read", r#"2 ok ["5"]"#]), "linearizable");
        assert_eq!(judge(&["1 add 5", "1 ok", "2 read", "2 ok []"]), "every acknowledged element, including 5 [1, 3]");
        assert_eq!(judge(&["1 add 5", "2 read", "1 ok", "2 ok []"]), "linearizable");
        assert_eq!(judge(&["1 add 5", "1 ok"]), "undecided");
        assert_eq!(judge(&["2 read", "2 ok []"]), "linearizable");
    }

    #[test]
    fn an_element_without_an_answer_may_come_late_but_must_not_go() {
        let lost = "every element of an earlier read, including 5";
        assert_eq!(judge(&["1 add 5", "1 unknown", "2 read", "2 ok []", "3 read", "3 ok [5]"]), "linearizable");
        assert_eq!(judge(&["1 add 5", "1 unknown", "2 read", "3 read", "2 ok [5]", "3 ok []"]), "linearizable");
        let unknown = judge(&["1 add 5", "1 unknown", "2 read", "2 ok [5]", "3 read", "3 ok []"]);
        assert_eq!(unknown, format!("{lost} [3, 5]"));
        let still_open = judge(&["1 add 5", "2 read", "2 ok [5]", "3 read", "3 ok []", "1 ok"]);
        assert_eq!(still_open, format!("{lost} [2, 4]"));
    }

    #[test]
    fn an_element_must_not_appear_more_often_than_it_was_added() {
        let expected = "no element more often than it was added, and not 2 copies of 5 [3]";
        assert_eq!(judge(&["1 add 5", "1 ok", "2 read", "2 ok [5,5]"]), expected);
        for answer in ["3 ok [5]", "3 ok [5,5]"] {
            assert_eq!(judge(&["1 add 5", "1 unknown", "2 add 5", "2 ok", "3 read", answer]), "linearizable");
        }
    }

    #[test]
    fn an_element_must_have_been_added() {
        let expected = "only elements that were added, and not 5";
        assert_eq!(judge(&["1 add 5", "1 fail", "2 read", "2 ok [5]"]), format!("{expected} [3]"));
        assert_eq!(judge(&["2 read", "2 ok [5]", "1 add 5", "1 ok"]), format!("{expected} [1]"));
    }

    #[test]
    fn a_read_without_a_list_is_an_error() {
        assert_eq!(judge(&["1 add 5", "1 ok", "2 read", "2 ok"]), super::ELEMENTS);
    }

    #[test]
    fn jepsens_sets_are_read() {
        let history = |read| format!("0 :invoke :add 5\n0 :ok :add 5\n1 :invoke :read nil\n1 :ok :read {read}");
        assert_eq!(verdict(&history("#{5}")), "linearizable");
        assert_eq!(verdict(&history(r#"["5"]"#)), "linearizable");
        assert_eq!(verdict("1 :invoke :read nil\n1 :ok :read []"), "linearizable");
        assert_eq!(verdict(&history("#{}")), "every acknowledged element, including 5 [1, 3]");
    }
}
