//! A history as read from its file, including the names of its clients, and each event's line number and optional time.
use std::{collections::BTreeSet, fmt};

use detcd_anomalies as anomalies;
use serde::Serialize;

use crate::{operation::Operation, time::Time};

/// What tells which of two events came first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// The lines are in the order of time. If a line is a whole operation, it ended before the next one began
    Lines,
    /// The times of the events, which must be those of one clock
    Time,
}

/// The position and the time of a call or of its end.
#[derive(Debug, Clone)]
pub struct Stamp {
    pub line: u64,
    /// The event's position in the file, which is strictly increasing. It is the line number or, if that is too low
    /// because events share a line, the previous event's position plus 1.
    pub position: u64,
    pub time: Option<Time>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Ok,
    /// The operation certainly had no effect.
    Failed,
    /// The operation may or may not have had an effect.
    Unknown,
}

#[derive(Debug)]
pub struct Call<O> {
    /// An index into [`History::clients`].
    pub client: usize,
    pub op: O,
    pub called: Stamp,
    pub end: Option<(Outcome, Stamp)>,
}

impl<O> Call<O> {
    pub fn outcome(&self) -> Option<Outcome> {
        self.end.as_ref().map(|(outcome, _)| *outcome)
    }

    /// Returns the position and time of the call's return, if the client got an answer. A call without an answer either
    /// had no effect or may still take effect later.
    pub fn returned(&self) -> Option<&Stamp> {
        self.end.as_ref().filter(|(outcome, _)| *outcome == Outcome::Ok).map(|(_, stamp)| stamp)
    }

    /// Returns the stamps of the call and of its return, for the search. A failed call yields neither, and an
    /// unanswered call yields only the first.
    pub fn stamps(&self) -> impl Iterator<Item = &Stamp> {
        let called = (self.outcome() != Some(Outcome::Failed)).then_some(&self.called);
        called.into_iter().chain(self.returned())
    }
}

#[derive(Debug)]
pub struct History<O> {
    pub clients: Vec<String>,
    pub calls: Vec<Call<O>>,
    /// Whether any line has both the call and the end of an operation.
    pub has_whole_lines: bool,
    /// Whether different clients have used the same call id.
    pub repeats_ids: bool,
}

/// The operations of a history in one [`Order`].
pub struct Timeline<O> {
    /// The operations that did not fail. In each one, the field `client` holds an index into [`History::calls`] instead
    /// of a client, so that a report can look up the client's name and the lines.
    pub operations: Vec<Operation<O>>,
    /// The number of calls whose time equals the time of another operation's return.
    pub ties: usize,
}

impl<O: Clone> History<O> {
    pub fn timeline(&self, order: Order) -> Timeline<O> {
        let mut events = Vec::new();
        if order == Order::Time {
            events.extend(self.calls.iter().flat_map(|call| call.stamps().zip([false, true])));
        }
        // At equal times the calls come first, because the operations are then concurrent.
        let key = |(stamp, is_return): &(&Stamp, bool)| (stamp.time.clone(), *is_return, stamp.position);
        events.sort_by_key(key);
        let position = |stamp: &Stamp, is_return| match order {
            Order::Lines => stamp.position,
            Order::Time => events.binary_search_by_key(&key(&(stamp, is_return)), key).expect("it is there") as u64,
        };
        let with_effect = (0..).zip(&self.calls).filter(|(_, call)| call.outcome() != Some(Outcome::Failed));
        let operations = with_effect.map(|(call_index, call)| {
            let called_at = position(&call.called, false);
            let returned_at = call.returned().map(|stamp| position(stamp, true));
            Operation { client: call_index, op: call.op.clone(), called_at, returned_at, guess: called_at }
        });
        Timeline { operations: operations.collect(), ties: if order == Order::Time { self.ties() } else { 0 } }
    }

    fn ties(&self) -> usize {
        let mut returns: Vec<_> = self.calls.iter().filter_map(|call| Some(&call.returned()?.time)).collect();
        returns.sort();
        let is_tied = |call: &&Call<O>| {
            let time = &call.called.time;
            let equal = returns.partition_point(|at| *at <= time) - returns.partition_point(|at| *at < time);
            equal > usize::from(call.returned().is_some_and(|own| own.time == *time))
        };
        self.calls.iter().filter(|call| call.outcome() != Some(Outcome::Failed)).filter(is_tied).count()
    }

    /// Returns whether a report names events by their lines, rather than by their positions.
    pub fn shows_lines(&self, order: Order) -> bool {
        order == Order::Time || self.has_whole_lines
    }

    /// Describes an operation for a report, with the client name and the line or event numbers from the file.
    pub fn describe(&self, operation: &Operation<O>, order: Order) -> String
    where
        O: fmt::Display,
    {
        let call = &self.calls[operation.client as usize];
        format!("client {}: {} ({})", self.clients[call.client], operation.op, self.events_of(call, order))
    }

    /// Tells where the call with this index is, such as `client 3, events 7 to 9`.
    pub fn place(&self, call: usize, order: Order) -> String {
        let call = &self.calls[call];
        format!("client {}, {}", self.clients[call.client], self.events_of(call, order))
    }

    fn events_of(&self, call: &Call<O>, order: Order) -> String {
        let by_lines = self.shows_lines(order);
        let noun = if by_lines { "line" } else { "event" };
        let number = |stamp: &Stamp| if by_lines { stamp.line } else { stamp.position };
        let called = number(&call.called);
        match call.returned().map(number) {
            Some(returned) if returned == called => format!("{noun} {called}"),
            Some(returned) => format!("{noun}s {called} to {returned}"),
            None if call.outcome() == Some(Outcome::Failed) => format!("{noun} {called}, failed"),
            None => format!("{noun} {called}, no return"),
        }
    }

    /// Returns all calls with their positions. `operations` are those of the timeline in this order. A failed call is
    /// not in the timeline, and gets the position of the call before it.
    pub fn placed(&self, order: Order, operations: &[Operation<O>]) -> impl Iterator<Item = anomalies::Call<&O>> {
        let mut operations = operations.iter().peekable();
        let mut called_at = 0;
        (0..).zip(&self.calls).map(move |(index, call)| {
            let operation = operations.next_if(|operation| operation.client == index);
            called_at = operation.map_or(called_at, |operation| operation.called_at);
            let gave_up_at = call.end.as_ref().filter(|_| order == Order::Lines).map(|(_, stamp)| stamp.position);
            let outcome = match operation.map(|operation| operation.returned_at) {
                Some(Some(returned_at)) => anomalies::Outcome::Ok(returned_at),
                Some(None) => anomalies::Outcome::Unknown(gave_up_at),
                None => anomalies::Outcome::Failed,
            };
            anomalies::Call { client: call.client, op: &call.op, called_at, outcome }
        })
    }

    pub fn counts(&self, key: impl Fn(&O) -> Option<&str>, has_answer: fn(&O) -> bool) -> Counts {
        let ended = |outcome| self.calls.iter().filter(|call| call.outcome() == outcome).count();
        Counts {
            operations: self.calls.len(),
            clients: self.clients.len(),
            keys: self.calls.iter().map(|call| key(&call.op)).collect::<BTreeSet<_>>().len(),
            ok: ended(Some(Outcome::Ok)),
            failed: ended(Some(Outcome::Failed)),
            unknown: ended(Some(Outcome::Unknown)),
            without_end: ended(None),
            observed: self.calls.iter().filter(|call| has_answer(&call.op)).count(),
        }
    }
}

/// Statistics about the history that was read. `ok`, `failed`, `unknown` and `without_end` add up to `operations`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Counts {
    pub operations: usize,
    pub clients: usize,
    pub keys: usize,
    pub ok: usize,
    pub failed: usize,
    pub unknown: usize,
    pub without_end: usize,
    /// The number of operations whose answer could be wrong: reads, compare-and-sets, writes that return a version or a
    /// revision, and lock operations.
    pub observed: usize,
}

impl Counts {
    /// If the history says so little that even a broken store would pass, returns an explanation for the user.
    pub fn nothing_to_decide(&self) -> Option<&'static str> {
        if self.operations == 0 {
            Some("the history has no operation of a client; check that it was recorded")
        } else if self.without_end == self.operations {
            Some(
                "no operation has ended; record the end of each, with `return` and `outcome` in JSON lines, or with the type \
                 `ok` in Jepsen's records",
            )
        } else if self.observed == 0 {
            Some("no read or compare-and-set has succeeded, so no answer could be wrong; let the clients read")
        } else {
            None
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let Counts { ok, failed, unknown, without_end, .. } = self;
        let counted = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        write!(f, "{} of {}", counted(self.operations, "operation"), counted(self.clients, "client"))?;
        write!(f, " on {}: {ok} ok, {failed} failed, {unknown} unknown,", counted(self.keys, "key"))?;
        write!(f, " {without_end} without an end; {} to check", counted(self.observed, "answer"))
    }
}
