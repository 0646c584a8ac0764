//! Reads the fields of a TOML table one by one, and collects every mistake with its line.
//!
//! A field is described where it is read: its name, its meaning, its values. The same description reads the value,
//! produces the error message and makes the entry of the JSON Schema, so that the three cannot differ. After a mistake,
//! reading continues with a substitute value within the bounds, so that all mistakes of a file are reported together.
//!
//! The reference in `docs/reference` is generated from that schema, so a description is Markdown in whole sentences.
pub mod spelling;

use std::{
    cell::RefCell,
    collections::BTreeMap,
    fmt,
    ops::{Range, RangeInclusive},
    time::Duration,
};

use detcd_world::seed::{Rng, Seed};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value as Json, json};
use toml::{
    Spanned,
    de::{DeTable, DeValue, ValueDeserializer},
};

pub(crate) const PPM_PER_PERCENT: i64 = 10_000;
/// The most mistakes that are reported for one file.
const MISTAKES_MAX: usize = 100;
/// The longest piece of the file that an error message shows, in characters.
const FOUND_CHARS_MAX: usize = 60;
const UNKNOWN: &str = "unknown field";

/// In a list of names, a program's name with this ending stands for each of its pods.
pub(crate) const ANY_POD: &str = ":POD";

/// A number, or a range from which a random number is chosen. Both bounds are inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub min: i64,
    pub max: i64,
}

impl Span {
    pub const fn just(number: i64) -> Span {
        Span { min: number, max: number }
    }

    pub fn draw(self, seed: Seed) -> i64 {
        assert!(self.min <= self.max);
        let count = self.min.abs_diff(self.max) + 1;
        let offset = (u128::from(seed.rng().next_u64()) * u128::from(count)) >> 64;
        self.min + offset as i64
    }

    /// The span's only number. Panics if the span is still a range.
    pub fn number(self) -> i64 {
        assert!(self.min == self.max, "{self:?} was not drawn");
        self.min
    }

    /// Interprets the span's only number as milliseconds.
    pub(crate) fn millis(self) -> Duration {
        Duration::from_millis(self.number() as u64)
    }
}

/// One mistake in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mistake {
    /// The offset in the file, in bytes.
    at: usize,
    pub line: usize,
    /// The path of the field from the root of the file.
    pub field: String,
    /// The wrong value, if there is one.
    pub found: Option<String>,
    /// The problem, and what is expected instead.
    pub expected: String,
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.field)?;
        if let Some(found) = &self.found {
            write!(f, " = {found}")?;
        }
        if !self.field.is_empty() {
            f.write_str(": ")?;
        }
        f.write_str(&self.expected)
    }
}

/// The text of a file, and its mistakes so far.
pub struct Source<'a> {
    text: &'a str,
    mistakes: RefCell<Vec<Mistake>>,
}

impl<'a> Source<'a> {
    pub fn new(text: &'a str) -> Source<'a> {
        Source { text, mistakes: RefCell::default() }
    }

    pub fn note(&self, at: Range<usize>, field: String, found: Option<String>, expected: String) {
        let mut mistakes = self.mistakes.borrow_mut();
        // Only the first mistakes are kept, because finding the line numbers of all would be slow in a large file.
        if mistakes.len() < MISTAKES_MAX {
            let line = self.text[..at.start].matches('\n').count() + 1;
            mistakes.push(Mistake { at: at.start, line, field, found, expected });
        }
    }

    fn forget_missing(&self, field: &str, at: usize) {
        let is_it = |mistake: &Mistake| mistake.field == field && mistake.at == at;
        self.mistakes.borrow_mut().retain(|mistake| !(is_it(mistake) && mistake.expected.starts_with("missing")));
    }

    /// Improves the error message for a top-level field that was written inside a table. This happens easily, because
    /// in TOML a field at the end of a file belongs to the last table. `top` lists the names of the top-level fields.
    fn explain_misplaced(&self, top: &[&str]) {
        for mistake in self.mistakes.borrow_mut().iter_mut().filter(|mistake| mistake.expected.starts_with(UNKNOWN)) {
            if mistake.field.rsplit_once('.').is_some_and(|(_, name)| top.contains(&name)) {
                mistake.expected = format!("{UNKNOWN} of this table; move it to the top, above the first [table]");
            }
        }
    }

    pub fn is_clean(&self) -> bool {
        self.mistakes.borrow().is_empty()
    }

    /// The mistakes, in the order of the file.
    pub fn into_mistakes(self) -> Vec<Mistake> {
        let mut mistakes = self.mistakes.into_inner();
        mistakes.sort_by_key(|mistake| mistake.at);
        mistakes
    }

    fn excerpt(&self, at: Range<usize>) -> String {
        let text = self.text[at].split_whitespace().collect::<Vec<_>>().join(" ");
        match text.char_indices().nth(FOUND_CHARS_MAX) {
            Some((end, _)) => format!("{}...", &text[..end]),
            None => text,
        }
    }
}

/// The values that a field may have.
enum Form {
    /// A number. With `percent`, the file gives a percentage, with or without a fraction, and the result is in parts
    /// per million. With `span`, the file may give a range `[least, most]`, from which a random number is chosen.
    Number {
        min: i64,
        max: i64,
        percent: bool,
        span: bool,
    },
    Flag,
    Text,
    Choice(Vec<&'static str>),
    /// One of these choices, or a name that the file defines.
    ChoiceOrName(Vec<String>),
    Numbers,
    Texts,
    NamedTexts,
    Table,
    Tables,
}

impl Form {
    fn expected(&self) -> String {
        match self {
            Form::Number { min, max, percent, span } => {
                let (kind, unit, scale) =
                    if *percent { ("number", ", in percent", PPM_PER_PERCENT) } else { ("whole number", "", 1) };
                let or = if *span { ", or [least, most]" } else { "" };
                format!("a {kind} from {} to {}{unit}{or}", min / scale, max / scale)
            }
            Form::Flag => "true or false".into(),
            Form::Text => "a string".into(),
            Form::Choice(names) => format!("one of {}", names.join(", ")),
            Form::ChoiceOrName(names) => format!("one of {}", names.join(", ")),
            Form::NamedTexts => "a table of strings".into(),
            Form::Numbers => "a list of whole numbers".into(),
            Form::Texts => "a list of strings".into(),
            Form::Table => "a table".into(),
            Form::Tables => "a list of tables".into(),
        }
    }

    /// Returns the error message for a `value` that this form does not allow.
    fn problem(&self, value: &DeValue) -> String {
        let found = value.as_str().unwrap_or_default();
        match self {
            Form::Choice(names) => format!("unknown; {}", spelling::advice(found, names)),
            Form::ChoiceOrName(names) => format!("unknown; {}", spelling::advice(found, names)),
            _ => format!("expected {}", self.expected()),
        }
    }

    /// The JSON Schema. For tables, the caller adds their fields.
    fn schema(&self) -> Json {
        match self {
            Form::Number { min, max, percent, span } => {
                let (kind, scale) = if *percent { ("number", PPM_PER_PERCENT) } else { ("integer", 1) };
                let number = json!({ "type": kind, "minimum": min / scale, "maximum": max / scale });
                if !span {
                    return number;
                }
                let pair = json!({ "type": "array", "items": number, "minItems": 2, "maxItems": 2 });
                json!({ "anyOf": [number, pair] })
            }
            Form::Flag => json!({ "type": "boolean" }),
            Form::Text => json!({ "type": "string" }),
            Form::Choice(names) => json!({ "enum": names }),
            Form::ChoiceOrName(names) => json!({ "type": "string", "examples": names }),
            Form::NamedTexts => json!({ "type": "object", "additionalProperties": { "type": "string" } }),
            Form::Numbers => json!({ "type": "array", "items": { "type": "integer" } }),
            Form::Texts => json!({ "type": "array", "items": { "type": "string" } }),
            Form::Table => json!({}),
            Form::Tables => json!({ "type": "array" }),
        }
    }

    fn number(&self, value: &DeValue) -> Option<i64> {
        let Form::Number { min, max, percent, .. } = *self else { unreachable!("a number is read") };
        let number = match value {
            DeValue::Integer(number) => {
                let number = i64::from_str_radix(number.as_str(), number.radix()).ok()?;
                number.checked_mul(if percent { PPM_PER_PERCENT } else { 1 })?
            }
            // NaN and infinity are rejected first, because the cast would turn them into numbers.
            DeValue::Float(number) if percent => {
                let number = number.as_str().parse::<f64>().ok().filter(|number| number.is_finite())?;
                (number * PPM_PER_PERCENT as f64).round() as i64
            }
            _ => return None,
        };
        (min..=max).contains(&number).then_some(number)
    }

    fn span(&self, value: &DeValue) -> Option<Span> {
        let is_pair = matches!(self, Form::Number { span: true, .. });
        match value {
            DeValue::Array(pair) if is_pair => match pair.as_ref() {
                [min, max] => {
                    let (min, max) = (self.number(min.get_ref())?, self.number(max.get_ref())?);
                    (min <= max).then_some(Span { min, max })
                }
                _ => None,
            },
            _ => self.number(value).map(Span::just),
        }
    }
}

/// A field that has already been described.
struct Known {
    name: &'static str,
    default: Option<Json>,
    schema: Json,
    required: bool,
}

/// The fields of one table. A field of the file that was not read by the end is a mistake.
pub struct Fields<'a> {
    source: &'a Source<'a>,
    /// The path of the table with a dot at its end. Empty for the root.
    path: String,
    at: Range<usize>,
    table: &'a DeTable<'a>,
    known: Vec<Known>,
    /// If set, no file is read and the schema is generated instead. If the table can have several variants, the number
    /// says which of them to describe.
    describing: Option<usize>,
    /// Whether the file fails to select a valid variant for this table. In that case the table's unknown fields are not
    /// reported as mistakes.
    open: bool,
}

impl<'a> Fields<'a> {
    pub fn root(source: &'a Source<'a>, table: &'a DeTable<'a>) -> Fields<'a> {
        Fields { source, path: String::new(), at: 0..0, table, known: Vec::new(), describing: None, open: false }
    }

    /// Switches to the mode that generates the JSON Schema instead of reading a file.
    pub(crate) fn describing(mut self) -> Fields<'a> {
        self.describing = Some(0);
        self
    }

    pub fn number<T>(&mut self, name: &'static str, doc: &str, range: RangeInclusive<T>, default: T) -> T
    where
        T: Copy + TryFrom<i64>,
        i64: TryFrom<T>,
    {
        self.optional_number(name, doc, range, Some(default)).unwrap_or(default)
    }

    /// Reads a number. Returns `None` if there is no default and the file has no number there.
    pub(crate) fn optional_number<T>(
        &mut self,
        name: &'static str,
        doc: &str,
        range: RangeInclusive<T>,
        default: Option<T>,
    ) -> Option<T>
    where
        T: Copy + TryFrom<i64>,
        i64: TryFrom<T>,
    {
        let wide = |number: T| i64::try_from(number).ok().expect("bounds are within 64 bits");
        let (min, max) = (wide(*range.start()), wide(*range.end()));
        let form = Form::Number { min, max, percent: false, span: false };
        let read =
            self.read(name, doc, &form, default.map(|number| wide(number).into()), false, |value| form.span(value));
        read.map(|span| T::try_from(span.min).ok().expect("it is within bounds")).or(default)
    }

    /// Reads a percentage. The default and the result are in parts per million.
    pub fn percent(&mut self, name: &'static str, doc: &str, max: i64, default_ppm: u32) -> u32 {
        let form = Form::Number { min: 0, max: max * PPM_PER_PERCENT, percent: true, span: false };
        let default = f64::from(default_ppm) / PPM_PER_PERCENT as f64;
        let read = self.read(name, doc, &form, Some(default.into()), false, |value| form.span(value));
        read.map_or(default_ppm, |ppm| ppm.min as u32)
    }

    /// Reads a number, or a range from which a random number is chosen. Without a default the field is required.
    pub fn span(&mut self, name: &'static str, doc: &str, range: RangeInclusive<i64>, default: Option<i64>) -> Span {
        let form = Form::Number { min: *range.start(), max: *range.end(), percent: false, span: true };
        let json = default.map(Json::from);
        let read = self.read(name, doc, &form, json, default.is_none(), |value| form.span(value));
        read.unwrap_or(Span::just(default.unwrap_or(*range.start())))
    }

    /// Like [`Fields::span`], but the file gives percentages, and the result is in parts per million.
    pub(crate) fn percent_span(&mut self, name: &'static str, doc: &str, max: i64) -> Span {
        let form = Form::Number { min: 0, max: max * PPM_PER_PERCENT, percent: true, span: true };
        let read = self.read(name, doc, &form, None, true, |value| form.span(value));
        read.unwrap_or(Span::just(0))
    }

    pub fn flag(&mut self, name: &'static str, doc: &str, default: bool) -> bool {
        let read = self.read(name, doc, &Form::Flag, Some(default.into()), false, |value| value.as_bool());
        read.unwrap_or(default)
    }

    pub fn text(&mut self, name: &'static str, doc: &str, required: bool) -> Option<String> {
        self.read(name, doc, &Form::Text, None, required, |value| value.as_str().map(str::to_owned))
    }

    pub fn choice<T: Copy + PartialEq>(
        &mut self,
        name: &'static str,
        doc: &str,
        choices: &[(&'static str, T)],
        default: T,
    ) -> T {
        let form = Form::Choice(choices.iter().map(|(name, _)| *name).collect());
        let chosen = |value: &DeValue| {
            let value = value.as_str()?;
            choices.iter().find(|(name, _)| *name == value).map(|(_, choice)| *choice)
        };
        let default_name = choices.iter().find(|(_, choice)| *choice == default).map(|(name, _)| Json::from(*name));
        self.read(name, doc, &form, default_name, false, chosen).unwrap_or(default)
    }

    /// Like [`Fields::choice`], but the file may also give one of `names`. Such a name is returned as `Err`.
    pub(crate) fn choice_or_name<T: Copy + PartialEq>(
        &mut self,
        name: &'static str,
        doc: &str,
        choices: &[(&'static str, T)],
        default: T,
        names: &[String],
    ) -> Result<T, String> {
        let all = choices.iter().map(|(name, _)| name.to_string()).chain(names.iter().cloned());
        let chosen = |value: &DeValue| {
            let value = value.as_str()?;
            let choice = choices.iter().find(|(name, _)| *name == value).map(|(_, choice)| Ok(*choice));
            // The name of any pod is accepted, because pods are created during the run.
            let pattern = match value.split_once(':') {
                Some((program, pod)) if !pod.is_empty() && !pod.contains('/') => &format!("{program}{ANY_POD}"),
                _ => value,
            };
            choice
                .or_else(|| names.iter().any(|other| other == pattern || other == value).then(|| Err(value.to_owned())))
        };
        let default_name = choices.iter().find(|(_, choice)| *choice == default).map(|(name, _)| Json::from(*name));
        self.read(name, doc, &Form::ChoiceOrName(all.collect()), default_name, false, chosen).unwrap_or(Ok(default))
    }

    /// Reads the variant of this table, and returns its position in `variants`. Each variant has a name and a
    /// description. If the variant is unknown, the other fields of the table are not checked.
    pub fn variant(&mut self, name: &'static str, doc: &str, variants: &[(&'static str, &str)]) -> Option<usize> {
        if let Some(variant) = self.describing {
            let (variant_name, description) = variants[variant];
            let schema = json!({ "const": variant_name, "description": description });
            self.known.push(Known { name, default: None, schema, required: true });
            return Some(variant);
        }
        let form = Form::Choice(variants.iter().map(|(name, _)| *name).collect());
        let chosen = |value: &DeValue| variants.iter().position(|(name, _)| value.as_str() == Some(name));
        let read = self.read(name, doc, &form, None, true, chosen);
        self.open = read.is_none();
        read
    }

    pub fn numbers(&mut self, name: &'static str, doc: &str) -> Option<Vec<u64>> {
        self.read(name, doc, &Form::Numbers, None, false, |value| {
            let number = |item: &Spanned<DeValue>| match item.get_ref() {
                DeValue::Integer(number) => u64::from_str_radix(number.as_str(), number.radix()).ok(),
                _ => None,
            };
            value.as_array()?.iter().map(number).collect()
        })
    }

    pub fn texts(&mut self, name: &'static str, doc: &str) -> Option<Vec<String>> {
        self.read(name, doc, &Form::Texts, None, false, |value| {
            value.as_array()?.iter().map(|item| item.get_ref().as_str().map(str::to_owned)).collect()
        })
    }

    /// Reads a table of texts with arbitrary keys.
    pub(crate) fn named_texts(&mut self, name: &'static str, doc: &str) -> BTreeMap<String, String> {
        let texts = self.read(name, doc, &Form::NamedTexts, None, false, |value| {
            let pairs = value.as_table()?.iter();
            pairs.map(|(name, text)| Some((name.get_ref().to_string(), text.get_ref().as_str()?.to_owned()))).collect()
        });
        texts.unwrap_or_default()
    }

    /// Reads a table. A missing table is read as an empty one.
    pub fn table<T>(&mut self, name: &'static str, doc: &str, read: impl FnOnce(&mut Fields) -> T) -> T {
        let (source, empty) = (self.source, DeTable::new());
        let found = self.read(name, doc, &Form::Table, None, false, |_| Some(()));
        let value = found.and_then(|()| self.table.get(name));
        let table = value.and_then(|value| value.get_ref().as_table()).unwrap_or(&empty);
        let at = value.map_or(self.at.clone(), |value| value.span());
        let mut fields = Fields {
            source,
            path: format!("{}{name}.", self.path),
            at,
            table,
            known: Vec::new(),
            describing: self.describing,
            open: false,
        };
        let result = read(&mut fields);
        let schema = fields.finish();
        self.describe(schema);
        result
    }

    /// Reads a list of tables. `variants` is the number of variants that each table may have.
    pub fn tables<T>(
        &mut self,
        name: &'static str,
        doc: &str,
        variants: usize,
        mut read: impl FnMut(&mut Fields) -> Option<T>,
    ) -> Vec<T> {
        let (source, path) = (self.source, format!("{}{name}.", self.path));
        let child = |at, table, describing| {
            let (known, path) = (Vec::new(), path.clone());
            Fields { source, path, at, table, known, describing, open: false }
        };
        let is_table = |item: &Spanned<DeValue>| item.get_ref().as_table().is_some();
        let all_tables = |value: &DeValue| value.as_array().filter(|items| items.iter().all(is_table)).map(|_| ());
        let found = self.read(name, doc, &Form::Tables, None, false, all_tables);
        if self.describing.is_some() {
            let empty = DeTable::new();
            let describe = |variant| {
                let mut fields = child(0..0, &empty, Some(variant));
                read(&mut fields);
                fields.finish()
            };
            let variants: Vec<_> = (0..variants).map(describe).collect();
            self.describe(json!({ "items": { "oneOf": variants } }));
            return Vec::new();
        }
        let items = found.and_then(|()| self.table.get(name)).and_then(|value| value.get_ref().as_array());
        let mut results = Vec::new();
        for item in items.into_iter().flatten() {
            let table = item.get_ref().as_table().expect("all are tables");
            let mut fields = child(item.span(), table, None);
            results.extend(read(&mut fields));
            fields.finish();
        }
        results
    }

    /// Reads a list of values with serde. The schema does not describe them.
    pub fn list<T: DeserializeOwned>(&mut self, name: &'static str, doc: &str) -> Vec<T> {
        let found = self.read(name, doc, &Form::Tables, None, false, |value| value.as_array().map(|_| ()));
        let Some(value) = found.and_then(|()| self.table.get(name)) else { return Vec::new() };
        let items = ValueDeserializer::parse(&self.source.text[value.span()]).and_then(Vec::deserialize);
        items.unwrap_or_else(|error| {
            self.wrong(name, error.message());
            Vec::new()
        })
    }

    pub fn is_set(&self, name: &str) -> bool {
        self.table.contains_key(name)
    }

    /// Adds a mistake for a value that is valid by itself, but conflicts with other fields. A field has one mistake at
    /// most.
    pub fn wrong(&self, name: &str, expected: impl Into<String>) {
        let field = format!("{}{name}", self.path);
        let (at, found) = match self.table.get(name) {
            Some(value) => {
                // Unless a table is inline, its excerpt would only repeat its name.
                let shows_value = |excerpt: &String| !value.get_ref().is_table() || excerpt.starts_with('{');
                (value.span(), Some(self.source.excerpt(value.span())).filter(shows_value))
            }
            None => {
                let default =
                    self.known.iter().find(|known| known.name == name).and_then(|known| known.default.as_ref());
                (self.at.clone(), default.map(|default| format!("{default} (the default)")))
            }
        };
        let known =
            self.source.mistakes.borrow().iter().any(|mistake| mistake.field == field && mistake.at == at.start);
        if !known {
            self.source.note(at, field, found, expected.into());
        }
    }

    fn read<T>(
        &mut self,
        name: &'static str,
        doc: &str,
        form: &Form,
        default: Option<Json>,
        required: bool,
        convert: impl FnOnce(&'a DeValue<'a>) -> Option<T>,
    ) -> Option<T> {
        let mut schema = form.schema();
        schema["description"] = doc.into();
        if let Some(default) = &default {
            schema["default"] = default.clone();
        }
        self.known.push(Known { name, default, schema, required });
        let Some(value) = self.table.get(name) else {
            if required {
                let first_sentence = doc.split_inclusive(". ").next().unwrap_or_default().trim_end();
                self.wrong(name, format!("missing; expected {}. {first_sentence}", form.expected()));
            }
            return None;
        };
        let converted = match form {
            Form::Table if value.get_ref().as_table().is_none() => None,
            _ => convert(value.get_ref()),
        };
        if converted.is_none() {
            self.wrong(name, form.problem(value.get_ref()));
        }
        converted
    }

    /// Merges `schema` into the JSON Schema of the most recently read field.
    fn describe(&mut self, schema: Json) {
        let known = self.known.last_mut().expect("a field was read");
        let Json::Object(more) = schema else { unreachable!("a schema is an object") };
        known.schema.as_object_mut().expect("a schema is an object").extend(more);
    }

    /// Adds a mistake for every field that was not read. Returns the schema of the table.
    pub fn finish(self) -> Json {
        let names: Vec<_> = self.known.iter().map(|known| known.name).collect();
        for key in self.table.keys().filter(|key| !self.open && !names.contains(&key.get_ref().as_ref())) {
            // If the unknown field is a misspelling of a known one, the known field is not also reported as missing.
            if let Some(meant) = spelling::nearest(key.get_ref(), names.iter().copied()) {
                self.source.forget_missing(&format!("{}{meant}", self.path), self.at.start);
            }
            let expected = format!("{UNKNOWN}; {}", spelling::advice(key.get_ref(), &names));
            self.source.note(key.span(), format!("{}{}", self.path, key.get_ref()), None, expected);
        }
        if self.path.is_empty() {
            self.source.explain_misplaced(&names);
        }
        let required: Vec<_> = self.known.iter().filter(|known| known.required).map(|known| known.name).collect();
        let properties: Map<_, _> = self.known.into_iter().map(|known| (known.name.to_owned(), known.schema)).collect();
        json!({ "type": "object", "additionalProperties": false, "required": required, "properties": properties })
    }
}
