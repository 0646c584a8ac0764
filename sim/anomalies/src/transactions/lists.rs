//! Sorts the appends and the reads of a history by their keys.
use std::collections::{BTreeMap, HashMap};

use super::transaction::{Step, Transaction};
use crate::{
    call::{Atom, Call},
    report::RepeatedValue,
};

/// All that a history does with one key.
pub struct List<'a> {
    pub key: &'a Atom,
    /// The appends of all transactions, in the order of the history.
    pub appends: Vec<Append<'a>>,
    /// The index of each value in `appends`.
    indexes: HashMap<&'a Atom, usize>,
    /// The reads of acknowledged transactions, in the order of the history.
    pub reads: Vec<Read<'a>>,
}

pub struct Append<'a> {
    pub call: usize,
    pub value: &'a Atom,
}

#[derive(Clone, Copy)]
pub struct Read<'a> {
    pub call: usize,
    pub elements: &'a [Atom],
    /// The number of [`List::appends`] that are in earlier calls, or earlier in this call.
    appends_before: usize,
}

/// Returns the lists in the order of their keys.
pub fn lists(history: &[Call<Transaction>]) -> Result<Vec<List<'_>>, RepeatedValue> {
    let mut lists = BTreeMap::new();
    for (call, transaction) in history.iter().enumerate() {
        for step in &transaction.op.0 {
            let key = step.key();
            let empty = || List { key, appends: Vec::new(), indexes: HashMap::new(), reads: Vec::new() };
            let list = lists.entry(key).or_insert_with(empty);
            match step {
                Step::Append { value, .. } => {
                    if list.indexes.insert(value, list.appends.len()).is_some() {
                        let expected = format!(
                            "a new value in each append, also in a retry, but {value} is appended to {key} again"
                        );
                        return Err(RepeatedValue { call, expected });
                    }
                    list.appends.push(Append { call, value });
                }
                Step::Read { list: Some(elements), .. } if transaction.acknowledged_at().is_some() => {
                    list.reads.push(Read { call, elements, appends_before: list.appends.len() });
                }
                Step::Read { .. } => {}
            }
        }
    }
    Ok(lists.into_values().collect())
}

impl<'a> List<'a> {
    /// Returns the index in `appends` of the append of this value.
    pub fn index_of(&self, value: &Atom) -> Option<usize> {
        self.indexes.get(value).copied()
    }

    /// Returns the first of the longest reads. In a correct history, each other read is a prefix of it.
    pub fn longest(&self) -> Option<Read<'a>> {
        self.reads.iter().rev().max_by_key(|read| read.elements.len()).copied()
    }

    /// Returns the index of the previous append of the same transaction.
    pub fn previous_of(&self, index: usize) -> Option<usize> {
        index.checked_sub(1).filter(|previous| self.appends[*previous].call == self.appends[index].call)
    }

    /// Returns the next append of the same transaction.
    pub fn next_of(&self, index: usize) -> Option<&Append<'a>> {
        self.appends.get(index + 1).filter(|next| next.call == self.appends[index].call)
    }

    /// Returns the appends that the reader has made before this read.
    pub fn own_before(&self, read: Read) -> &[Append<'a>] {
        let earlier = &self.appends[..read.appends_before];
        &earlier[earlier.partition_point(|append| append.call < read.call)..]
    }

    /// Returns the first append that the reader makes after this read.
    pub fn own_after(&self, read: Read) -> Option<&Append<'a>> {
        self.appends.get(read.appends_before).filter(|append| append.call == read.call)
    }
}
