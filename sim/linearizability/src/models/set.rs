//! Sets that only grow, from which no acknowledged element may vanish. A history has one set, or one for each key.
//!
//! A read must have each element whose add was acknowledged before the read was called. It must have no element unless
//! an add of that element was called before the read returned, and has not failed. An add without an answer may show
//! in some reads and not in others. Each read is judged by itself, so no search is needed.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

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
    Read { elements: Answer<BTreeSet<String>> },
}

/// A read that no set would answer in this way. The numbers are indexes into the list of operations.
pub struct WrongRead {
    pub read: usize,
    /// The earliest add whose element is missing.
    pub add: Option<usize>,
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
            SetAction::Read { elements: Some(elements) } => write!(f, "read -> a set of {}", elements.len()),
            SetAction::Read { elements: None } => f.write_str("read -> unknown"),
        }
    }
}

/// Returns the wrong read that has returned first.
pub fn first_wrong_read(operations: &[Operation<SetOp>]) -> Option<WrongRead> {
    // For each set, the adds of each element.
    let mut sets: BTreeMap<_, BTreeMap<&String, Vec<usize>>> = BTreeMap::new();
    let mut reads = Vec::new();
    for (index, Operation { op, returned_at, .. }) in operations.iter().enumerate() {
        match &op.action {
            SetAction::Add { element } => sets.entry(&op.key).or_default().entry(element).or_default().push(index),
            SetAction::Read { elements } => reads.extend(returned_at.zip(elements.as_ref()).map(|read| (read, index))),
        }
    }
    reads.sort_by_key(|((returned_at, _), _)| *returned_at);
    reads.into_iter().find_map(|((returned_at, elements), read)| {
        let adds = sets.entry(&operations[read].op.key).or_default();
        let is_acknowledged =
            |add: &usize| operations[*add].returned_at.is_some_and(|at| at < operations[read].called_at);
        let absent = adds.iter().filter(|(element, _)| !elements.contains(**element));
        let mut missing: Vec<_> = absent
            .filter_map(|(element, adds)| Some((adds.iter().copied().find(is_acknowledged)?, *element)))
            .collect();
        missing.sort();
        if let Some((add, _)) = missing.first() {
            return Some(WrongRead { read, add: Some(*add), expected: describe_missing(&missing) });
        }
        let is_called = |add: &usize| operations[*add].called_at <= returned_at;
        let stranger =
            elements.iter().find(|element| !adds.get(element).is_some_and(|adds| adds.iter().any(is_called)))?;
        Some(WrongRead { read, add: None, expected: format!("only elements that were added, and not {stranger}") })
    })
}

fn describe_missing(missing: &[(usize, &String)]) -> String {
    let shown: Vec<_> = missing.iter().take(MISSING_SHOWN).map(|(_, element)| element.as_str()).collect();
    let more = (missing.len() > shown.len()).then(|| format!(" and {} more", missing.len() - shown.len()));
    format!("every acknowledged element, including {}{}", shown.join(", "), more.unwrap_or_default())
}
