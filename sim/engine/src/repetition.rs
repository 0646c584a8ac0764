//! Repeats a run that has guests (real binaries inside the simulation), and compares the two runs. This is needed
//! because a real process may depend on things that the seed does not control.
use std::time::Duration;

use detcd_oracle::checkers::Verdict;
use detcd_sim_core::run::Run;
use detcd_world::seed::Seed;

use super::runner::{self, Plan};

/// The name of the report row that shows whether the second run matched the first.
pub const REPETITION: &str = "repetition";
/// One in this many passing runs is repeated.
const SHARE: u64 = 10;

const CAUSES: &str =
    "The usual causes are files of your computer that change during the runs, and the instruction rdrand";

/// Like [`runner::run`], but if the plan has guests, repeats every failing run and a sample of the passing runs. A row
/// of the report says whether the two runs matched.
pub fn run(plan: &Plan, progress: &dyn Fn(Duration)) -> Run {
    let mut run = runner::run(plan, progress);
    confirm(&mut run, plan, |plan| runner::run(plan, progress));
    run
}

/// If `run` has guests, repeats it and compares the two runs. Every failing run is repeated, but only a sample of the
/// passing runs. `execute` must be the function that produced `run` from `plan`.
pub fn confirm(run: &mut Run, plan: &Plan, execute: impl FnOnce(&Plan) -> Run) {
    let has_failed = run.abort.is_some() || run.has_violation();
    let is_drawn = Seed(plan.seed).child("repetition", 0).draws().below(SHARE) == 0;
    if run.guest_calls.count == 0 || run.is_thread_lost() || !(has_failed || is_drawn) {
        return;
    }
    let again = execute(&Plan { trace: None, repeats: Some(run.guest_calls.fingerprints()), ..plan.clone() });
    let verdict = match difference(run, &again) {
        None => Verdict::Holds { checked: run.guest_calls.count as u64, undecided: 0 },
        Some(difference) => Verdict::Undecided { why: format!("THIS RUN DOES NOT REPEAT. {difference}. {CAUSES}") },
    };
    run.checkers.push((REPETITION, verdict));
}

fn difference(first: &Run, second: &Run) -> Option<String> {
    let of_hashes = || "No system call was seen to differ, but the hashes do".to_owned();
    first.guest_calls.difference(&second.guest_calls).or_else(|| (first.hash != second.hash).then(of_hashes))
}
