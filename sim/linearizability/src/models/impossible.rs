//! Finds, without a search, a read that is wrong in every order because no write can have supplied the value that it
//! returned.
//!
//! A write can explain a read only if it is called before the read returns, and if no other write lies wholly between
//! the two. The initial value counts as a write that returned before the history.
use std::collections::{BTreeMap, BTreeSet};

use super::Answer;
use crate::operation::{Impossible, Operation};

/// Describes how an operation reads and writes the value of its key. A value of `None` is nil.
pub struct Access<'a> {
    /// The value that the key had, if the answer reveals it.
    read: Answer<Option<&'a str>>,
    write: Option<Write<'a>>,
    /// Whether the write has certainly happened if the operation returned.
    is_certain: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Write<'a> {
    Value(Option<&'a str>),
    /// An append. The new value ends with this text.
    Suffix(&'a str),
}

impl<'a> Access<'a> {
    pub fn read(read: Answer<Option<&'a str>>) -> Self {
        Access { read, write: None, is_certain: false }
    }

    pub fn write(write: Write<'a>) -> Self {
        Access { read: None, write: Some(write), is_certain: true }
    }

    pub fn cas(from: Option<&'a str>, to: Option<&'a str>, swapped: Answer<bool>) -> Self {
        let is_certain = swapped == Some(true);
        let write = (swapped != Some(false)).then_some(Write::Value(to));
        Access { read: is_certain.then_some(from), write, is_certain }
    }
}

pub fn impossible_read<'a, O>(
    initial: Option<&'a str>,
    operations: &[&'a Operation<O>],
    access: impl Fn(&'a O) -> Access<'a>,
) -> Option<Impossible> {
    let mut events = Vec::new();
    for (place, operation) in operations.iter().enumerate() {
        events.push((operation.called_at, false, place));
        events.extend(operation.returned_at.map(|at| (at, true, place)));
    }
    events.sort_unstable();
    // Maps each write that has been called so far to the last position at which it can take effect. The initial value
    // has `None`, which sorts before every position.
    let mut latest = BTreeMap::from([(Write::Value(initial), None)]);
    let mut suffix_lengths = BTreeSet::new();
    // `overwritten` is the call position of the latest write that is known to be complete. Any write that returned
    // before that position has been overwritten. `overwritten_before[i]` is the value that `overwritten` had when
    // operation `i` was called.
    let mut overwritten = None;
    let mut overwritten_before = vec![None; operations.len()];
    for (_, is_return, place) in events {
        let operation = operations[place];
        let Access { read, write, is_certain } = access(&operation.op);
        if !is_return {
            overwritten_before[place] = overwritten;
            if let Some(write) = write {
                let until = latest.entry(write).or_default();
                *until = Some(operation.returned_at.unwrap_or(u64::MAX)).max(*until);
            }
            if let Some(Write::Suffix(suffix)) = write {
                suffix_lengths.insert(suffix.len());
            }
            continue;
        }
        if let Some(value) = read {
            let suffix = |length: &usize| value?.get(value?.len().checked_sub(*length)?..).map(Write::Suffix);
            let writes = suffix_lengths.iter().filter_map(suffix).chain([Write::Value(value)]);
            let expected = match writes.filter_map(|write| latest.get(&write)).max() {
                None => Some("a value that was written"),
                Some(until) if *until < overwritten_before[place] => Some("a value that was not overwritten yet"),
                Some(_) => None,
            };
            if let Some(expected) = expected {
                return Some(Impossible { operation: place, expected: expected.to_owned() });
            }
        }
        if is_certain {
            overwritten = overwritten.max(Some(operation.called_at));
        }
    }
    None
}
