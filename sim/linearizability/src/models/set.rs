//! Sets that only grow, from which no known element may vanish. A history has one set, or one for each key.
//!
//! An element is known once its add has been acknowledged, or a read has returned it. A read must have each element
//! that was known before the read was called. It must not have an element more often than there are adds of it that
//! were called before the read returned, and have not failed. These rules need no search.
use std::{collections::BTreeMap, fmt};

use super::Answer;
use crate::operation::Operation;

/// The number of missing elements that a report names.
const MISSING_SHOWN: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetOp {
    /// `None` if there is only one set.
    pub key: Option<String>,
    pub action: SetAction,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetAction {
    Add { element: String },
    Read { elements: Answer<Elements> },
}

/// The answer to a read, as the number of copies of each element.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Elements(BTreeMap<String, usize>);

impl FromIterator<String> for Elements {
    fn from_iter<I: IntoIterator<Item = String>>(elements: I) -> Elements {
        let mut copies = BTreeMap::new();
        for element in elements {
            *copies.entry(element).or_default() += 1;
        }
        Elements(copies)
    }
}

/// A read that no set would answer in this way. The numbers are indexes into the list of operations.
pub struct WrongRead {
    pub read: usize,
    /// The earliest add or read that has made a missing element known.
    pub witness: Option<usize>,
    pub expected: String,
}

impl SetOp {
    /// Returns the same operation without its answer.
    pub fn without_answer(&self) -> SetOp {
        match self.action {
            SetAction::Add { .. } => self.clone(),
            SetAction::Read { .. } => SetOp { key: self.key.clone(), action: SetAction::Read { elements: None } },
        }
    }

    pub fn has_answer(&self) -> bool {
        matches!(self.action, SetAction::Read { elements: Some(_) })
    }
}

impl fmt::Display for SetOp {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        self.key.iter().try_for_each(|key| write!(f, "key {key}: "))?;
        match &self.action {
            SetAction::Add { element } => write!(f, "add {element}"),
            SetAction::Read { elements: Some(elements) } => write!(f, "read -> a set of {}", elements.0.len()),
            SetAction::Read { elements: None } => f.write_str("read -> unknown"),
        }
    }
}

/// The operations on one element, as indexes into the list of operations.
#[derive(Default)]
struct Element {
    adds: Vec<usize>,
    /// The read that was the first to return it.
    first_read: Option<usize>,
}

type Set<'a> = BTreeMap<&'a String, Element>;

/// Returns the wrong read that has returned first.
pub fn first_wrong_read(operations: &[Operation<SetOp>]) -> Option<WrongRead> {
    let mut sets: BTreeMap<_, Set<'_>> = BTreeMap::new();
    let mut reads = Vec::new();
    for (index, Operation { op, returned_at, .. }) in operations.iter().enumerate() {
        match &op.action {
            SetAction::Add { element } => sets.entry(&op.key).or_default().entry(element).or_default().adds.push(index),
            SetAction::Read { elements } => reads.extend(returned_at.zip(elements.as_ref()).map(|read| (read, index))),
        }
    }
    reads.sort_by_key(|((returned_at, _), _)| *returned_at);
    reads.into_iter().find_map(|((returned_at, elements), index)| {
        let set = sets.entry(&operations[index].op.key).or_default();
        let read = Read { operations, index, returned_at, elements };
        let wrong = read
            .lacks(set, "every acknowledged element", |element| &element.adds)
            .or_else(|| read.invents(set))
            .or_else(|| read.lacks(set, "every element of an earlier read", |element| element.first_read.as_slice()));
        for (_, element) in set.iter_mut().filter(|(name, _)| elements.0.contains_key(**name)) {
            element.first_read.get_or_insert(index);
        }
        wrong
    })
}

/// A read that has an answer.
struct Read<'a> {
    operations: &'a [Operation<SetOp>],
    index: usize,
    returned_at: u64,
    elements: &'a Elements,
}

impl Read<'_> {
    /// Finds the elements that are missing, although one of their `witnesses` has returned before this read was called.
    fn lacks(&self, set: &Set<'_>, rule: &str, witnesses: fn(&Element) -> &[usize]) -> Option<WrongRead> {
        let called_at = self.operations[self.index].called_at;
        let is_earlier = |other: &usize| self.operations[*other].returned_at.is_some_and(|at| at < called_at);
        let absent = set.iter().filter(|(name, _)| !self.elements.0.contains_key(**name));
        let mut missing: Vec<_> = absent
            .filter_map(|(name, element)| Some((witnesses(element).iter().copied().find(is_earlier)?, name.as_str())))
            .collect();
        missing.sort_unstable();
        let witness = Some(missing.first()?.0);
        let shown: Vec<_> = missing.iter().take(MISSING_SHOWN).map(|(_, name)| *name).collect();
        let more = (missing.len() > shown.len()).then(|| format!(" and {} more", missing.len() - shown.len()));
        let expected = format!("{rule}, including {}{}", shown.join(", "), more.unwrap_or_default());
        Some(WrongRead { read: self.index, witness, expected })
    }

    /// Finds an element that this read has more often than it was added.
    fn invents(&self, set: &Set<'_>) -> Option<WrongRead> {
        let is_called = |add: &&usize| self.operations[**add].called_at <= self.returned_at;
        let expected = self.elements.0.iter().find_map(|(name, copies)| {
            match set.get(name).map_or(0, |element| element.adds.iter().filter(is_called).count()) {
                0 => Some(format!("only elements that were added, and not {name}")),
                adds if adds < *copies => {
                    Some(format!("no element more often than it was added, and not {copies} copies of {name}"))
                }
                _ => None,
            }
        })?;
        Some(WrongRead { read: self.index, witness: None, expected })
    }
}
