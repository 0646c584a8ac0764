//! What queues and logs have in common: the messages that were sent to one key, and the wording of anomalies.
use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt::Display,
};

use super::promises::MessageOrder;
use crate::{
    call::{Atom, Call, Outcome},
    report::{Anomaly, RepeatedValue, Witness, add_once},
};

pub const NOTHING_RECEIVED: &str =
    "no client has received a message, so the history does not show that the store works; let clients send and read";

/// The name of an anomaly, and what it means.
#[derive(Clone, Copy)]
pub struct Kind(pub &'static str, pub &'static str);

pub const LOST: Kind = Kind("lost-message", "a message that the store had accepted is gone");
pub const DUPLICATE: Kind = Kind("duplicate-message", "a message comes twice");
pub const REORDERED: Kind = Kind("reordered-messages", "a message has overtaken an earlier one");
const INVENTED: Kind = Kind("invented-message", "a client has received a message that was not sent");
const ABORTED: Kind = Kind("aborted-read", "a client has received a message that the store had refused");

/// Collects one example of each kind of anomaly.
pub struct Findings<'a, O> {
    pub history: &'a [Call<O>],
    pub anomalies: Vec<Anomaly>,
}

impl<O: Display> Findings<'_, O> {
    /// `calls` has the label and the index of each witness.
    pub fn add(&mut self, Kind(name, meaning): Kind, calls: &[(&str, usize)], sentence: impl FnOnce() -> String) {
        add_once(&mut self.anomalies, name, || {
            let mut witnesses: Vec<Witness> = Vec::new();
            for &(label, call) in calls {
                if witnesses.iter().all(|known| known.call != call) {
                    witnesses.push(Witness { call, label: label.into(), text: self.history[call].op.to_string() });
                }
            }
            Anomaly { name: name.into(), meaning, witnesses, sentences: vec![sentence()], cycle: Vec::new() }
        });
    }

    /// Returns the call that has sent a message which `read` has received. If none can have, that is an anomaly.
    pub fn sender(&mut self, sent: &Sent, message: &Atom, read: usize) -> Option<usize> {
        let Some(send) = sent.call_of(message) else {
            self.add(INVENTED, &[("read", read)], || format!("The read has {message}, but no client sent it there."));
            return None;
        };
        let calls = [("write", send), ("read", read)];
        if self.history[send].outcome == Outcome::Failed {
            self.add(ABORTED, &calls, || format!("The read has {message}, but the write of that message failed."));
        } else if self.history[read].precedes(&self.history[send]) {
            self.add(INVENTED, &calls, || format!("The read has {message}, but ended before that message was sent."));
        } else {
            return Some(send);
        }
        None
    }
}

/// The messages that were sent to one key.
#[derive(Default)]
pub struct Sent<'a> {
    calls: BTreeMap<&'a Atom, usize>,
    /// Each message with its call, in the order of the history.
    pub messages: Vec<(&'a Atom, usize)>,
}

impl<'a> Sent<'a> {
    pub fn add(&mut self, message: &'a Atom, call: usize) -> Result<(), RepeatedValue> {
        let Entry::Vacant(entry) = self.calls.entry(message) else {
            let expected =
                format!("a new value in each message, but {message} is sent again (record its retries as one call)");
            return Err(RepeatedValue { call, expected });
        };
        entry.insert(call);
        self.messages.push((message, call));
        Ok(())
    }

    pub fn call_of(&self, message: &Atom) -> Option<usize> {
        self.calls.get(message).copied()
    }

    /// Splits the messages into the groups that must keep their order. Each is sorted by the positions of its calls.
    pub fn groups<O>(&self, history: &[Call<O>], order: MessageOrder) -> Vec<Vec<(&'a Atom, usize)>> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for &(message, call) in &self.messages {
            if let Some(group) = order.group(history[call].client) {
                groups.entry(group).or_default().push((message, call));
            }
        }
        groups.values_mut().for_each(|group| group.sort_by_key(|(_, call)| history[*call].called_at));
        groups.into_values().collect()
    }
}

/// For each message of a group, finds the least `rank` among the messages that were sent after its acknowledgement.
/// Calls `visit` with the message, its call and that rank, if there is one.
pub fn with_least_successor<'a, O, R: Ord + Copy>(
    history: &[Call<O>],
    group: &[(&'a Atom, usize)],
    rank: impl Fn(&'a Atom, usize) -> Option<R>,
    mut visit: impl FnMut(&'a Atom, usize, R),
) {
    let mut least = vec![None; group.len() + 1];
    for (index, &(message, call)) in group.iter().enumerate().rev() {
        least[index] = rank(message, call).into_iter().chain(least[index + 1]).min();
    }
    for &(message, call) in group {
        let first_later = group.partition_point(|(_, other)| !history[call].precedes(&history[*other]));
        if let Some(rank) = least[first_later] {
            visit(message, call, rank);
        }
    }
}

/// Describes the key of a call, such as ` on jobs`. A history with a single queue or log needs no keys.
pub fn on_key(key: Option<&Atom>) -> String {
    key.map_or_else(String::new, |key| format!(" on {key}"))
}
