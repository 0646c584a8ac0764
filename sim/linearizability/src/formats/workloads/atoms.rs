//! Reads the keys and values of transactions, queues and logs, and lists of them, from JSON or from EDN.
use detcd_anomalies::Atom;
use serde_json::Value;

use crate::excerpt::{Excerpt, ParseError};
use crate::formats::{edn, events::OTHER_NAMES_OF_VALUE, json_lines::Fields};

/// A value in a history, in either notation.
#[derive(Clone, Copy)]
pub enum Form<'a> {
    /// The excerpt is the whole line.
    Json(Excerpt<'a>, &'a Value),
    Edn(Excerpt<'a>),
}

impl<'a> Form<'a> {
    /// Returns a field of a line of JSON. A missing field is null.
    pub fn of_field(fields: &'a Fields, name: &str) -> Form<'a> {
        Form::Json(fields.line, fields.get(name).unwrap_or(&Value::Null))
    }

    /// Returns the field `value` of a return. Fails if the answer is in a field with another name.
    pub fn of_answer(fields: &'a Fields) -> Result<Form<'a>, ParseError> {
        let others = fields.in_place_of("value", &OTHER_NAMES_OF_VALUE);
        match others.or_else(|| fields.in_place_of("value", &["message", "messages", "records", "txn"])) {
            Some(other) => Err(fields.line.expected(format!("the answer in the field `value` instead of `{other}`"))),
            None => Ok(Form::of_field(fields, "value")),
        }
    }

    /// Returns the value of one of Jepsen's events. A missing value is nil.
    pub fn of_event(event: Excerpt<'a>, value: Option<Excerpt<'a>>) -> Form<'a> {
        Form::Edn(value.unwrap_or(Excerpt { text: "nil", ..event }))
    }

    pub fn expected(self, expected: &str) -> ParseError {
        let (Form::Json(excerpt, _) | Form::Edn(excerpt)) = self;
        excerpt.expected(expected)
    }

    /// Returns `None` for null and nil.
    pub fn present(self) -> Option<Form<'a>> {
        match self {
            Form::Json(_, Value::Null) | Form::Edn(Excerpt { text: "nil", .. }) => None,
            _ => Some(self),
        }
    }

    /// Returns the text of a string, or the name of a keyword.
    pub fn word(self) -> Option<&'a str> {
        match self {
            Form::Json(_, value) => value.as_str(),
            Form::Edn(form) => edn::name(form.text).or_else(|| form.text.strip_prefix('"')?.strip_suffix('"')),
        }
        .map(|word| word.trim_start_matches(':'))
    }

    /// Returns the elements, or `None` if this is no list.
    pub fn elements(self) -> Result<Option<Vec<Form<'a>>>, ParseError> {
        match self {
            Form::Json(line, value) => {
                Ok(value.as_array().map(|elements| elements.iter().map(|it| Form::Json(line, it)).collect()))
            }
            Form::Edn(form) => edn::elements(form).map(|forms| forms.map(|it| it.map(Form::Edn)).collect()).transpose(),
        }
    }

    pub fn list(self, expected: &str) -> Result<Vec<Form<'a>>, ParseError> {
        self.elements()?.ok_or_else(|| self.expected(expected))
    }

    pub fn atoms(self, expected: &str) -> Result<Vec<Atom>, ParseError> {
        // Most of a history is lists of plain numbers, which need no tokens.
        if let Form::Edn(form) = self
            && let Some(inside) = form.text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'))
            && let Ok(numbers) = inside.split_ascii_whitespace().map(|it| it.parse::<i64>().map(Atom::from)).collect()
        {
            return Ok(numbers);
        }
        self.list(expected)?.into_iter().map(Form::atom).collect()
    }

    pub fn atom(self) -> Result<Atom, ParseError> {
        match self.present() {
            Some(Form::Json(_, Value::Number(number))) => {
                Ok(number.as_i64().map_or_else(|| Atom::from(&*number.to_string()), Atom::from))
            }
            Some(Form::Json(line, Value::String(text))) => {
                line.refuse_foreign_bytes_in(text).map(|()| Atom::from(&**text))
            }
            Some(Form::Edn(form)) => Ok(match form.text.parse::<i64>() {
                Ok(number) => number.into(),
                Err(_) if form.text.starts_with('"') => Atom::from(&*edn::text(form)?),
                Err(_) => Atom::from(&*edn::canonical(form)?),
            }),
            _ => Err(self.expected("a text or a number as each key and each value")),
        }
    }

    pub fn offset(self) -> Result<u64, ParseError> {
        let offset = match self {
            Form::Json(_, value) => value.as_u64(),
            Form::Edn(form) => edn::integer(form.text).and_then(|number| number.try_into().ok()),
        };
        offset.ok_or_else(|| self.expected("a whole number from 0 to 2^64 - 1 as each offset"))
    }
}
