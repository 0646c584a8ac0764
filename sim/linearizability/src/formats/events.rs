//! The calls and returns in the files of Jepsen and Porcupine.
//!
//! `history.edn` has a record for each event, and perhaps a vector around all of them. The fields may come in any
//! order, and further fields are ignored:
//!
//! ```text
//! {:process 3, :type :invoke, :f :cas, :value [1 2], :index 7, :time 1209}
//! ```
//!
//! The records may also be JSON objects, which is the form that elle-cli accepts.
//!
//! `history.txt` has a line for each event, with the process, the phase, the function, the value and perhaps an error.
//! In `jepsen.log`, each such line begins with the time and the logger's name, and is mixed in with unrelated log
//! lines:
//!
//! ```text
//! 3  :invoke  :cas  [1 2]
//! INFO  jepsen.util - 3  :invoke  :cas  [1 2]
//! ```
//!
//! A process is identified by a number, a string or a keyword. Events of processes that are not clients are left out.
//! `:nemesis` is never a client. Any other keyword counts as a client only if it calls one of a store's functions.
use super::{edn, edn::Forms};
use crate::excerpt::{Excerpt, ParseError};

pub const LOCK_FUNCTIONS: [&str; 2] = ["acquire", "release"];
const FUNCTIONS: &str =
    "read write cas get put append delete acquire release add txn enqueue dequeue drain send poll assign subscribe";

/// Field names that other programs use instead of `value` for the result of a read. If such a field were ignored, the
/// read would seem to have found nothing.
pub const OTHER_NAMES_OF_VALUE: [&str; 12] =
    ["result", "res", "output", "out", "response", "val", "values", "v", "data", "read", "got", "ret"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Invoke,
    Ok,
    /// The operation had no effect.
    Fail,
    /// The operation may or may not have had an effect. If the process has no open call, the event is purely
    /// informational.
    Info,
}

impl Phase {
    fn named(keyword: &str) -> Option<Phase> {
        match edn::name(keyword)? {
            "invoke" => Some(Phase::Invoke),
            "ok" => Some(Phase::Ok),
            "fail" => Some(Phase::Fail),
            "info" => Some(Phase::Info),
            _ => None,
        }
    }
}

pub struct Event<'a> {
    /// The whole record or line.
    pub excerpt: Excerpt<'a>,
    pub process: String,
    pub phase: Phase,
    pub function: &'a str,
    /// The key, which only Porcupine's files have.
    pub key: Option<Excerpt<'a>>,
    pub value: Option<Excerpt<'a>>,
    /// Whether more text follows the value in the event's line.
    pub has_more: bool,
    /// The event's time, if the file has one. It is left out if the record has an `:index`, which already confirms the
    /// order of the records.
    pub time: Option<&'a str>,
}

impl Event<'_> {
    /// Fails if the process, the key or the value has bytes that are not valid UTF-8. The value of a `:fail` or `:info`
    /// event is not checked, because it is never used.
    fn checked(self) -> Result<Self, ParseError> {
        let value = self.value.filter(|_| matches!(self.phase, Phase::Invoke | Phase::Ok));
        let parts = [self.key, value].into_iter().flatten().map(|form| form.text);
        parts.chain([&*self.process]).try_for_each(|part| self.excerpt.refuse_foreign_bytes_in(part))?;
        Ok(self)
    }
}

/// Returns the client name of a process, or `None` if the process is not a client.
fn client(event: Excerpt, process: &str, function: &str) -> Result<Option<String>, ParseError> {
    if process.starts_with(':') {
        let uses_store = edn::name(function).is_some_and(|name| FUNCTIONS.split(' ').any(|known| known == name));
        return Ok((uses_store && edn::name(process) != Some("nemesis")).then(|| process.to_owned()));
    }
    if process.starts_with('"') {
        return Ok((process != "\"nemesis\"").then(|| process.to_owned()));
    }
    let number = edn::integer(process).and_then(|number| u64::try_from(number).ok());
    number.map(|number| Some(number.to_string())).ok_or_else(|| {
        let kinds = "a keyword, a text in quotation marks or a number from 0 to 2^64 - 1";
        event.expected(format!("a process, which is {kinds}, instead of `{process}`"))
    })
}

pub fn of_records<'a>(text: Excerpt<'a>) -> Result<Vec<Event<'a>>, ParseError> {
    let mut events = Records::default();
    for form in Forms::new(text) {
        let form = form?;
        match edn::elements(form) {
            Some(mut records) => records.try_for_each(|record| record.and_then(|record| events.add(record, record)))?,
            None => events.add(form, form)?,
        }
    }
    Ok(events.events)
}

/// Reads the events of a JSON file. Each element of `records` is a JSON record and the same record converted to EDN.
pub fn of_json_records<'a>(records: &'a [(Excerpt, String)]) -> Result<Vec<Event<'a>>, ParseError> {
    let mut events = Records::default();
    records.iter().try_for_each(|(json, edn)| events.add(*json, Excerpt { text: edn, ..*json }))?;
    Ok(events.events)
}

#[derive(Default)]
struct Records<'a> {
    events: Vec<Event<'a>>,
    last_index: Option<i128>,
}

impl<'a> Records<'a> {
    /// Adds the event of one record, which is read from `edn`. Error messages quote `record`, which is the text as the
    /// file has it.
    fn add(&mut self, record: Excerpt<'a>, edn: Excerpt<'a>) -> Result<(), ParseError> {
        let (event, index) = of_record(record, edn)?;
        if index.is_some() && index < self.last_index {
            return Err(record.expected("the records in the order of their `:index`"));
        }
        self.last_index = index.or(self.last_index);
        self.events.extend(event.map(Event::checked).transpose()?);
        Ok(())
    }
}

/// Parses a record, and returns its event and its `:index`. The event is `None` if the record's process is not a
/// client.
fn of_record<'a>(record: Excerpt<'a>, edn: Excerpt<'a>) -> Result<(Option<Event<'a>>, Option<i128>), ParseError> {
    let fields = edn::fields(edn).ok_or_else(|| record.expected("`{:process 0, :type :invoke, :f :read}`"))??;
    let field = |name: &str| {
        let plain = fields.iter().find(|[key, _]| key.text.strip_prefix(':') == Some(name));
        let found = plain.or_else(|| fields.iter().find(|[key, _]| edn::name(key.text) == Some(name)));
        found.map(|[_, value]| *value)
    };
    if field("valid?").is_some() && field("process").is_none() {
        return Err(record.expected("the history of the run; the results of Jepsen's checkers are not read"));
    }
    let required = |name| field(name).ok_or_else(|| record.expected(format!("a field `:{name}`")));
    let index = field("index").and_then(|index| edn::integer(index.text));
    let called = field("f").map_or("", |function| function.text);
    let Some(process) = client(record, required("process")?.text, called)? else {
        return Ok((None, index));
    };
    let phase = phase(record, required("type")?.text)?;
    // Recognise Elle's transactions even without an `:f` field, which Elle's examples lack.
    let first_element = || field("value").and_then(|value| edn::elements(value)?.next()?.ok());
    let is_bare_transaction = field("f").is_none() && first_element().and_then(edn::elements).is_some();
    let function = if is_bare_transaction { "txn" } else { function(record, required("f")?.text)? };
    for name in ["process", "type", "f", "key", "value"] {
        if fields.iter().filter(|[key, _]| key.text.strip_prefix(':') == Some(name)).nth(1).is_some() {
            return Err(record.expected(format!("the field `:{name}` only once, and a record for each event")));
        }
    }
    let value = field("value");
    let is_filled = |name: &str| field(name).is_some_and(|form| form.text != "nil");
    if phase == Phase::Ok
        && value.is_none()
        && let Some(name) = OTHER_NAMES_OF_VALUE.into_iter().find(|name| is_filled(name))
    {
        return Err(record.expected(format!("the answer in the field `:value` instead of `:{name}`")));
    }
    let time = field("time").filter(|time| index.is_none() && time.text != "nil");
    let time = time.map(|time| time.text.trim_start_matches("#inst").trim().trim_matches('"').trim_end_matches('N'));
    let key = field("key");
    Ok((Some(Event { excerpt: record, process, phase, function, key, value, has_more: false, time }), index))
}

fn phase(event: Excerpt, keyword: &str) -> Result<Phase, ParseError> {
    Phase::named(keyword).ok_or_else(|| event.expected(format!(":invoke, :ok, :fail or :info instead of `{keyword}`")))
}

fn function<'a>(event: Excerpt, keyword: &'a str) -> Result<&'a str, ParseError> {
    edn::name(keyword).ok_or_else(|| event.expected(format!("a function such as :read instead of `{keyword}`")))
}

/// Reads a file with one event per line. If the first line begins with an event, the file is a `history.txt` and may
/// have no other lines. Otherwise it is a log, and lines without an event are skipped.
pub fn of_lines(text: Excerpt) -> Result<Vec<Event>, ParseError> {
    let mut events = Vec::new();
    let first = text.lines().next();
    let is_log = first.is_some_and(|line| event_start(line.text) != Some(0));
    let mut in_error = false;
    for line in text.lines() {
        let Some(start) = event_start(line.text) else {
            // Skip log lines that are not events, and the continuation lines of a multi-line error message.
            if (is_log || in_error) && !is_damaged_event(line.text) {
                continue;
            }
            return Err(line.expected("a process, a phase, a function and a value, with tabs between them"));
        };
        let event = Excerpt { text: &line.text[start..], ..line };
        in_error = event.text.split('\t').nth(4).is_some();
        events.extend(of_line(line, event)?.map(Event::checked).transpose()?);
    }
    Ok(events)
}

/// Returns whether a line that could not be parsed as an event still begins like an event. Skipping such a line would
/// change the history.
fn is_damaged_event(line: &str) -> bool {
    let mut words = line.split_whitespace();
    words.next().and_then(edn::integer).is_some() && words.next().is_some_and(|word| word.starts_with(':'))
}

/// Returns the offset at which an event begins in a log line. An event begins with a process, a phase and a function,
/// as in `3 :invoke :cas`.
fn event_start(line: &str) -> Option<usize> {
    const BLANKS: [char; 2] = [' ', '\t'];
    let is_phase = |at: usize| {
        let rest = [":invoke", ":ok", ":fail", ":info"].iter().find_map(|phase| line[at..].strip_prefix(phase));
        let has_function = rest.is_some_and(|rest| rest.starts_with(BLANKS) && rest.trim_start().starts_with(':'));
        has_function && line[..at].ends_with(BLANKS)
    };
    let phase = line.match_indices(':').map(|(at, _)| at).find(|at| is_phase(*at))?;
    let process = line[..phase].trim_end();
    Some(process.rfind(BLANKS).map_or(0, |blank| blank + 1))
}

fn of_line<'a>(line: Excerpt<'a>, event: Excerpt<'a>) -> Result<Option<Event<'a>>, ParseError> {
    let mut words = event.text.split_whitespace();
    let mut word = || words.next().expect("an event begins with three words");
    let [process, phase_word, function_word] = [word(), word(), word()];
    let Some(process) = client(line, process, function_word)? else { return Ok(None) };
    let phase = phase(line, phase_word)?;
    let function = function(line, function_word)?;
    // The value of a failed operation, and an error after the value, may be any text.
    let has_value = matches!(phase, Phase::Invoke | Phase::Ok);
    let value = if has_value { Forms::new(event).nth(3).transpose()? } else { None };
    if phase == Phase::Ok && value.is_none() && !LOCK_FUNCTIONS.contains(&function) {
        return Err(line.expected("a value after the function, or nil"));
    }
    let has_more = has_value && Forms::new(event).nth(4).is_some();
    Ok(Some(Event { excerpt: line, process, phase, function, key: None, value, has_more, time: None }))
}
