//! The search for a linearization.
//!
//! A pending operation has no return. It may take effect at any time after its call, or never. So the search has to
//! consider it at every step until the end of the history, and that makes histories with many timeouts hard. Three
//! methods share the work:
//! - `depth_first.rs` quickly finds a linearization of most correct histories. To prove that there is none, it must try
//!   every order.
//! - The model finds answers that are impossible in any order.
//! - `breadth_first.rs` is for histories with pending operations that the other two methods leave undecided. It keeps
//!   count of only those pending operations that it could run out of.
//!
//! Invariants:
//! - The verdict depends only on the arguments: there is no clock, no random hash and no thread.
//! - A linearization is checked against the definition before it is accepted.
//! - A violation names a return that no linearization explains. It also says whether this return is known to be the
//!   earliest such return.
mod breadth_first;
mod cache;
mod depth_first;
mod event_list;
mod part;

use self::part::{OpRef, Part, partitions};
use crate::{
    operation::{Model, Operation},
    verdict::{Verdict, Violation},
};

/// The number of steps that take about as long as trying one configuration. A step is one comparison or one call of the
/// model.
const STEPS_PER_CONFIGURATION: u64 = 32;
/// A configuration takes about this much memory.
const BYTES_PER_CONFIGURATION: u64 = 256;

/// Each search method first runs with the budget divided by this number, before any method gets the whole budget.
const FIRST_ROUND_DIVISOR: u64 = 16;

/// The number of configurations that each search method may try. Cheaper work, such as a comparison, counts as a
/// fraction of a configuration, and a large state counts as several. Each partition gets the whole budget, so that its
/// verdict does not depend on the other partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget(pub u64);

impl Budget {
    /// Returns the default budget for a history of this many operations. A correct history stays within this budget
    /// even if ten clients use one register all the time. For a short history, the search takes a few seconds and a few
    /// hundred megabytes at most.
    pub fn of(operations: usize) -> Self {
        Budget(1_000_000 + 20 * operations as u64)
    }
}

/// Counts how much of its budget a search has spent, in steps.
struct Meter {
    spent: u64,
    limit: u64,
}

impl Meter {
    fn new(budget: Budget) -> Meter {
        Meter { spent: 0, limit: budget.0.saturating_mul(STEPS_PER_CONFIGURATION) }
    }

    fn add_steps(&mut self, steps: usize) {
        self.spent += steps as u64;
    }

    fn add_configurations(&mut self, configurations: usize) {
        self.spent += configurations as u64 * STEPS_PER_CONFIGURATION;
    }

    fn add_bytes(&mut self, bytes: usize) {
        self.spent += bytes as u64 * STEPS_PER_CONFIGURATION / BYTES_PER_CONFIGURATION;
    }

    fn is_over(&self) -> bool {
        self.spent > self.limit
    }
}

enum Outcome {
    Linearized(Vec<OpRef>),
    Refuted(Violation),
    /// The budget is used up. `at` is the position of the furthest return that the search reached.
    Exhausted {
        at: u64,
    },
}

/// Searches each partition of `history` for a linearization. Returns the earliest violation that it has found.
pub fn check_history<M: Model>(model: &M, history: &[Operation<M::Op>], budget: Budget) -> Verdict {
    check_with(model, history, budget, decide)
}

fn check_with<M: Model>(
    model: &M,
    history: &[Operation<M::Op>],
    budget: Budget,
    method: impl Fn(&M, &Part<M::Op>, Budget) -> Outcome,
) -> Verdict {
    let mut violation = None::<Violation>;
    let mut exhausted = None;
    for (partition, part) in partitions(model, history) {
        match method(model, &part, budget) {
            Outcome::Linearized(order) => part.assert_linearization(model, &order),
            Outcome::Refuted(found) => {
                if violation.as_ref().is_none_or(|first| found.at < first.at) {
                    violation = Some(Violation { partition: partition.map(str::to_owned), ..found });
                }
            }
            Outcome::Exhausted { at } => {
                let partition = partition.map_or_else(String::new, |partition| format!(" of key {partition}"));
                let budget = budget.0;
                let event = model.name_of_event(at);
                exhausted.get_or_insert_with(|| {
                    format!("the search{partition} reached its limit of {budget} configurations at {event}")
                });
            }
        }
    }
    match (violation, exhausted) {
        (Some(violation), _) => Verdict::Violation(violation),
        (None, Some(why)) => Verdict::Undecided { why },
        (None, None) => Verdict::Linearizable,
    }
}

fn decide<M: Model>(model: &M, part: &Part<M::Op>, budget: Budget) -> Outcome {
    let search = |budget| match depth_first::search(model, part, Meter::new(budget)) {
        Outcome::Exhausted { at } if !part.pending.is_empty() => {
            match breadth_first::search(model, part, Meter::new(budget)) {
                Outcome::Exhausted { at: other } => Outcome::Exhausted { at: at.max(other) },
                decided => decided,
            }
        }
        outcome => outcome,
    };
    let impossible = part.impossible(model);
    if impossible.is_some() || !part.pending.is_empty() {
        // Begin with a short search. Even if an impossible answer has already decided the history, the search may find
        // an earlier violation, and its report has more detail.
        let short = Budget(budget.0 / FIRST_ROUND_DIVISOR);
        match (search(short), impossible) {
            (Outcome::Exhausted { .. }, Some(violation)) => return Outcome::Refuted(violation),
            (Outcome::Exhausted { .. }, None) => {}
            (Outcome::Linearized(_), Some(violation)) => panic!("an order explains what is impossible: {violation}"),
            (decided, _) => return decided,
        }
    }
    search(budget)
}

/// Runs each method by itself, and returns three verdicts: that of the depth-first search, that of the breadth-first
/// search, and that of the model's check for impossible answers. The third is either a violation or undecided.
#[cfg(test)]
pub fn verdict_of_each_method<M: Model>(model: &M, history: &[Operation<M::Op>], budget: Budget) -> [Verdict; 3] {
    [
        check_with(model, history, budget, |model, part, budget| depth_first::search(model, part, Meter::new(budget))),
        check_with(model, history, budget, |model, part, budget| {
            breadth_first::search(model, part, Meter::new(budget))
        }),
        check_with(model, history, budget, |model, part, _| {
            part.impossible(model).map_or(Outcome::Exhausted { at: 0 }, Outcome::Refuted)
        }),
    ]
}
