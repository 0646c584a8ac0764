//! Implements `show --fork`. It replays a failing run up to a chosen moment, continues from there with different faults
//! or latencies, and counts how often the failure still occurs.
use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
    ops::RangeInclusive,
    time::{Duration, Instant},
};

use detcd_engine::{
    report::{RunResult, Summary, repro::injected_fault, symptom::symptoms},
    runner::Plan,
};
use detcd_history::{Event, Nanos, Stamped, failure::Failure};
use detcd_oracle::describe;
use detcd_sim_core::{injected_bugs::BugChoice, run::Run, scenario::schedule::Schedule};
use detcd_world::seed::Seed;
use parking_lot::Mutex;

use super::{
    branches,
    common::{Job, RunOptions, in_parallel},
    significance::Rate,
};

/// The minimum number of runs for each variant. Each run has different network latencies.
const RUNS_EACH: u64 = 5;
/// The number of runs that measure how often the failure occurs when only the latencies change. If the first
/// [`RUNS_EACH`] runs all fail, the rest are skipped.
const RUNS_FOR_RATE: u64 = 20;

/// One way to continue the run.
struct Variant {
    name: String,
    without: Vec<String>,
}

/// Continues a run from one moment.
struct Fork<'a> {
    options: &'a RunOptions,
    plan: &'a Plan,
    from: Nanos,
    /// The original run's failure, which each continued run is checked for.
    failure: Failure,
    /// The ids of faults that begin after the failure.
    later: Vec<String>,
    jobs: NonZeroUsize,
    ends: Instant,
}

/// Counts the runs that failed like the original run, and those that failed in another way.
#[derive(Default)]
struct Counts {
    rate: Rate,
    others: u64,
}

/// Prints, for each variant, in how many runs the failure still occurs. No run is started after `time`.
///
/// # Errors
/// Fails if the run does not fail after this moment, or if another run cannot be executed.
pub fn compare(
    options: &RunOptions,
    plan: &Plan,
    run: &Run,
    from: Nanos,
    jobs: NonZeroUsize,
    time: Duration,
) -> Result<(), String> {
    let first = *symptoms(run).first().ok_or("the run does not fail, so there is nothing to compare")?;
    let end = first.event.map_or(Nanos(u64::MAX), |event| event.at);
    if end <= from {
        let begins = |event: &&Stamped| matches!(event.event, Event::Fault { on: true, .. }) && event.at < end;
        let last = run.history.iter().rev().find(begins).map_or(end, |event| event.at);
        let before = last.0.saturating_sub(1_000_000) as f64 / 1e9;
        return Err(format!("the run fails at {end}; --at must be before it, such as --at {before:.3}s"));
    }
    if plan.interleaving != plan.scenario.interleaving() {
        return Err("--fork cannot continue a run with --interleaving; leave that out".into());
    }
    if plan.fork.is_some() {
        return Err("--fork cannot continue a run with --from or --without; leave them out".into());
    }
    let faults = droppable_faults(plan, run, from, end);
    let (failure, later, ends) = (first.failure(), faults_after(plan, run, end), Instant::now() + time);
    let fork = Fork { options, plan, from, failure, later, jobs, ends };
    println!("Runs that still fail ({}) if they change at {from}:", fork.failure);
    let same = Variant { name: "with other latencies".into(), without: Vec::new() };
    let mut counts = fork.count(&same, 1..=RUNS_EACH)?;
    if counts.rate.failing < RUNS_EACH {
        let more = fork.count(&same, RUNS_EACH + 1..=RUNS_FOR_RATE)?;
        counts.rate.failing += more.rate.failing;
        counts.rate.runs += more.rate.runs;
        counts.others += more.others;
    }
    counts.print(&same, "");
    let Some(needed) = counts.rate.runs_needed() else {
        println!(
            "The run fails too rarely to tell which fault matters. Try a later --at, which leaves less to \
                  chance."
        );
        return Ok(());
    };
    fork.try_without(faults, needed.max(RUNS_EACH))
}

impl Fork<'_> {
    /// Continues the run with each of these faults left out in turn, and then with all of them left out. Each variant
    /// is run `runs` times.
    fn try_without(&self, faults: BTreeMap<String, (Nanos, String)>, runs: u64) -> Result<(), String> {
        let without = |(id, (_, name)): (&String, &(Nanos, String))| Variant {
            name: format!("without {name}"),
            without: vec![id.clone()],
        };
        let mut variants: Vec<_> = faults.iter().map(without).collect();
        if faults.len() > 1 {
            let name = "without any of these faults".into();
            variants.push(Variant { name, without: faults.into_keys().collect() });
        }
        for (at, variant) in variants.iter().enumerate() {
            let counts = self.count(variant, 1..=runs)?;
            if counts.rate.failing == 0 && counts.rate.runs < runs {
                println!(
                    "The time is up, and {} variants were not tried. Raise --time to try \
                          them.",
                    variants.len() - at
                );
                break;
            }
            counts.print(variant, if counts.rate.failing == 0 { ": the failure needs it" } else { "" });
        }
        Ok(())
    }

    /// Runs `variant` once for each number in `latencies`, which selects the random latencies, and counts the failures.
    fn count(&self, variant: &Variant, latencies: RangeInclusive<u64>) -> Result<Counts, String> {
        let jobs = Vec::from_iter(latencies.map(|number| self.job(variant, number)));
        let shares = jobs.chunks(branches::share(jobs.len(), self.jobs, self.plan.has_programs()));
        let counts = Mutex::new(Ok(Counts::default()));
        let add = |_, result: Result<Summary, String>, _| {
            let mut counts = counts.lock();
            match (&mut *counts, result) {
                (Ok(counts), Ok(summary)) => {
                    let fails = summary.failed_with(&self.failure).is_some();
                    counts.rate.runs += 1;
                    counts.rate.failing += u64::from(fails);
                    counts.others += u64::from(summary.result == RunResult::Violated && !fails);
                }
                (_, Err(error)) => *counts = Err(error),
                (Err(_), _) => {}
            }
            counts.is_ok() && Instant::now() < self.ends
        };
        let in_time = shares.take_while(|_| Instant::now() < self.ends);
        in_parallel(self.jobs, in_time, |share| branches::run_all(share, add), |_, goes_on| goes_on);
        counts.into_inner()
    }

    /// Returns the run of `variant` with these latencies.
    fn job(&self, variant: &Variant, latencies: u64) -> Job {
        let time = format!("{:.9}s", self.from.0 as f64 / 1e9);
        let mut more = vec!["--from".to_owned(), time, "--interleaving".into(), latencies.to_string()];
        more.extend(variant.without.iter().chain(&self.later).flat_map(|id| ["--without".to_owned(), id.clone()]));
        Job::unsaved(&self.options.scenario, self.plan.given_seed(), Some(BugChoice(self.plan.bug)), &more)
    }
}

impl Counts {
    fn print(&self, variant: &Variant, verdict: &str) {
        let Counts { rate: Rate { failing, runs }, others } = self;
        let others = if *others > 0 { format!(" ({others} fail in another way)") } else { String::new() };
        println!("  {failing} of {runs}  {}{verdict}{others}", variant.name);
    }
}

/// Like [`faults_between`], but returns only the faults that can be dropped. This excludes membership changes that
/// began before `from`.
fn droppable_faults(plan: &Plan, run: &Run, from: Nanos, end: Nanos) -> BTreeMap<String, (Nanos, String)> {
    let mut faults = faults_between(run, from, end);
    let planned = Schedule::new(&plan.scenario, Seed(plan.seed)).faults;
    let reconfigures = planned.iter().filter(|planned| planned.fault.properties().reconfigures);
    let reconfigures: BTreeSet<_> = reconfigures.map(|planned| planned.id.to_string()).collect();
    faults.retain(|id, (begun, _)| *begun >= from || !reconfigures.contains(id));
    faults
}

/// Returns the ids of the faults that begin after `end`. They cannot have caused the original failure, but could cause
/// a similar one in a continued run.
fn faults_after(plan: &Plan, run: &Run, end: Nanos) -> Vec<String> {
    let begun: BTreeSet<_> =
        run.history.iter().take_while(|event| event.at <= end).filter_map(injected_fault).collect();
    let planned = Schedule::new(&plan.scenario, Seed(plan.seed)).faults.into_iter();
    planned.map(|planned| planned.id.to_string()).filter(|id| !begun.contains(&**id)).collect()
}

/// Returns the faults that are active at any time between `from` and `end`, as a map from id to `(start time, name)`.
fn faults_between(run: &Run, from: Nanos, end: Nanos) -> BTreeMap<String, (Nanos, String)> {
    let mut faults = BTreeMap::new();
    for stamped in run.history.iter().take_while(|stamped| stamped.at < end) {
        if let Event::Fault { fault, on, .. } = &stamped.event {
            let id = describe::id_of_fault(fault);
            if *on {
                faults.insert(id.to_owned(), (stamped.at, fault.to_string()));
            } else if stamped.at < from {
                faults.remove(id);
            }
        }
    }
    faults
}
