//! Compares a run with the runs without faults, and words the result.
use std::sync::Arc;

use detcd_history::{Event, Phase, Stamped};
use detcd_oracle::checkers::Verdict;
use detcd_sim_core::scenario::programs::Machines;

use crate::{
    log::Log,
    oracle::{Difference, Outcome, RECOVERY_NS_MIN, Reference},
};

const COMPARISON: &str = "comparison";
pub const INPUT_LOST: &str = "one of the scenario's `calls` has failed, so the programs have had another input";
/// The most differences that a failure lists after the first.
const FURTHER_SHOWN: usize = 4;

#[derive(Clone)]
pub struct Comparison {
    /// The runs without faults, or the reason why they cannot be compared with.
    pub reference: Result<Arc<Reference>, String>,
    /// See [`Reference::compare`].
    pub ignored: Vec<String>,
    pub machines: Machines,
    /// Whether simulated clients make planned calls, on which the programs' work may depend.
    pub has_planned_calls: bool,
}

impl Comparison {
    fn outcome(&self, log: &Log) -> Outcome {
        // A recovery phase that has begun early may last longer than that of the runs without faults.
        let late_ns_max = self.reference.as_ref().map_or(u64::MAX, |reference| reference.0[0].recovery_ns() / 2);
        log.recorder().with(|record| Outcome::with_late_phase(&record.history, &self.machines, late_ns_max))
    }

    /// Whether the keys are as they end without faults, and those runs change none of them any more.
    pub fn has_same_keys(&self, log: &Log) -> bool {
        let now_ns = log.recorder().with(|record| record.history.last().map_or(0, |last| last.at.0));
        self.reference.as_ref().is_ok_and(|reference| {
            reference.is_settled_at(now_ns) && reference.has_same_keys(&self.outcome(log), &self.ignored)
        })
    }

    /// Whether the programs have worked as they do without faults for long enough.
    pub fn has_recovered(&self, log: &Log, has_had_its_time: bool) -> bool {
        self.reference.as_ref().is_ok_and(|reference| match has_had_its_time {
            true => reference.compare(&self.outcome(log), &self.ignored).1.is_empty(),
            // An outcome reads the whole history, so it is made only when it can matter.
            false if log.recorder().with(|record| has_just_begun_to_recover(&record.history)) => false,
            false => reference.has_recovered(&self.outcome(log), &self.ignored),
        })
    }

    /// Called when the run is over. Fails the run if it differs, and returns the report row.
    pub fn finish(&self, log: &Log) -> (&'static str, Verdict) {
        let reference = match &self.reference {
            Ok(reference) => reference,
            Err(why) => return (COMPARISON, Verdict::Undecided { why: why.clone() }),
        };
        let has_failed =
            |it: &Stamped| matches!(&it.event, Event::Return { outcome, .. } if outcome.trouble().is_some());
        if self.has_planned_calls && log.recorder().with(|record| record.history.iter().any(has_failed)) {
            return (COMPARISON, Verdict::Undecided { why: INPUT_LOST.into() });
        }
        let (checked, differences) = reference.compare(&self.outcome(log), &self.ignored);
        if let [Difference { key, program, text, .. }, further @ ..] = &differences[..] {
            let mut why = text.clone();
            why.extend(further.iter().take(FURTHER_SHOWN).map(|difference| format!("\n  also: {}", difference.text)));
            why.extend(
                (further.len() > FURTHER_SHOWN).then(|| format!("\n  and {} more", further.len() - FURTHER_SHOWN)),
            );
            why += "\n  If a correct program can do this, add the key to compare.ignore. If it only needs more time, \
                    raise recovery_phase_ms.";
            log.fail_about(key.as_deref().map(Into::into), program.as_deref().unwrap_or("check"), why);
        }
        (COMPARISON, Verdict::Holds { checked, undecided: 0 })
    }

    /// Returns the lines that quote the errors which the programs have printed only in this run.
    pub fn new_errors(&self, log: &Log) -> Option<String> {
        let reference = self.reference.as_ref().ok()?;
        let errors = log.recorder().with(|record| reference.new_errors(&record.history, &self.machines));
        (!errors.is_empty())
            .then(|| format!("\n  errors that no run without faults has:\n    {}", errors.join("\n    ")))
    }

    /// Returns a line that says where a failed run first differs from the runs without faults. It repeats nothing that
    /// the text of the `failure` says.
    pub fn first_difference(&self, log: &Log, failure: &str) -> Option<String> {
        let reference = self.reference.as_ref().ok()?;
        let Difference { at, text, .. } = reference.first_difference(&self.outcome(log), &self.ignored)?;
        let what = if failure.starts_with(&text) { String::new() } else { format!(": {text}") };
        Some(format!("\n  The run first differs from the runs without faults at {at}{what}"))
    }
}

fn has_just_begun_to_recover(history: &[Stamped]) -> bool {
    let now_ns = history.last().map_or(0, |last| last.at.0);
    let mut recent = history.iter().rev().take_while(|stamped| now_ns < stamped.at.0 + RECOVERY_NS_MIN);
    recent.any(|stamped| matches!(stamped.event, Event::Phase(Phase::Recovery)))
}
