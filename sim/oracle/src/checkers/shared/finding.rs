//! The `Checker` trait, and the types of a checker's results.
use std::ops::{Add, AddAssign};

use detcd_history::{NodeNumber, OpId, Stamped};

/// Checks one guarantee while a run goes on.
///
/// `Checkers` passes it the events, adds up its counts and stops it at its first violation.
pub trait Checker: Send {
    /// Checks the next event of the history.
    fn observe(&mut self, event: &Stamped) -> Finding;

    /// Checks what only the whole history can show. Called once, after the last event, unless the checker has stopped.
    fn finish(&mut self) -> Finding {
        Ok(NOTHING)
    }
}

/// The result of checking one event: how much the checker checked, or why it stops.
pub type Finding = Result<Counts, Stop>;

/// The number of facts that a checker has verified. A run in which a checker checked nothing proves nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[must_use]
pub struct Counts {
    /// Facts that are as expected.
    pub checked: u64,
    /// Facts that the checker could not decide.
    pub undecided: u64,
}

/// The result for an event that contains nothing to check.
pub const NOTHING: Counts = Counts { checked: 0, undecided: 0 };
/// The result for one fact that is as expected.
pub const CHECKED: Counts = Counts { checked: 1, undecided: 0 };
/// The result for one fact that the checker could not decide.
pub const UNDECIDED: Counts = Counts { checked: 0, undecided: 1 };

impl Add for Counts {
    type Output = Counts;

    fn add(self, other: Counts) -> Counts {
        Counts { checked: self.checked + other.checked, undecided: self.undecided + other.undecided }
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        *self = *self + other;
    }
}

/// The reason why a checker stops before the end of the run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    Violation(Box<Violation>),
    /// The checker cannot continue. The string gives the reason.
    Undecided(String),
}

impl Stop {
    /// Turns a violation into an undecided result. A checker uses this if it relies on facts that another checker
    /// verifies.
    pub fn into_undecided(self) -> Stop {
        match self {
            Stop::Violation(violation) => {
                let Violation { subject, expected, got, .. } = *violation;
                Stop::Undecided(format!("{subject}: expected {expected}; got {got}"))
            }
            undecided => undecided,
        }
    }
}

/// One broken guarantee. The texts complete the sentence "`subject`: expected `expected`; got `got`".
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The sequence number of the event that shows the violation. If the checker does not set it, the event that is
    /// being checked is used.
    pub event: Option<u64>,
    /// The call, the log entry or the watch that went wrong.
    pub subject: String,
    pub expected: String,
    /// The first line says what was found. Further lines are indented, and explain it.
    pub got: String,
    /// The log index and the store's revision that the violation is about, if there is one.
    pub index: Option<u64>,
    pub revision: Option<i64>,
    /// The events that contradict each other, by their numbers in the history.
    pub events: Vec<u64>,
    /// The member whose term or vote the violation is about.
    pub vote_of: Option<NodeNumber>,
    /// The client's call that the violation is about.
    pub call: Option<OpId>,
    /// An earlier call that this one contradicts.
    pub contradicted: Option<OpId>,
    /// The lease that the violation is about.
    pub lease: Option<i64>,
    /// An `svg` element that draws a cycle of calls.
    pub drawing: Option<Box<str>>,
}

impl Violation {
    pub fn new(subject: impl Into<String>, expected: impl Into<String>, got: impl Into<String>) -> Violation {
        let (subject, expected, got) = (subject.into(), expected.into(), got.into());
        Violation {
            event: None,
            subject,
            expected,
            got,
            index: None,
            revision: None,
            events: Vec::new(),
            vote_of: None,
            call: None,
            contradicted: None,
            lease: None,
            drawing: None,
        }
    }

    pub fn at_event(self, event: u64) -> Violation {
        Violation { event: Some(event), ..self }
    }

    pub fn at_index(self, index: u64) -> Violation {
        Violation { index: Some(index), ..self }
    }

    pub fn at_revision(self, revision: i64) -> Violation {
        Violation { revision: Some(revision), ..self }
    }

    pub fn between(self, events: Vec<u64>) -> Violation {
        Violation { events, ..self }
    }

    pub fn about_call(self, call: OpId) -> Violation {
        Violation { call: Some(call), ..self }
    }

    pub fn contradicting(self, earlier: OpId) -> Violation {
        Violation { contradicted: Some(earlier), ..self }
    }

    pub fn about_lease(self, lease: i64) -> Violation {
        Violation { lease: Some(lease), ..self }
    }

    pub fn about_vote_of(self, node: NodeNumber) -> Violation {
        Violation { vote_of: Some(node), ..self }
    }

    /// Stops the checker with this violation.
    pub fn report<T>(self) -> Result<T, Stop> {
        Err(Stop::Violation(Box::new(self)))
    }
}

/// The result of a checker for a whole run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Holds {
        checked: u64,
        undecided: u64,
    },
    Violated(Violation),
    /// The checker could not do its work. A run with such a checker proves nothing.
    Undecided {
        why: String,
    },
}
