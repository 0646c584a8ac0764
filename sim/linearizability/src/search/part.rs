//! One partition of a history, which is the input of a search. This module also verifies a linearization that the
//! search has found, and builds the report of a violation.
use std::{collections::BTreeMap, fmt::Display};

use super::cache::BitSet;
use crate::{
    operation::{Effect, Impossible, Model, Operation},
    verdict::{Stuck, Violation},
};

/// The most states that the report of a violation lists for one operation.
const STATES_SHOWN: usize = 8;

/// The operations of one partition. Each list is in the order of the calls.
pub struct Part<'a, O> {
    pub returned: Vec<&'a Operation<O>>,
    /// The operations without an answer. Reads are left out, because a read without an answer explains nothing.
    pub pending: Vec<&'a Operation<O>>,
    /// Groups of equal pending operations, called classes, as indices into `pending`. A search uses the operations of a
    /// class in the order of their calls.
    classes: Vec<Vec<usize>>,
}

/// An index into the `returned` or the `pending` operations of a [`Part`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpRef {
    Returned(usize),
    Pending(usize),
}

/// The details of a failed search, collected at the return that the search could not get past.
pub struct Evidence<S> {
    /// The operation whose return the search could not get past.
    pub culprit: usize,
    pub states: States<S>,
    /// A linearization of the history before that return, if one is known.
    pub order: Option<Vec<OpRef>>,
}

/// Collects model states for the report of a violation. It keeps only the first few distinct ones.
pub struct States<S> {
    shown: Vec<S>,
    has_more: bool,
}

impl<S> Default for States<S> {
    fn default() -> Self {
        States { shown: Vec::new(), has_more: false }
    }
}

impl<S: Clone + Eq> States<S> {
    pub fn add(&mut self, state: &S) {
        if self.shown.contains(state) {
            return;
        }
        if self.shown.len() < STATES_SHOWN {
            self.shown.push(state.clone());
        } else {
            self.has_more = true;
        }
    }
}

pub fn partitions<'a, M: Model>(
    model: &M,
    history: &'a [Operation<M::Op>],
) -> impl Iterator<Item = (Option<&'a str>, Part<'a, M::Op>)> {
    let is_partitioned = history.iter().all(|operation| model.partition(&operation.op).is_some());
    let mut parts = BTreeMap::<_, Vec<_>>::new();
    for operation in history {
        assert!(operation.returned_at.is_none_or(|at| operation.called_at <= at));
        if operation.returned_at.is_some() || model.effect(&operation.op) != Effect::None {
            parts.entry(model.partition(&operation.op).filter(|_| is_partitioned)).or_default().push(operation);
        }
    }
    parts.into_iter().map(|(partition, operations)| (partition, Part::new(operations)))
}

impl<'a, O: Eq + Display> Part<'a, O> {
    fn new(mut operations: Vec<&'a Operation<O>>) -> Self {
        operations.sort_by_key(|operation| operation.called_at);
        let (returned, pending): (Vec<_>, Vec<_>) =
            operations.into_iter().partition(|operation| operation.returned_at.is_some());
        let mut classes = Vec::<Vec<usize>>::new();
        // Operations do not implement `Hash`, so they are grouped by their text first. That keeps the number of
        // comparisons low.
        let mut by_text = BTreeMap::<String, Vec<usize>>::new();
        for (op, operation) in pending.iter().enumerate() {
            let alike = by_text.entry(operation.op.to_string()).or_default();
            if let Some(&class) = alike.iter().find(|&&class| pending[classes[class][0]].op == operation.op) {
                classes[class].push(op);
            } else {
                alike.push(classes.len());
                classes.push(vec![op]);
            }
        }
        Part { returned, pending, classes }
    }

    /// Returns the pending operations of class `number`, or `None` if none of them was called by position `until`. In
    /// that case the result is also `None` for all higher numbers.
    pub fn class(&self, number: usize, until: u64) -> Option<&[usize]> {
        self.classes.get(number).map(Vec::as_slice).filter(|class| self.pending[class[0]].called_at <= until)
    }

    /// Returns the first operation of `class` that is not in `used`, provided that it was called by position `until`.
    pub fn unused(&self, class: &[usize], used: &BitSet, until: u64) -> Option<usize> {
        let first = class.partition_point(|&op| used.contains(op));
        class.get(first).copied().filter(|&op| self.pending[op].called_at <= until)
    }

    fn at(&self, op_ref: OpRef) -> &'a Operation<O> {
        match op_ref {
            OpRef::Returned(op) => self.returned[op],
            OpRef::Pending(op) => self.pending[op],
        }
    }

    /// Checks a linearization against the definition: it has every operation that returned, and none twice. An
    /// operation that returned before another was called comes before it. Every answer is right.
    pub fn assert_linearization(&self, model: &impl Model<Op = O>, order: &[OpRef]) {
        let mut state = model.initial();
        let mut latest_call = 0;
        let mut seen = [BitSet::new(self.returned.len()), BitSet::new(self.pending.len())];
        for &op_ref in order {
            let is_new = match op_ref {
                OpRef::Returned(op) => seen[0].insert(op),
                OpRef::Pending(op) => seen[1].insert(op),
            };
            assert!(is_new, "{op_ref:?} is in the order twice");
            let operation = self.at(op_ref);
            assert!(operation.returned_at.is_none_or(|at| latest_call <= at), "{op_ref:?} comes too late");
            latest_call = latest_call.max(operation.called_at);
            state = model.step(&state, &operation.op).expect("every answer in a linearization is right");
        }
        assert!(
            (0..self.returned.len()).all(|op| seen[0].contains(op)),
            "each operation that returned is in the order"
        );
    }

    /// Returns the violation that the model finds without a search.
    pub fn impossible(&self, model: &impl Model<Op = O>) -> Option<Violation> {
        let operations = [&self.returned[..], &self.pending[..]].concat();
        let Impossible { operation, expected } = model.impossible(&operations)?;
        let at = operations[operation].returned_at.expect("an operation with an answer has returned");
        let op = model.describe(operations[operation]);
        let stuck = vec![Stuck { op, expected: vec![expected], more_expected: false }];
        Some(Violation {
            partition: None,
            at,
            is_first: false,
            event: model.name_of_event(at),
            stuck,
            order: Vec::new(),
        })
    }

    pub fn explain<M: Model<Op = O>>(&self, model: &M, evidence: Evidence<M::State>) -> Violation {
        let Evidence { culprit, states, order } = evidence;
        let at = self.returned[culprit].returned_at.expect("it has returned");
        let describe = |op: usize, states: &[M::State], more_expected| {
            let operation = self.returned[op];
            let mut expected = Vec::new();
            for state in states {
                let text = model.expected(state, &operation.op);
                if !expected.contains(&text) {
                    expected.push(text);
                }
            }
            Stuck { op: model.describe(operation), expected, more_expected }
        };
        let fits = |state| model.step(state, &self.returned[culprit].op).is_some();
        assert!(!states.shown.iter().any(fits), "the search gets past a return whose answer is right");
        let mut stuck = vec![describe(culprit, &states.shown, states.has_more)];
        if let Some(order) = &order {
            let mut last = model.initial();
            let mut is_ordered = vec![false; self.returned.len()];
            for &op_ref in order {
                last = model.step(&last, &self.at(op_ref).op).expect("the search found this order");
                if let OpRef::Returned(op) = op_ref {
                    is_ordered[op] = true;
                }
            }
            // Also report the other operations that were called in time to come next, but whose answers are wrong in
            // the last state.
            for (op, operation) in self.returned.iter().enumerate() {
                let is_open = operation.called_at <= at && !is_ordered[op];
                if is_open && op != culprit && model.step(&last, &operation.op).is_none() {
                    stuck.push(describe(op, std::slice::from_ref(&last), false));
                }
            }
        }
        let is_first = order.is_some();
        let order = order.into_iter().flatten().map(|op_ref| model.describe(self.at(op_ref))).collect();
        Violation { partition: None, at, is_first, event: model.name_of_event(at), stuck, order }
    }
}
