//! Begins a run again each time that a guest spins in a loop which can be interrupted only if it is known in advance.
//!
//! The host's timer finds these loops, so another attempt might find others. They are therefore kept in the cache, and
//! the same run on the same computer takes them from there.
use std::path::PathBuf;

use detcd_programs::cache::Entry;
use detcd_sim_core::run::Run;

use super::plan::Plan;

/// A run begins at most this often. A loop needs one attempt in each process that has it.
pub(crate) const ATTEMPTS_MAX: usize = 64;

/// Executes the plan until it finds no further spin.
pub fn until_known(plan: &Plan, execute: impl Fn(&Plan) -> Run) -> Run {
    let mut plan = recall(plan).unwrap_or_else(|| plan.clone());
    let known = plan.debugging.spins.len();
    let mut run = execute(&plan);
    for _ in 1..ATTEMPTS_MAX {
        if run.spins.len() == plan.debugging.spins.len() {
            break;
        }
        plan.debugging.spins = run.spins;
        run = execute(&plan);
    }
    if run.spins.len() > known {
        remember(&plan, &run);
    }
    run
}

/// Returns the plan with the spins that an earlier command has found for it.
fn recall(plan: &Plan) -> Option<Plan> {
    let path = path(plan).filter(|path| plan.debugging.spins.is_empty() && path.exists())?;
    let texts: Vec<String> = Entry::open(&path)?.read()?;
    let mut plan = plan.clone();
    plan.debugging.spins = texts.iter().map(|text| text.parse().ok()).collect::<Option<_>>()?;
    plan.debugging.is_repetition = true;
    Some(plan)
}

pub(crate) fn remember(plan: &Plan, run: &Run) {
    if let Some(mut entry) = path(plan).and_then(|path| Entry::open(&path)) {
        entry.write(run.host_files.iter().cloned(), &Vec::from_iter(run.spins.iter().map(ToString::to_string)));
    }
}

fn path(plan: &Plan) -> Option<PathBuf> {
    let Plan { scenario, seed, interleaving, bug, fork, .. } = plan;
    if scenario.programs.is_empty() {
        return None;
    }
    let key = format!("{} {:?}", scenario.text, (scenario.programs.folder(), seed, interleaving, bug, fork));
    // The runs without faults of a search have the text of their scenario, but other dates and no faults.
    let key =
        format!("{key} {:?}", (scenario.clock.epoch_s, scenario.faults.len(), scenario.programs.search.is_some()));
    Entry::path(None, "spins", &key)
}
