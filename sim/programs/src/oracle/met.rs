//! Tells which faults the programs have met. A program that sleeps through every fault has shown nothing.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{Event, ProgramEvent, Stamped};
use detcd_oracle::describe;
use detcd_sim_core::scenario::programs::{Machines, program_of};
use serde::{Deserialize, Serialize};

/// A fault that the programs have met.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Met {
    /// The id of the fault, such as `kill/1`.
    pub fault: String,
    /// The number of calls that were sent, were answered or failed while the fault was active or shortly after it.
    pub calls: u64,
    /// The number of those that failed.
    pub failed: u64,
}

/// Returns the faults that the programs have met.
///
/// A fault is met if a call is sent, is answered or fails while the fault is active, or within `aftermath_ns` after it.
/// A fault that hits a program is also met if that program does anything later. If the programs do not call the store,
/// their calls cannot be seen, so then anything that any program does later counts.
pub fn met(history: &[Stamped], machines: &Machines, aftermath_ns: u64, calls_store: bool) -> Vec<Met> {
    let acts = history.iter().filter_map(|stamped| match &stamped.event {
        Event::Program { program, what } if program_of(machines, program).is_some() => {
            Some((stamped, &**program, what))
        }
        _ => None,
    });
    let acts: Vec<_> = acts.collect();
    let last_acts = acts.iter().filter(|(.., what)| is_sign_of_life(what));
    let last_acts: BTreeMap<_, _> = last_acts.map(|(stamped, machine, _)| (*machine, stamped.sequence)).collect();
    let mut all = Vec::new();
    for begin in history {
        let Event::Fault { fault, on: true, is_harmless: false } = &begin.event else { continue };
        let is_end =
            |it: &&Stamped| matches!(&it.event, Event::Fault { fault: other, on: false, .. } if other == fault);
        let end = history[begin.sequence as usize..].iter().find(is_end).map_or(u64::MAX, |end| end.at.0);
        let later = &acts[acts.partition_point(|(stamped, ..)| stamped.sequence < begin.sequence)..];
        let meanwhile = later.iter().take_while(|(stamped, ..)| stamped.at.0 <= end.saturating_add(aftermath_ns));
        let failed = meanwhile.clone().filter(|(.., what)| is_failure(what)).count() as u64;
        let calls = meanwhile.filter_map(|(stamped, machine, what)| match what {
            ProgramEvent::NotConnected { .. } => Some((machine, Err(stamped.sequence))),
            _ => Some((machine, Ok(number_of_call(what)?))),
        });
        let calls = calls.collect::<BTreeSet<_>>().len() as u64;
        let is_witness = |machine: &str| !calls_store || describe::targets_of_fault(fault).any(|it| it == machine);
        let has_witness = last_acts.iter().any(|(machine, last)| *last > begin.sequence && is_witness(machine));
        if calls > 0 || has_witness {
            all.push(Met { fault: describe::id_of_fault(fault).to_owned(), calls, failed });
        }
    }
    all
}

fn is_failure(what: &ProgramEvent) -> bool {
    matches!(what, ProgramEvent::CallFailed { .. } | ProgramEvent::NotConnected { .. })
}

fn number_of_call(what: &ProgramEvent) -> Option<u64> {
    use ProgramEvent::{Answer, Call, CallFailed};
    let (Call { number, .. } | Answer { number, .. } | CallFailed { number, .. }) = what else { return None };
    Some(*number)
}

fn is_sign_of_life(what: &ProgramEvent) -> bool {
    match what {
        ProgramEvent::Printed { .. } | ProgramEvent::Operation { .. } => true,
        ProgramEvent::Ended { how } => how.is_by_itself(),
        _ => is_failure(what) || number_of_call(what).is_some(),
    }
}
