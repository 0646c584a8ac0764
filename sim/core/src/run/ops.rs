//! Counts the calls of a run.
use std::collections::BTreeSet;

use detcd_history::{Event, Nanos, OpId, Outcome, ProgramEvent, Stamped};
use detcd_oracle::model::is_refusal;

/// The number of client calls with each outcome. A program's call counts only if a member has answered it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Ops {
    pub acknowledged: u64,
    /// The acknowledged calls that returned while a fault was active.
    pub under_fault: u64,
    /// The acknowledged calls that returned while no fault was active, but the cluster was still recovering from a
    /// fault.
    #[serde(default)]
    pub recovering: u64,
    /// Requests that every store refuses, such as reads of a future revision.
    #[serde(default)]
    pub refused: u64,
    pub failed: u64,
    pub unknown: u64,
}

impl Ops {
    pub fn count(history: &[Stamped], election_ms: u64) -> Ops {
        let mut ops = Ops::default();
        let mut active_faults = 0u64;
        // A program's streaming call may have many answers, but is counted only once.
        let mut answered = BTreeSet::new();
        let mut recovery = Recovery::default();
        for stamped in history {
            recovery.observe(stamped, election_ms);
            match &stamped.event {
                Event::Fault { is_harmless: true, .. } => {}
                Event::Fault { on: true, .. } => active_faults += 1,
                Event::Fault { on: false, .. } => active_faults = active_faults.saturating_sub(1),
                Event::Program { program, what: ProgramEvent::Answer { number, .. } }
                    if !answered.insert((program, number)) => {}
                Event::Return { outcome: Outcome::Ok(_), .. }
                | Event::Program { what: ProgramEvent::Answer { .. }, .. } => {
                    ops.acknowledged += 1;
                    ops.under_fault += u64::from(active_faults > 0);
                    ops.recovering += u64::from(active_faults == 0 && !matches!(recovery, Recovery::Over));
                }
                Event::Return { outcome: Outcome::Failed(error), .. } if is_refusal(error) => ops.refused += 1,
                Event::Return { outcome: Outcome::Failed(_), .. } => ops.failed += 1,
                Event::Return { outcome: Outcome::Unknown(_), .. } => ops.unknown += 1,
                _ => {}
            }
        }
        ops
    }
}

/// Tracks the period after a fault in which the cluster counts as recovering. The period ends one election timeout
/// after the first new write has succeeded.
#[derive(Default)]
enum Recovery {
    #[default]
    Over,
    /// No new write has succeeded yet. Holds the writes that were called since the fault ended.
    Waits(BTreeSet<OpId>),
    Until(Nanos),
}

impl Recovery {
    fn observe(&mut self, Stamped { at, event, .. }: &Stamped, election_ms: u64) {
        match (&mut *self, event) {
            (_, Event::Fault { on: false, is_harmless: false, .. }) => *self = Recovery::Waits(BTreeSet::new()),
            (Recovery::Waits(writes), Event::Call { op, request, .. }) if request.writes() => drop(writes.insert(*op)),
            (Recovery::Waits(writes), Event::Return { op, outcome: Outcome::Ok(_) }) if writes.contains(op) => {
                *self = Recovery::Until(Nanos(at.0 + election_ms * 1_000_000));
            }
            // For a program, any answer counts as a successful write, because it is not known which of its calls are
            // writes.
            (Recovery::Waits(_), Event::Program { what: ProgramEvent::Answer { .. }, .. }) => {
                *self = Recovery::Until(Nanos(at.0 + election_ms * 1_000_000));
            }
            (Recovery::Until(end), _) if *end < *at => *self = Recovery::Over,
            _ => {}
        }
    }
}
