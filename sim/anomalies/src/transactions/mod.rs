//! Checks an isolation level on transactions that append to lists and read them.
//!
//! The method is that of Kingsbury and Alvaro ("Elle: inferring isolation anomalies from experimental observations",
//! 2020). A read of a list shows the order of all appends to it so far. These orders give the dependencies between the
//! transactions, and each level forbids some of their cycles (Adya, "Weak consistency", 1999).
//!
//! A reported anomaly is certain. The check is also complete, with one exception: if several appends to a key are in no
//! read, their order is unknown, and that can hide a violation of snapshot isolation.
//!
//! `lists` sorts the history by keys, and `reads` finds the reads that are wrong by themselves. If there is none,
//! `graph` collects the dependencies, `cycles` searches them, and `explain` words the result.
mod cycles;
mod explain;
mod graph;
mod isolation;
mod lists;
mod reads;
#[cfg(test)]
mod tests;
mod transaction;

use std::collections::BTreeSet;

use self::{
    cycles::Components,
    graph::Graph,
    isolation::{Cycles, Shape},
};
pub use self::{
    isolation::Isolation,
    transaction::{Step, Transaction},
};
use crate::{
    call::Call,
    report::{Anomaly, RepeatedValue, Report},
};

/// The search for the shortest cycle of a class may follow so many edges, and so many more for each transaction.
const BUDGET_MIN: usize = 5_000_000;
const BUDGET_PER_TRANSACTION: usize = 100;
const NO_LEVEL: &str = "no isolation level allows this, not even read-committed";
const NOTHING_READ: &str = "no read has seen an append, so the history does not show that the store works; let the \
                            transactions append to the keys that they read";

/// # Errors
/// Fails if a value is appended to a key twice, because a read then does not show which append it has seen.
pub fn check_transactions(history: &[Call<Transaction>], level: Isolation) -> Result<Report, RepeatedValue> {
    check_within(history, level, BUDGET_MIN + BUDGET_PER_TRANSACTION * history.len())
}

fn check_within(history: &[Call<Transaction>], level: Isolation, budget: usize) -> Result<Report, RepeatedValue> {
    let lists = lists::lists(history)?;
    let wrong_reads = reads::wrong_reads(history, &lists);
    if !wrong_reads.is_empty() {
        let notes = vec![NO_LEVEL.into()];
        return Ok(Report { anomalies: wrong_reads, notes, ..Report::default() });
    }
    let graph = Graph::new(history, &lists);
    let lost_update = explain::lost_update(history, &lists);
    let holds = |class: Cycles| {
        (lost_update.is_none() || class.shape < Shape::Nonadjacent) && !Components::new(&graph, class).has_cycle()
    };
    let strongest = strongest_levels(holds);
    let forbidden = level.forbidden();
    let mut anomalies = Vec::new();
    if !strongest.iter().any(|level| level.forbidden().includes(forbidden)) {
        anomalies.extend(lost_update.filter(|_| forbidden.shape >= Shape::Nonadjacent));
        let cycles = forbidden.parts().filter_map(|class| Components::new(&graph, class).shortest(budget));
        for anomaly in cycles.map(|cycle| explain::cycle(history, &lists, cycle)) {
            if anomalies.iter().all(|known| known.name != anomaly.name && calls_of(known) != calls_of(&anomaly)) {
                anomalies.push(anomaly);
            }
        }
        anomalies.sort_by_key(|anomaly| anomaly.cycle.len());
    }
    let has_seen_append = lists.iter().any(|list| list.longest().is_some_and(|read| !read.elements.is_empty()));
    let undecided = (anomalies.is_empty() && !has_seen_append).then_some(NOTHING_READ);
    let names = Vec::from_iter(strongest.iter().map(Isolation::to_string)).join(" and ");
    let note = match &strongest[..] {
        [] => Some(NO_LEVEL.into()),
        [only] if *only == level => None,
        _ => Some(format!("the history satisfies {names}, but no stronger level")),
    };
    let notes = note.filter(|_| undecided.is_none()).into_iter().collect();
    Ok(Report { anomalies, undecided, unverified: graph.unread, notes })
}

/// Returns the levels that hold, without those that another one of them implies.
fn strongest_levels(holds: impl Fn(Cycles) -> bool) -> Vec<Isolation> {
    let mut strongest: Vec<Isolation> = Vec::new();
    for (level, ..) in Isolation::ALL.into_iter().rev() {
        let is_implied = strongest.iter().any(|stronger| stronger.forbidden().includes(level.forbidden()));
        if !is_implied && holds(level.forbidden()) {
            strongest.push(level);
        }
    }
    strongest
}

fn calls_of(anomaly: &Anomaly) -> BTreeSet<usize> {
    anomaly.witnesses.iter().map(|witness| witness.call).collect()
}
