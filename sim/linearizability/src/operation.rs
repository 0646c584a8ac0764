//! Defines the operations of a history, and the sequential model that they are checked against.
use std::{
    fmt::{self, Display, Formatter},
    hash::Hash,
};

/// The sequential specification of an object: how it answers when it executes one operation at a time.
pub trait Model {
    type State: Clone + Eq + Hash;
    /// A request together with its answer, if the client got one. It is displayed in the report of a violation.
    type Op: Eq + Display;

    fn initial(&self) -> Self::State;

    /// Returns the state after `op`, or `None` if the answer in `op` is wrong in `state`.
    fn step(&self, state: &Self::State, op: &Self::Op) -> Option<Self::State>;

    /// Returns the partition (such as a key) that `op` uses, or `None` if `op` is not confined to one partition. If all
    /// operations of a history have a partition, each partition is searched by itself, from the initial state
    /// (P-compositionality).
    fn partition<'a>(&self, _op: &'a Self::Op) -> Option<&'a str> {
        None
    }

    /// Returns how `op` changes the state. The result must hold for every state in which the answer of `op` is right.
    /// The search uses it to skip orders that cannot matter.
    fn effect(&self, _op: &Self::Op) -> Effect {
        Effect::Other
    }

    /// Returns whether the answer in `op` is wrong in `state` and in every state that can follow it. An example is an
    /// answer with a version that is already outdated.
    fn is_too_late(&self, _state: &Self::State, _op: &Self::Op) -> bool {
        false
    }

    /// Finds the first operation of a partition whose answer no order of the operations can explain.
    fn impossible(&self, _operations: &[&Operation<Self::Op>]) -> Option<Impossible> {
        None
    }

    /// Returns the heap size of a new state, in bytes. The search charges large states more against its budget.
    fn bytes(&self, _state: &Self::State) -> usize {
        0
    }

    /// Describes the right answer to `op` in `state`, for a report.
    fn expected(&self, state: &Self::State, op: &Self::Op) -> String;

    /// Describes an operation with its client and its events, for a report.
    fn describe(&self, operation: &Operation<Self::Op>) -> String {
        operation.to_string()
    }

    /// Names the return at this position, for a report.
    fn name_of_event(&self, position: u64) -> String {
        format!("event {position}")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The state stays as it is.
    None,
    /// The operation is valid in every state, and its resulting state does not depend on the previous one.
    Overwrite,
    Other,
}

/// An answer that is wrong in any order of the operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Impossible {
    /// The index of the operation in the list that was passed to the model.
    pub operation: usize,
    pub expected: String,
}

/// One operation of one client.
///
/// Positions are event numbers, line numbers or times, all of one kind. Operation A precedes operation B if A returned
/// at a smaller position than that of B's call. At equal positions, the two are concurrent.
///
/// Invariant: `called_at <= returned_at`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation<O> {
    /// The client that made the call. It is used only in reports, and does not affect the search.
    pub client: u64,
    pub op: O,
    pub called_at: u64,
    /// The position at which the operation returned. `None` if it is pending, which means that its outcome is unknown
    /// and it may take effect later or never.
    pub returned_at: Option<u64>,
    /// The position at which the operation probably took effect. Among concurrent operations, the search tries the one
    /// with the smallest guess first. A wrong guess costs time, but never changes the verdict.
    pub guess: u64,
}

impl<O: Display> Display for Operation<O> {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        let Operation { client, op, called_at, returned_at, .. } = self;
        match returned_at {
            Some(returned_at) => write!(f, "client {client}: {op} (events {called_at} to {returned_at})"),
            None => write!(f, "client {client}: {op} (event {called_at}, no return)"),
        }
    }
}
