//! Finds the objects in JSON text, regardless of line breaks, and detects which history format they belong to.
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Deserializer, Map, Value};

use crate::excerpt::{Excerpt, ParseError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The simulator's own JSON lines.
    Lines,
    Jepsen,
    EtcdOperations,
}

/// The JSON formats that are not supported. Each row has the fields that identify a format, and a text that tells the
/// user what is expected instead.
const OTHERS: [(&[&str], &str); 4] = [
    (&["Request", "Responses"], "the folder of the whole report of etcd's robustness tests, not a watch.json of it"),
    (&["Input", "Call"], "operations of etcd's robustness tests; those of other models of Porcupine are not read"),
    (&["src", "dest", "body"], "the history.edn of the run; Maelstrom's messages are not read"),
    (&["valid?"], "the history of the run; the results of Jepsen's checkers are not read"),
];

/// Detects the format from the first JSON object. Returns `None` unless the text begins with an object or with an array
/// of objects.
pub fn kind(text: Excerpt) -> Result<Option<Kind>, ParseError> {
    let start = text.text.trim_start().trim_start_matches('[').trim_start();
    if !start.strip_prefix('{').is_some_and(|rest| rest.trim_start().starts_with('"')) {
        return Ok(None);
    }
    let (first, fields) = first::<Map<String, Value>>(text.after(text.text.len() - start.len()))?;
    let has = |name: &&str| fields.contains_key(*name);
    let has_own = |name: &&str| fields.keys().any(|key| key.eq_ignore_ascii_case(name));
    if has(&"Call") && fields.get("Input").is_some_and(|input| input.get("Txn").is_some()) {
        return Ok(Some(Kind::EtcdOperations));
    }
    if ["call", "return"].iter().any(has) {
        return Ok(Some(Kind::Lines));
    }
    if let Some((_, expected)) = OTHERS.iter().find(|(names, _)| names.iter().all(has)) {
        return Err(first.expected(*expected));
    }
    if has(&"process") && ["type", "f"].iter().any(has) {
        return Ok(Some(Kind::Jepsen));
    }
    if ["client", "call", "return", "op"].iter().any(has_own) {
        return Ok(Some(Kind::Lines));
    }
    Err(first.expected(
        "Jepsen's records with `process`, `type` and `f`, or lines with `client`, `call` and `op`; JSON of other forms \
         is not read",
    ))
}

/// Parses the JSON value at the beginning of the text. Returns its excerpt and the parsed value.
fn first<T: DeserializeOwned>(text: Excerpt) -> Result<(Excerpt, T), ParseError> {
    let mut values = Deserializer::from_str(text.text).into_iter();
    match values.next() {
        Some(Ok(value)) => Ok((Excerpt { text: &text.text[..values.byte_offset()], ..text }, value)),
        Some(Err(error)) if !error.is_eof() => {
            let why = error.to_string();
            let why = why.rsplit_once(" at line ").map_or(&*why, |(why, _)| why);
            let line = text.line_at(text.line + (error.line() as u64).saturating_sub(1));
            Err(line.expected(format!("a JSON object ({why})")))
        }
        _ => Err(text.expected("a JSON object with an end; the file may have been cut off")),
    }
}

/// Parses each object in the text, and passes it to the callback together with its excerpt. The objects may be
/// concatenated, or wrapped in arrays.
pub fn for_each<'a, T: DeserializeOwned>(
    mut text: Excerpt<'a>,
    mut read: impl FnMut(Excerpt<'a>, T) -> Result<(), ParseError>,
) -> Result<(), ParseError> {
    let mut is_in_array = false;
    loop {
        let is_blank = |char: char| char.is_whitespace() || char == ',' || char == '\u{feff}';
        text = text.after(text.text.len() - text.text.trim_start_matches(is_blank).len());
        match (text.text.as_bytes().first(), is_in_array) {
            (None, false) => return Ok(()),
            (None, true) => return Err(text.expected("`]` at the end of the file, which may have been cut off")),
            (Some(b'['), false) | (Some(b']'), true) => {
                is_in_array = !is_in_array;
                text = text.after(1);
            }
            (Some(b'{'), _) => {
                let (object, value) = first(text)?;
                read(object, value)?;
                text = text.after(object.text.len());
            }
            (Some(_), _) => return Err(text.line_at(text.line).expected("a JSON object")),
        }
    }
}

/// Returns each Jepsen record in the JSON text together with its translation to EDN. Field names become keywords, and
/// so do the values of `type` and `f`. Everything else is copied as written, so that no number is rounded.
pub fn records_as_edn(text: Excerpt) -> Result<Vec<(Excerpt, String)>, ParseError> {
    let mut records = Vec::new();
    for_each(text, |record, _: IgnoredAny| {
        records.push((record, as_edn(record.text)));
        Ok(())
    })?;
    Ok(records)
}

/// Converts a record from JSON to EDN. `json` must be a valid JSON object.
fn as_edn(mut json: &str) -> String {
    let mut edn = String::with_capacity(json.len());
    let mut depth = 0;
    let mut field = "";
    while let Some(char) = json.chars().next() {
        let mut len = char.len_utf8();
        match char {
            '"' => {
                len = super::edn::text_len(json).expect("each text ends");
                // Some programs keep the colon of a keyword.
                let word = json[1..len - 1].trim_start_matches(':');
                let is_name = json[len..].trim_start().starts_with(':');
                if is_name && depth == 1 {
                    field = word;
                }
                let is_word = !word.is_empty() && word.chars().all(|it| it.is_alphanumeric() || "-_/?.".contains(it));
                let is_keyword = is_name || ["type", "f"].contains(&field) || field == "process" && word == "nemesis";
                if depth == 1 && is_keyword && is_word {
                    edn.extend([":", word]);
                } else {
                    edn.push_str(&json[..len]);
                }
            }
            // Outside of strings, only `null` contains the letter n.
            'n' => {
                len = "null".len();
                edn.push_str("nil");
            }
            ':' => edn.push(' '),
            _ => {
                depth += i32::from(matches!(char, '{' | '[')) - i32::from(matches!(char, '}' | ']'));
                edn.push(char);
            }
        }
        json = &json[len..];
    }
    edn
}
