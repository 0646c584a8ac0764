//! Makes a history from calls and returns.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use super::events::{Event, Phase};
use crate::{
    excerpt::{Excerpt, ParseError},
    history::{Call, History, Outcome, Stamp},
    time::Time,
};

/// The outcome of an operation, as its client saw it.
pub enum Ending<O> {
    Answered(O),
    /// The operation certainly had no effect.
    NoEffect,
    /// The operation may or may not have had an effect.
    Unknown,
}

/// The position of an event in its file.
pub struct Place<'a> {
    pub excerpt: Excerpt<'a>,
    pub time: Option<Time>,
}

/// Builds a history by matching each return to the call with the same id. An id identifies either a single call or a
/// process, and a process has at most one open call at a time. If a process id is used again after a call with an
/// unknown outcome, it is treated as a new process.
pub struct HistoryBuilder<O> {
    history: History<O>,
    clients: BTreeMap<String, usize>,
    open: BTreeMap<String, usize>,
    /// Maps each call id to the clients that have used it, because a client must not use an id twice. If the set
    /// contains `None`, no client may use the id again.
    used_ids: BTreeMap<String, BTreeSet<Option<usize>>>,
    last_position: u64,
}

impl<O> HistoryBuilder<O> {
    pub fn new(has_whole_lines: bool) -> Self {
        HistoryBuilder {
            history: History { clients: Vec::new(), calls: Vec::new(), has_whole_lines, repeats_ids: false },
            clients: BTreeMap::new(),
            open: BTreeMap::new(),
            used_ids: BTreeMap::new(),
            last_position: 0,
        }
    }

    pub fn call(&mut self, place: Place, id: &str, client: &str, op: O) -> Result<(), ParseError> {
        if self.open.insert(id.to_owned(), self.history.calls.len()).is_some() {
            return Err(place.excerpt.expected(format!(
                "no call with the id {id} before its open call has ended (if that one never did, end it \
                 with an unknown outcome)"
            )));
        }
        let call = Call { client: self.client(client), op, called: self.stamp(place), end: None };
        self.history.calls.push(call);
        Ok(())
    }

    /// Adds a call, and fails if its id was used before. If the call has a timestamp, different clients may use the
    /// same id, because concatenated logs may each number their calls from 1. Without timestamps ids must be unique,
    /// since there would be no way to order the calls of concatenated logs.
    pub fn call_once(&mut self, place: Place, id: &str, client: &str, op: O) -> Result<(), ParseError> {
        let scope = place.time.is_some().then(|| self.client(client));
        let users = self.used_ids.entry(id.to_owned()).or_default();
        self.history.repeats_ids |= !users.is_empty();
        if !users.insert(scope) {
            return Err(place.excerpt.expected(format!(
                "no call with the id {id} again (give each call its own; in logs that were joined, give each \
                 line a `time`)"
            )));
        }
        self.call(place, id, client, op)
    }

    /// Ends the open call with this id. The closure `ending` receives the called operation and returns its outcome.
    pub fn end(
        &mut self,
        place: Place,
        id: &str,
        ending: impl FnOnce(&O) -> Result<Ending<O>, ParseError>,
    ) -> Result<(), ParseError> {
        let open = self.open.remove(id);
        let slot = open.ok_or_else(|| place.excerpt.expected(format!("an open call with the id {id} before this")))?;
        let stamp = self.stamp(place);
        let call = &mut self.history.calls[slot];
        let outcome = match ending(&call.op)? {
            Ending::Answered(op) => {
                call.op = op;
                Outcome::Ok
            }
            Ending::NoEffect => Outcome::Failed,
            Ending::Unknown => Outcome::Unknown,
        };
        call.end = Some((outcome, stamp));
        Ok(())
    }

    /// Stops tracking the open call with this id. The call stays in the history, but never gets a return.
    pub fn abandon(&mut self, id: &str) {
        self.open.remove(id);
    }

    fn client(&mut self, name: &str) -> usize {
        *self.clients.entry(name.to_owned()).or_insert_with(|| {
            // Control characters are replaced, because they could change what the terminal shows.
            self.history.clients.push(name.replace(char::is_control, " "));
            self.history.clients.len() - 1
        })
    }

    fn stamp(&mut self, Place { excerpt, time }: Place) -> Stamp {
        self.last_position = excerpt.line.max(self.last_position + 1);
        Stamp { line: excerpt.line, position: self.last_position, time }
    }

    pub fn finish(self) -> History<O> {
        self.history
    }
}

/// Builds a history from the events of a Jepsen or Porcupine file. The closure `operation` parses an event's operation.
/// Fails if a successful return names a different operation than its call.
pub fn history_of<O: PartialEq + Display>(
    events: &[Event],
    mut operation: impl FnMut(&Event) -> Result<O, ParseError>,
    without_answer: fn(&O) -> O,
) -> Result<History<O>, ParseError> {
    let mut history = HistoryBuilder::new(false);
    for event in events {
        let Event { excerpt, ref process, phase, .. } = *event;
        let answered = |called: &O| {
            let answered = operation(event)?;
            if without_answer(&answered) == *called {
                Ok(Ending::Answered(answered))
            } else {
                Err(excerpt.expected(format!("a return of `{called}`")))
            }
        };
        let place = Place { excerpt, time: event.time.map(Time::of_text) };
        match phase {
            Phase::Invoke => history.call(place, process, process, operation(event)?)?,
            Phase::Ok => history.end(place, process, answered)?,
            Phase::Fail => history.end(place, process, |_| Ok(Ending::NoEffect))?,
            Phase::Info if history.open.contains_key(process) => {
                history.end(place, process, |_| Ok(Ending::Unknown))?
            }
            Phase::Info => {}
        }
    }
    Ok(history.finish())
}
