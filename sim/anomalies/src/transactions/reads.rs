//! Finds the reads that every isolation level forbids, whatever the order of the transactions.
//!
//! If there is none, then each read of a key is a prefix of the longest one, each element has exactly one writer, and
//! no such writer has failed. The graph of dependencies relies on that.
use std::collections::HashSet;

use super::{
    lists::{List, Read},
    transaction::{Transaction, witnesses},
};
use crate::{
    call::{Atom, Call, Outcome, list},
    report::{Anomaly, add_once},
};

/// What is wrong with a read. A number is the index of another transaction, unless it has a name.
#[derive(Clone, Copy)]
enum Flaw<'a> {
    Garbage(&'a Atom),
    Aborted(&'a Atom, usize),
    Duplicate(&'a Atom),
    /// The read has the second append of a transaction, but not after the first.
    Torn([&'a Atom; 2], usize),
    /// The read ends with the first append of a transaction, which then made the second.
    Intermediate([&'a Atom; 2], usize),
    MissesOwn,
    Future(&'a Atom),
    Incompatible(Read<'a>),
}

pub fn wrong_reads(history: &[Call<Transaction>], lists: &[List]) -> Vec<Anomaly> {
    let mut flaws = Vec::new();
    for list in lists {
        let Some(longest) = list.longest() else { continue };
        let in_longest = first_wrong_element(history, list, longest.elements);
        for &read in &list.reads {
            let flaw = if longest.elements.starts_with(read.elements) {
                in_longest.filter(|(position, _)| *position < read.elements.len()).map(|(_, flaw)| flaw)
            } else {
                let own = first_wrong_element(history, list, read.elements).map(|(_, flaw)| flaw);
                own.or(Some(Flaw::Incompatible(longest)))
            };
            flaws.extend(flaw.into_iter().chain(wrong_end(list, read)).map(|flaw| (read, list, flaw)));
        }
    }
    flaws.sort_by_key(|(read, ..)| history[read.call].acknowledged_at());
    let mut anomalies = Vec::new();
    for (read, list, flaw) in flaws {
        add_once(&mut anomalies, flaw.name().0, || flaw.explain(history, list, read));
    }
    anomalies
}

/// Returns the position of the first element that cannot be where it is, and the reason.
fn first_wrong_element<'a>(
    history: &[Call<Transaction>],
    list: &List<'a>,
    elements: &'a [Atom],
) -> Option<(usize, Flaw<'a>)> {
    let mut seen = HashSet::new();
    let mut flaw_of = |value| {
        let Some(index) = list.index_of(value) else { return Some(Flaw::Garbage(value)) };
        let writer = list.appends[index].call;
        if history[writer].outcome == Outcome::Failed {
            return Some(Flaw::Aborted(value, writer));
        }
        if !seen.insert(index) {
            return Some(Flaw::Duplicate(value));
        }
        let missing = list.previous_of(index).filter(|previous| !seen.contains(previous))?;
        Some(Flaw::Torn([list.appends[missing].value, value], writer))
    };
    elements.iter().enumerate().find_map(|(position, value)| Some((position, flaw_of(value)?)))
}

/// A read must end with the reader's own earlier appends, or else with the last append of another transaction.
fn wrong_end<'a>(list: &List<'a>, read: Read<'a>) -> Option<Flaw<'a>> {
    if let Some(later) = list.own_after(read).filter(|later| read.elements.contains(later.value)) {
        return Some(Flaw::Future(later.value));
    }
    let own = list.own_before(read);
    if !own.is_empty() {
        let end = &read.elements[read.elements.len().saturating_sub(own.len())..];
        return end.iter().ne(own.iter().map(|append| append.value)).then_some(Flaw::MissesOwn);
    }
    let last = read.elements.last()?;
    let next = list.next_of(list.index_of(last)?)?;
    (next.call != read.call).then_some(Flaw::Intermediate([last, next.value], next.call))
}

impl Flaw<'_> {
    fn name(self) -> (&'static str, &'static str) {
        match self {
            Flaw::Garbage(_) => ("garbage-read", "a read has a value that was never written"),
            Flaw::Aborted(..) => ("G1a", "a read has an append of an aborted transaction"),
            Flaw::Duplicate(_) => ("duplicate-elements", "an append has taken effect twice"),
            Flaw::Torn(..) => ("torn-appends", "the appends of one transaction are incomplete or out of order"),
            Flaw::Intermediate(..) => ("G1b", "a read shows the middle of another transaction"),
            Flaw::MissesOwn => ("internal", "a read contradicts the appends of its own transaction"),
            Flaw::Future(_) => ("future-read", "a read has a later append of its own transaction"),
            Flaw::Incompatible(_) => ("incompatible-order", "two reads disagree on the past of a list"),
        }
    }

    fn explain(self, history: &[Call<Transaction>], of: &List, read: Read) -> Anomaly {
        let key = of.key;
        let (other, sentence) = match self {
            Flaw::Garbage(value) => (None, format!("T1 read {value} in key {key}, but no transaction appended it.")),
            Flaw::Aborted(value, writer) => {
                (Some(writer), format!("T1 read T2's append of {value} to key {key}, but T2 failed."))
            }
            Flaw::Duplicate(value) => (None, format!("T1 read {value} twice in key {key}, but it was appended once.")),
            Flaw::Torn([first, second], writer) => {
                let label = if writer == read.call { "T1" } else { "T2" };
                let appended = format!("{label} appended {first} and then {second} to key {key}");
                (Some(writer), format!("{appended}, but T1 read {second} without {first} before it."))
            }
            Flaw::Intermediate([first, second], writer) => {
                let appended = format!("T2 appended {first} and then {second} to key {key}");
                (Some(writer), format!("{appended}, but T1 read a list that ends with {first}."))
            }
            Flaw::MissesOwn => {
                let own = list(&Vec::from_iter(of.own_before(read).iter().map(|append| append.value)));
                (None, format!("T1 appended {own} to key {key}, and then read a list that does not end so."))
            }
            Flaw::Future(value) => (None, format!("T1 read {value} in key {key} before it appended that value.")),
            Flaw::Incompatible(longest) => {
                let mut pairs = (1..).zip(read.elements.iter().zip(longest.elements));
                let (number, (own, other)) = pairs.find(|(_, (own, other))| own != other).expect("it is no prefix");
                let label = if longest.call == read.call { "T1 also" } else { "T2" };
                let reads = format!("T1 read {own} as element {number} of key {key}, but {label} read {other} there");
                (Some(longest.call), format!("{reads}. So an append was lost, or the appends changed their order."))
            }
        };
        let calls = Vec::from_iter([read.call].into_iter().chain(other.filter(|other| *other != read.call)));
        let (name, meaning) = self.name();
        let witnesses = witnesses(history, &calls);
        Anomaly { name: name.into(), meaning, witnesses, sentences: vec![sentence], cycle: Vec::new() }
    }
}
