//! The symptoms of a run, which are its violations and its abort, in the order of time. The first symptom is the
//! closest to the cause. The others may be its consequences.
use std::fmt;

use detcd_history::{Event, ProgramEvent, Stamped, failure::Failure};
use detcd_oracle::checkers::{Verdict, Violation};
use detcd_programs::oracle::HISTORY;
use detcd_sim_core::{
    monitor::watchdog::{Abort, AbortKind},
    run::Run,
};

#[derive(Clone, Copy)]
pub struct Symptom<'a> {
    pub what: What<'a>,
    /// The event that shows the symptom. `None` if only the whole run shows it.
    pub event: Option<&'a Stamped>,
}

#[derive(Clone, Copy)]
pub enum What<'a> {
    Abort(&'a Abort),
    /// The name of the checker, and what it found.
    Violation(&'static str, &'a Violation),
}

/// Returns the symptoms of a run, in the order of time. Among symptoms of the same event, the most convincing comes
/// first.
pub fn symptoms(run: &Run) -> Vec<Symptom<'_>> {
    // A stall is no symptom, because it only leaves the run undecided.
    let abort = run.abort.iter().filter(|abort| abort.kind != AbortKind::Stall);
    let abort = abort.map(|abort| Symptom { what: What::Abort(abort), event: event_of(abort, &run.history) });
    let violations = run.checkers.iter().filter_map(|(name, verdict)| match verdict {
        Verdict::Violated(violation) => {
            let event = violation.event.and_then(|event| run.history.get(event as usize));
            Some(Symptom { what: What::Violation(name, violation), event })
        }
        _ => None,
    });
    let mut all: Vec<_> = abort.chain(violations).collect();
    all.sort_by_key(|symptom| (symptom.event.map_or(u64::MAX, |event| event.sequence), symptom.rank(run)));
    all
}

/// Returns the number of symptoms that came at the same moment as the first. The others may be consequences.
pub(crate) fn at_first_moment(symptoms: &[Symptom]) -> usize {
    let at = |symptom: &Symptom| symptom.event.map(|event| event.at);
    symptoms.iter().take_while(|symptom| at(symptom) == at(&symptoms[0])).count()
}

/// The position of the most convincing symptom, such as a wrong value that a client read. A report begins with it.
pub(crate) fn convinces_most(symptoms: &[Symptom], run: &Run) -> usize {
    (0..symptoms.len()).min_by_key(|at| symptoms[*at].rank(run)).unwrap_or(0)
}

/// Finds the event to which a report attributes the abort. This is the exit event if a member exited by itself, and the
/// failure event if a program failed. After a panic, a hang or running out of memory, it is the run's last event.
fn event_of<'a>(abort: &Abort, history: &'a [Stamped]) -> Option<&'a Stamped> {
    match abort.kind {
        AbortKind::Incomplete | AbortKind::Contract => None,
        AbortKind::Exit => history.iter().rev().find(|stamped| match &stamped.event {
            Event::Exited { node, .. } => abort.text.contains(&format!(" {node} ")),
            _ => false,
        }),
        AbortKind::Check | AbortKind::Program | AbortKind::Loop => {
            let is_failure =
                |stamped: &&Stamped| matches!(stamped.event, Event::Program { what: ProgramEvent::Failed { .. }, .. });
            history.iter().find(is_failure).or(history.last())
        }
        AbortKind::Panic | AbortKind::Hang | AbortKind::Stall | AbortKind::Memory => history.last(),
    }
}

impl Symptom<'_> {
    /// Ranks the symptom, and a lower rank is more convincing. Most aborts come first, then the checkers in their
    /// order. An exit, a broken contract and an incomplete change of the membership come last, because they often only
    /// follow from what a checker saw earlier.
    pub(crate) fn rank(&self, run: &Run) -> usize {
        match self.what {
            What::Abort(Abort { kind: AbortKind::Exit | AbortKind::Incomplete | AbortKind::Contract, .. }) => {
                usize::MAX
            }
            What::Abort(_) => 0,
            What::Violation(name, _) => 1 + run.checkers.iter().position(|(other, _)| *other == name).unwrap_or(0),
        }
    }

    /// Whether a user's program is to blame, rather than a member.
    pub(crate) fn is_of_program(&self, run: &Run) -> bool {
        match self.what {
            What::Abort(Abort { kind: AbortKind::Check | AbortKind::Program | AbortKind::Loop, .. }) => true,
            // The text of a panic or a hang begins with a node's name if that node's replica was taking a step.
            What::Abort(Abort { kind: AbortKind::Panic | AbortKind::Hang, text }) => {
                !text.starts_with("in n")
                    && run.history.iter().any(|stamped| matches!(stamped.event, Event::Program { .. }))
            }
            _ => false,
        }
    }

    /// Whether the symptom says nothing about the members, because a program or a printed history shows it.
    pub(crate) fn spares_members(&self, run: &Run) -> bool {
        self.is_of_program(run) || self.name() == HISTORY
    }

    /// The checker, or the kind of the abort.
    pub fn name(&self) -> &'static str {
        match self.what {
            What::Abort(abort) => abort.kind.name(),
            What::Violation(checker, _) => checker,
        }
    }

    pub fn failure(&self) -> Failure {
        match self.what {
            What::Abort(abort) => Failure::new(abort.kind.name(), &abort.text),
            What::Violation(checker, violation) => Failure::new(checker, &violation.expected),
        }
    }
}

/// Formats the symptom with all details.
impl fmt::Display for Symptom<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.what {
            What::Abort(abort) => write!(f, "{}: {}", abort.kind, abort.text),
            What::Violation(checker, Violation { subject, expected, got, .. }) => {
                write!(f, "{checker}: {subject}: expected {expected}; got {got}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use detcd_history::{ExitKind, Nanos, NodeNumber, Phase};
    use detcd_sim_core::{monitor::coverage::Coverage, run::Ops};

    use super::*;

    #[test]
    fn what_came_first_is_first() {
        let event = |sequence| match sequence {
            3 => Event::Exited { node: NodeNumber(2), kind: ExitKind::Stopped },
            _ => Event::Phase(Phase::Safety),
        };
        let stamped = |sequence| Stamped { at: Nanos(sequence), sequence, event: event(sequence) };
        let violated = |event| Verdict::Violated(Violation { event, ..Violation::new("n1", "a log", "none") });
        let run = Run {
            hash: 0,
            events: 0,
            simulated: Duration::ZERO,
            history: (0..6).map(stamped).collect(),
            faults: Vec::new(),
            checkers: vec![
                ("leases", violated(None)),
                ("watch", violated(Some(4))),
                ("durability", violated(Some(1))),
                ("raft_rules", violated(Some(1))),
            ],
            ops: Ops::default(),
            coverage: Coverage::default(),
            abort: Some(Abort { kind: AbortKind::Exit, text: "the process of n2 ended by itself: no log".into() }),
            guest_calls: Default::default(),
            fails_on_ext4: None,
            host_files: Vec::new(),
            spins: Vec::new(),
        };
        let symptoms = symptoms(&run);
        let names: Vec<_> = symptoms.iter().map(Symptom::name).collect();
        assert_eq!(names, ["durability", "raft_rules", "exit", "watch", "leases"]);
        assert_eq!(at_first_moment(&symptoms), 2);
    }
}
