//! Repeats a run that has guests (real binaries inside the simulation), and compares the two runs. This is needed
//! because a real process may depend on things that the seed does not control. A failure under the rules of POSIX
//! is also tried under those of ext4.
use std::{sync::Arc, time::Duration};

use detcd_history::{Event, ProgramEvent, Stamped};
use detcd_oracle::checkers::Verdict;
use detcd_sim_core::{
    faults::{Fault, PowerLoss},
    run::Run,
    scenario::FileSystem,
};
use detcd_world::seed::Seed;

use super::runner::{self, Plan};

/// The name of the report row that shows whether the second run matched the first.
pub const REPETITION: &str = "repetition";
/// One in this many passing runs is repeated.
const SHARE: u64 = 10;
/// A failure under the rules of POSIX is tried this often under those of ext4.
pub const EXT4_TRIES: u64 = 6;

const CAUSES: &str = "The usual cause is a file of your computer that changes during the runs";

/// Like [`runner::run`], but if the plan has guests, repeats every failing run and a sample of the passing runs. A row
/// of the report says whether the two runs matched.
pub fn run(plan: &Plan, progress: &dyn Fn(Duration)) -> Run {
    let mut run = runner::run(plan, progress);
    confirm(&mut run, plan, |plan| runner::run(plan, progress));
    run.fails_on_ext4 = fails_on_ext4(&run, plan, progress);
    run
}

/// If a run has failed after a power loss under the rules of POSIX, tries its faults under those of ext4: as they are,
/// with other random losses, and with power losses that take all they can.
pub(crate) fn fails_on_ext4(run: &Run, plan: &Plan, progress: &dyn Fn(Duration)) -> Option<bool> {
    let is_loss = |stamped: &Stamped| matches!(stamped.event, Event::Program { what: ProgramEvent::Lost { .. }, .. });
    let has_failed = |run: &Run| run.has_violation() || run.abort.as_ref().is_some_and(|it| !it.is_thread_lost());
    let is_strict = plan.scenario.disk.file_system != FileSystem::Ext4;
    if !is_strict || !has_failed(run) || !run.history.iter().any(is_loss) {
        return None;
    }
    let mut scenario = (*plan.scenario).clone();
    scenario.disk.file_system = FileSystem::Ext4;
    let fails = |scenario| {
        has_failed(&runner::run(&Plan { scenario: Arc::new(scenario), trace: None, ..plan.clone() }, progress))
    };
    let mut worst = scenario.clone();
    let whole = PowerLoss { torn: false };
    worst
        .faults
        .iter_mut()
        .filter(|it| it.fault.kind() == whole.kind())
        .for_each(|it| it.fault = Box::new(whole.clone()));
    // The random numbers of a fault depend on its name.
    let renamed = |number| {
        let mut renamed = scenario.clone();
        renamed.faults.iter_mut().for_each(|entry| entry.name = format!("try-{number}-{}", entry.name));
        renamed
    };
    Some([scenario.clone(), worst].into_iter().chain((2..EXT4_TRIES).map(renamed)).any(fails))
}

/// If `run` has guests, repeats it and compares the two runs. Every failing run is repeated, but only a sample of the
/// passing runs. `execute` must be the function that produced `run` from `plan`.
pub fn confirm(run: &mut Run, plan: &Plan, execute: impl FnOnce(&Plan) -> Run) {
    let has_failed = run.abort.is_some() || run.has_violation();
    let is_drawn = Seed(plan.given_seed()).child("repetition", 0).draws().below(SHARE) == 0;
    if run.guest_calls.count == 0 || run.is_thread_lost() || !(has_failed || is_drawn) {
        return;
    }
    let repeats = Some(run.guest_calls.fingerprints());
    let harmless_refusals = Some(run.guest_calls.harmless.clone());
    let again = execute(&Plan { trace: None, repeats, harmless_refusals, ..plan.repeating(&run.spins) });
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
