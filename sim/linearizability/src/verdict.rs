//! The result of a check, and how a violation is shown.
use std::fmt;

use detcd_anomalies::Anomaly;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    Violation(Violation),
    /// Transactions, a queue or a log are as claimed. `unverified` counts the acknowledged writes that no read has.
    Holds {
        unverified: usize,
    },
    /// They are not as claimed. The list is never empty.
    Anomalies(Vec<Located>),
    /// The search exceeded its budget, or the history has no answer that could be wrong.
    Undecided {
        why: String,
    },
}

impl Verdict {
    pub fn name(&self) -> &'static str {
        match self {
            Verdict::Linearizable => "linearizable",
            Verdict::Violation(_) => "not linearizable",
            Verdict::Holds { .. } => "holds",
            Verdict::Anomalies(_) => "violated",
            Verdict::Undecided { .. } => "undecided",
        }
    }
}

/// An anomaly, with the client and the lines of each of its witnesses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Located {
    pub anomaly: Anomaly,
    pub places: Vec<String>,
}

impl fmt::Display for Located {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}: {}", self.anomaly.name, self.anomaly.meaning)?;
        for (witness, place) in self.anomaly.witnesses.iter().zip(&self.places) {
            write!(f, "\n  {}: {} ({place})", witness.label, witness.text)?;
        }
        self.anomaly.sentences.iter().try_for_each(|sentence| write!(f, "\n  {sentence}"))
    }
}

/// The evidence that a history has no linearization.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The partition with the violation, such as a key, if partitions were searched by themselves.
    pub partition: Option<String>,
    /// The position of a return that no linearization explains.
    pub at: u64,
    /// Whether the history before `at` is known to have a linearization. If not, `order` is empty.
    pub is_first: bool,
    /// The name of that return for the user, such as "event 7" or "line 3".
    pub event: String,
    /// The operation that returned at `at`, followed by the other operations whose answers are wrong after `order`. The
    /// list is never empty.
    pub stuck: Vec<Stuck>,
    /// The longest linearization of operations that were called before `at`.
    pub order: Vec<String>,
}

/// An operation whose answer was wrong in every state in which the search tried it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stuck {
    /// The client, the operation, its answer, and the positions of its call and return.
    pub op: String,
    /// The right answers in the states in which the search tried the operation.
    pub expected: Vec<String>,
    /// Whether there are more right answers than `expected` lists.
    pub more_expected: bool,
}

impl fmt::Display for Stuck {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let more = if self.more_expected { " or others" } else { "" };
        write!(f, "{}: expected {}{more}", self.op, self.expected.join(" or "))
    }
}

/// The number of operations from the linearization that the report of a violation shows.
const ORDER_SHOWN: usize = 5;

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let partition = self.partition.as_ref().map_or_else(String::new, |partition| format!(" on key {partition}"));
        writeln!(f, "no order of the operations{partition} explains {}", self.event)?;
        for stuck in &self.stuck {
            writeln!(f, "  wrong answer: {stuck}")?;
        }
        if !self.is_first {
            return write!(
                f,
                "  this holds for every order of the operations before it, which may have violations, too"
            );
        }
        let shown = &self.order[self.order.len().saturating_sub(ORDER_SHOWN)..];
        write!(f, "  {} operations before it can be ordered; the last ones are:", self.order.len())?;
        for op in shown {
            write!(f, "\n    {op}")?;
        }
        Ok(())
    }
}
