//! The model of locks, like Knossos's `model/mutex`: a lock is free at first, and any client may release it. A history
//! has either a single lock or one lock for each key.
use std::{fmt, sync::Arc};

use crate::operation::Model;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockOp {
    /// `None` if there is only one lock.
    pub key: Option<Arc<str>>,
    /// True for an acquire, and false for a release.
    pub acquires: bool,
    pub has_answer: bool,
}

impl LockOp {
    /// Returns the same operation without its answer.
    pub fn without_answer(&self) -> LockOp {
        LockOp { has_answer: false, ..self.clone() }
    }
}

impl fmt::Display for LockOp {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        if let Some(key) = &self.key {
            write!(f, "key {key}: ")?;
        }
        let action = if self.acquires { "acquire" } else { "release" };
        write!(f, "{action} -> {}", if self.has_answer { "done" } else { "unknown" })
    }
}

pub struct Locks;

impl Model for Locks {
    /// Whether the lock is held.
    type State = bool;
    type Op = LockOp;

    fn initial(&self) -> bool {
        false
    }

    fn step(&self, is_held: &bool, op: &LockOp) -> Option<bool> {
        (*is_held != op.acquires || !op.has_answer).then_some(op.acquires)
    }

    fn partition<'a>(&self, op: &'a LockOp) -> Option<&'a str> {
        op.key.as_deref()
    }

    fn expected(&self, is_held: &bool, _: &LockOp) -> String {
        format!("a failure, as the lock is {}", if *is_held { "held" } else { "free" })
    }
}
