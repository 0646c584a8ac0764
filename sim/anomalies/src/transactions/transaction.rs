//! A transaction on lists. Each key holds a list, which is empty at first.
use std::fmt;

use crate::{
    call::{Atom, Call, list},
    report::Witness,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction(pub Vec<Step>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Append {
        key: Atom,
        value: Atom,
    },
    /// The list is `None` until the transaction is acknowledged.
    Read {
        key: Atom,
        list: Option<Vec<Atom>>,
    },
}

impl Step {
    pub fn key(&self) -> &Atom {
        let (Step::Append { key, .. } | Step::Read { key, .. }) = self;
        key
    }
}

impl Transaction {
    pub fn without_answer(&self) -> Transaction {
        let request = |step: &Step| match step {
            Step::Read { key, .. } => Step::Read { key: key.clone(), list: None },
            Step::Append { .. } => step.clone(),
        };
        Transaction(self.0.iter().map(request).collect())
    }

    pub fn has_answer(&self) -> bool {
        self.0.iter().any(|step| matches!(step, Step::Read { list: Some(_), .. }))
    }

    /// Returns the values that the transaction appends to this key, in their order.
    pub(super) fn appends_to<'a>(&'a self, wanted: &'a Atom) -> impl DoubleEndedIterator<Item = &'a Atom> {
        self.0.iter().filter_map(move |step| match step {
            Step::Append { key, value } if key == wanted => Some(value),
            _ => None,
        })
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let describe = |step: &Step| match step {
            Step::Append { key, value } => format!("append {value} to {key}"),
            Step::Read { key, list: Some(elements) } => format!("read {key} -> {}", list(elements)),
            Step::Read { key, list: None } => format!("read {key}"),
        };
        write!(f, "{}", self.0.iter().map(describe).collect::<Vec<_>>().join(", "))
    }
}

/// Labels these transactions of the history as `T1`, `T2` and so on.
pub fn witnesses(history: &[Call<Transaction>], calls: &[usize]) -> Vec<Witness> {
    let witness = |(number, &call): (usize, &usize)| Witness {
        call,
        label: format!("T{number}"),
        text: history[call].op.to_string(),
    };
    (1..).zip(calls).map(witness).collect()
}
