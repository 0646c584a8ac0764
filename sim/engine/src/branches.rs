//! Executes runs that differ only in their faults from one simulation, which is copied wherever they part.
//!
//! Each copy is a process of its own, and reports its own results. It has the hash of the same run made from the start.
use std::{process, sync::Arc, time::Duration};

use detcd_sim_core::{
    injector::{self, Variants},
    monitor::watchdog::{self, Ended, Finish},
    run::Run,
};
use parking_lot::Mutex;

use super::{
    plan::Plan,
    repetition,
    runner::{self, Shared},
    spins,
};

/// Gets the number of a plan and its run. It may be called in another process.
pub type Report = Arc<dyn Fn(usize, &Run) + Send + Sync>;

/// Executes plans that have the same [world](Plan::world), each with its number. A run whose branch cannot be made is
/// not reported. The process must have no other threads and no other children, and exits if a simulation hangs.
pub fn run(plans: Vec<(usize, Plan)>, report: &Report, repeats: bool) {
    let (numbers, plans): (Vec<_>, Vec<_>) = plans.into_iter().unzip();
    let plans: Arc<[Plan]> = plans.into();
    let shared = Arc::new(Mutex::new(Shared::default()));
    let variants = Variants::new(plans.len());
    let tree = Tree {
        numbers,
        plans: plans.clone(),
        variants: variants.clone(),
        shared: shared.clone(),
        report: report.clone(),
        repeats,
    };
    let finish: Finish = Arc::new(move |ended| tree.finish(ended));
    variants.finish_with(Some(finish.clone()));
    let own = variants.clone();
    let seed = plans[0].executor_seed();
    let ended = watchdog::simulate(seed, move || runner::simulate_variants(plans, own, shared), &|_| {});
    variants.finish_with(None);
    finish(ended);
}

struct Tree {
    numbers: Vec<usize>,
    plans: Arc<[Plan]>,
    variants: Variants,
    shared: Arc<Mutex<Shared>>,
    report: Report,
    /// Whether a failure under the rules of POSIX is tried again under those of ext4.
    repeats: bool,
}

impl Tree {
    /// Reports the variants that this process has simulated to their end.
    fn finish(&self, ended: Ended) {
        let shared = runner::result(&self.plans[0], &self.shared, ended);
        let remaining = self.variants.remaining().into_iter().map(|it| (self.numbers[it], self.plans[it].clone()));
        let mut remaining = Vec::from_iter(remaining);
        if (self.plans[0].debugging.spins.len() + 1..spins::ATTEMPTS_MAX).contains(&shared.spins.len()) {
            remaining.iter_mut().for_each(|(_, plan)| plan.debugging.spins.clone_from(&shared.spins));
            return run(remaining, &self.report, self.repeats);
        }
        // Several variants remain only if the run has ended before their faults could differ. Its history can be
        // judged only once, so the others are left to the caller.
        let (number, plan) = remaining.swap_remove(0);
        let faults = injector::stats_of_variant(&plan.schedule(Duration::ZERO), &shared.faults);
        let mut run = runner::settle_excuse(&plan, Run { faults, ..shared }, &|_| {});
        if !run.spins.is_empty() {
            spins::remember(&plan, &run);
        }
        if self.repeats {
            run.fails_on_ext4 = repetition::fails_on_ext4(&run, &plan, &|_| {});
        }
        (self.report)(number, &run);
        if run.is_thread_lost() {
            process::exit(0); // The simulation's thread cannot be ended in any other way.
        }
    }
}
