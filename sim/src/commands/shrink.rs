//! `shrink`: takes everything out of a failing run that its failure does not need.
//!
//! Each candidate is a repro file that runs in a process of its own, or [in a branch](super::branches). It is kept if
//! the run still fails with the same checker and cause. First the run is cut off at the violation, because nothing
//! later can have led to it. Then faults are left out, the last ones first, because everything before them stays the
//! same. Then it tries to leave out each remaining fault with different luck, meaning another order of tasks or another
//! seed. See [`significance`](super::significance).
use std::{
    collections::HashSet,
    fs,
    num::NonZeroUsize,
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use detcd_engine::{
    report::{Summary, delta_debugging::minimise, program, repro::Repro},
    runner::{self, Plan},
};
use detcd_history::failure::Failed;
use detcd_sim_core::{injected_bugs::BugChoice, scenario::Found, workload::PlannedCall};
use indicatif::ProgressBar;
use parking_lot::Mutex;
use toml::{Table, Value};

use super::{
    branches,
    common::{Job, RunOptions, in_parallel, jobs_or_cores, parse_time, progress_bar, try_one, usage_error},
    significance::{RUNS_MAX, Rate},
};

/// The numeric settings that shrinking tries to reduce. Each row has the table, the name and the lowest value.
const NUMBERS: [(&str, &str, i64); 6] = [
    ("cluster", "spares", 0),
    ("workload", "watchers", 0),
    ("workload", "clients", 1),
    ("cluster", "nodes", 1),
    ("workload", "keys", 1),
    ("workload", "ops_per_second", 1),
];
/// The settings that shrinking never removes, because their defaults would make a run longer, or because they define
/// what is tested.
const KEPT: [&str; 8] =
    ["ends_early", "run_ms", "recovery_phase_ms", "programs", "checks", "folder", "kubernetes", "compare"];
/// The shortest `run_ms` that a scenario can have.
const RUN_MS_MIN: u64 = 1_000;
/// The number of other interleavings (orders of tasks) that the shrunk run is tried with.
const INTERLEAVINGS: u64 = 20;
/// The time limit for trying the shrunk run with other interleavings.
const LAST_RUNS: Duration = Duration::from_secs(20);
/// The largest size of a repro file that lists the clients' calls, in bytes.
const CALLS_BYTES_MAX: usize = 1 << 20;
/// The number of attempts for each candidate if the failure depends on luck. Each attempt has another order of tasks or
/// another seed.
const TRIES: u64 = 4;

/// Reduce a failing run to the faults and settings that its failure needs
///
/// The repro file is rewritten each time a smaller one is found, so you can stop the command at any time.
#[derive(clap::Args)]
#[command(after_help = "Exit codes:\n  \
    0  the repro file is as small as it gets, or the time is up\n \
    64  the run does not fail, so there is nothing to shrink")]
pub struct Args {
    #[command(flatten)]
    run: RunOptions,
    /// The repro file to write
    #[arg(long, default_value = "repro.toml", value_name = "FILE")]
    out: PathBuf,
    /// How many runs are executed in parallel. The default is one for each core
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Stop shrinking after this time, such as 90s or 5m. The result is then run with other interleavings, to see how
    /// reliably it fails
    #[arg(long, default_value = "100s", value_name = "TIME", value_parser = parse_time)]
    time: Duration,
}

pub fn main(args: &Args) -> u8 {
    let plan = match args.run.plan() {
        Ok(plan) => plan,
        Err(code) => return code,
    };
    match shrink(args, &plan) {
        Ok(()) => 0,
        Err(error) => usage_error(error),
    }
}

fn shrink(args: &Args, plan: &Plan) -> Result<(), String> {
    let (file, seed, interleaving) = (&args.run.scenario, plan.seed, plan.interleaving);
    let first = try_one(file, plan.given_seed(), interleaving, Some(BugChoice(plan.bug)))?;
    let known = plan.scenario.found.as_ref().map(|found| &found.failure);
    let failed = known.and_then(|failure| first.failed_with(failure)).or(first.failures.first());
    let Failed { failure, at_ms } = failed.cloned().ok_or_else(|| {
        format!("{} with seed {seed}: the run does not fail, so there is nothing to shrink", file.display())
    })?;
    let found = Found { seed, interleaving, bug: plan.bug, failure, idle: first.idle_faults.clone(), command: None };
    let dir = std::env::temp_dir().join(format!("detcd-shrink-{}", std::process::id()));
    fs::create_dir_all(&dir).map_err(|error| format!("{}: cannot create the directory: {error}", dir.display()))?;
    let mut shrinking = Shrinking {
        args,
        dir: dir.clone(),
        best: Repro::new(&plan.scenario, found),
        failed_at_ms: at_ms,
        ends: Instant::now() + args.time,
        started: Instant::now(),
        bar: progress_bar(args.time.as_secs()),
        runs: 0,
        holding: Mutex::default(),
        tries: 1,
        needs: Needs::Unknown,
        error: None,
    };
    let faults = shrinking.best.faults.len();
    shrinking.run();
    let is_over = Instant::now() >= shrinking.ends;
    shrinking.ends = Instant::now() + LAST_RUNS;
    let others = shrinking.other_interleavings_that_fail();
    shrinking.bar.finish_and_clear();
    let _ = fs::remove_dir_all(&dir); // The directory holds only candidates, so an error does not matter.
    let Shrinking { best, runs, started, needs, error, .. } = shrinking;
    if let Some(error) = error {
        return Err(error);
    }
    let out = args.out.display();
    let failure = best.found.failure.to_string();
    println!("failure   {failure}{}", if failure.contains('#') { " (# stands for any number or value)" } else { "" });
    println!("faults    {} of {faults} are left{}", best.faults.len(), needs.explain(best.faults.len()));
    if let Some(calls) = &best.calls {
        println!("calls     {} are left", calls.len());
    }
    println!("luck      it also fails with {others} of {INTERLEAVINGS} other interleavings");
    println!("effort    {runs} runs in {:.0} s", started.elapsed().as_secs_f64());
    println!("saved     {out}");
    let out = program::quote(out);
    if is_over {
        println!("time      ran out; to continue, run {} shrink {out} --out {out} --time 5m", program::name());
    }
    println!("replay    {} run {out}", program::name());
    Ok(())
}

/// Whether the failure needs the faults that are left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    /// There was no time to find out.
    Unknown,
    /// The run fails so seldom that many more runs would be needed to tell.
    TooSeldom,
    /// The failure needs every remaining fault. With any one of them removed, the run did not fail with any order of
    /// tasks or seed that was tried.
    Each,
}

impl Needs {
    fn explain(self, faults: usize) -> &'static str {
        match self {
            _ if faults == 0 => "",
            Needs::Unknown => {
                "; there was no time to check with other interleavings that the failure needs each of them"
            }
            Needs::TooSeldom => "; the run fails too rarely to tell whether the failure needs each of them",
            Needs::Each => ", and the failure needs all of them",
        }
    }
}

struct Shrinking<'a> {
    args: &'a Args,
    /// The directory for the candidates' files.
    dir: PathBuf,
    /// The smallest repro that still fails.
    best: Repro,
    /// The simulated time at which the smallest repro fails. See [`Failed::at_ms`].
    failed_at_ms: Option<u64>,
    started: Instant,
    bar: ProgressBar,
    ends: Instant,
    runs: u64,
    /// The texts of the candidates that were run and did not fail, so that they are not run again.
    holding: Mutex<HashSet<String>>,
    /// The number of attempts for each candidate. Each attempt has another order of tasks or another seed.
    tries: u64,
    needs: Needs,
    /// The error that has stopped the shrinking, if any.
    error: Option<String>,
}

impl Shrinking<'_> {
    fn run(&mut self) {
        self.write_best();
        self.end_at_violation();
        self.drop_idle_faults();
        self.drop_last_faults();
        self.drop_faults();
        let others = (1..=TRIES).map(|luck| self.best.with_luck(luck)).collect();
        if self.rate(others).failing < TRIES {
            self.tries = TRIES;
            self.drop_faults();
        }
        self.needs = self.drop_faults_with_luck();
        self.drop_setting("recovers");
        for (table, name, least) in NUMBERS {
            self.reduce_number(table, name, least);
        }
        self.drop_settings();
        self.drop_faults();
        self.end_at_violation();
        self.drop_calls();
    }

    /// Lists the clients' calls in the repro file, and then removes those that the failure does not need. The file
    /// keeps the random calls of its seed instead if the run no longer fails with the list, or if the list is too
    /// large.
    fn drop_calls(&mut self) {
        let Found { seed, ref failure, .. } = self.best.found;
        // The calls are collected from a run in this process, where a run that hangs or exceeds its memory limit could
        // not be stopped.
        if matches!(&*failure.checker, "hang" | "memory") || self.best.has_programs() {
            return;
        }
        let Some(scenario) = self.best.scenario().ok().filter(|_| Instant::now() < self.ends) else { return };
        let run = runner::run(&Plan::new(scenario, seed), &|_| {});
        let mut calls = PlannedCall::all(&run.history);
        calls.retain(|call| self.failed_at_ms.is_none_or(|end| call.at_us <= 1_000 * end));
        let written = Repro { calls: Some(calls.clone()), ..self.best.clone() };
        if run.is_thread_lost() || written.to_string().len() > CALLS_BYTES_MAX || self.try_all(&[written]).is_none() {
            return;
        }
        let base = self.best.clone();
        minimise(calls, self.ends, |candidates| {
            let repros = candidates.iter().map(|calls| Repro { calls: Some(calls.clone()), ..base.clone() });
            self.try_all(&repros.collect::<Vec<_>>())
        });
    }

    /// Tries to shorten the repro so that its faults end at the time of the violation.
    fn end_at_violation(&mut self) {
        let Some(ms) = self.failed_at_ms.filter(|ms| *ms < self.best.run_ms()) else { return };
        let without_later = self.best.without_faults_from(Duration::from_millis(ms));
        let mut shorter = without_later.clone();
        shorter.end_at(ms.max(RUN_MS_MIN));
        // Also try dropping only the later faults and keeping `run_ms`, because a fault that is cut short may behave
        // differently.
        self.try_all(&[shorter, without_later]);
    }

    /// Leaves out the faults that were not injected before the violation.
    fn drop_idle_faults(&mut self) {
        let mut without = self.best.clone();
        without.faults.retain(|planned| !self.best.found.idle.contains(&planned.id.to_string()));
        if without.faults.len() < self.best.faults.len() {
            self.try_all(&[without]);
        }
    }

    /// Leaves out as many of the last faults as possible.
    fn drop_last_faults(&mut self) {
        let all = self.best.faults.clone();
        let number = |repro: &Repro| Some(repro.faults.len() as i64);
        let with = |repro: &Repro, count: i64| Repro { faults: all[..count as usize].to_vec(), ..repro.clone() };
        self.reduce(0, number, with);
    }

    /// Removes each fault that the failure does not need. A fault counts as unneeded if the run still fails without it,
    /// possibly with another order of tasks or another seed.
    fn drop_faults_with_luck(&mut self) -> Needs {
        while !self.best.faults.is_empty() {
            let others = (1..=INTERLEAVINGS).map(|luck| self.best.with_luck(luck)).collect();
            let needed = self.rate(others).runs_needed();
            let is_smaller = (0..self.best.faults.len()).rev().any(|at| {
                let mut without = self.best.clone();
                without.faults.remove(at);
                let candidates: Vec<_> = (1..=needed.unwrap_or(RUNS_MAX)).map(|luck| without.with_luck(luck)).collect();
                self.keep_first(&candidates).is_some()
            });
            if !is_smaller {
                let is_over = Instant::now() >= self.ends;
                return if is_over { Needs::Unknown } else { needed.map_or(Needs::TooSeldom, |_| Needs::Each) };
            }
        }
        Needs::Each
    }

    fn drop_faults(&mut self) {
        let base = self.best.clone();
        minimise(base.faults.clone(), self.ends, |candidates| {
            let repros = candidates.iter().map(|faults| Repro { faults: faults.clone(), ..base.clone() });
            self.try_all(&repros.collect::<Vec<_>>())
        });
    }

    /// Leaves out settings, so that they have their defaults.
    fn drop_settings(&mut self) {
        let base = self.best.clone();
        let all = droppable(&base.settings);
        minimise(all.clone(), self.ends, |candidates| {
            let with_only = |kept: &Vec<SettingPath>| {
                let mut settings = base.settings.clone();
                all.iter().filter(|path| !kept.contains(path)).for_each(|path| remove(&mut settings, path));
                Repro { settings, ..base.clone() }
            };
            self.try_all(&candidates.iter().map(with_only).collect::<Vec<_>>())
        });
    }

    fn drop_setting(&mut self, name: &str) {
        let mut without = self.best.clone();
        if without.settings.remove(name).is_some() {
            self.try_all(&[without]);
        }
    }

    fn reduce_number(&mut self, table: &str, name: &str, least: i64) {
        let number = |repro: &Repro| repro.settings.get(table)?.get(name)?.as_integer();
        let with = |repro: &Repro, number: i64| {
            let mut repro = repro.clone();
            let table = repro.settings.get_mut(table).and_then(Value::as_table_mut).expect("it has the number");
            table.insert(name.to_owned(), Value::Integer(number));
            repro
        };
        self.reduce(least, number, with);
    }

    /// Searches for the smallest value of a numeric setting, down to `least`, with which the run still fails. `number`
    /// reads the setting, and `with` changes it.
    fn reduce(&mut self, mut least: i64, number: impl Fn(&Repro) -> Option<i64>, with: impl Fn(&Repro, i64) -> Repro) {
        while let Some(most) = number(&self.best).filter(|most| *most > least) {
            let middle = least + (most - least) / 2;
            let numbers = if middle > least { vec![least, middle] } else { vec![least] };
            let candidates: Vec<_> = numbers.into_iter().map(|number| with(&self.best, number)).collect();
            match self.try_all(&candidates) {
                Some(0) => return,
                Some(_) => least += 1, // The run failed with `middle`, but not with `least`.
                None => least = middle + 1,
            }
        }
    }

    /// Keeps the first candidate that fails, and returns its index. If the failure depends on luck, the candidates are
    /// retried with other orders of tasks or other seeds.
    fn try_all(&mut self, candidates: &[Repro]) -> Option<usize> {
        (0..self.tries).find_map(|luck| {
            let candidates: Vec<_> = candidates.iter().map(|repro| repro.with_luck(luck)).collect();
            self.keep_first(&candidates)
        })
    }

    /// Keeps the first of these candidates that fails, and returns its position.
    fn keep_first(&mut self, candidates: &[Repro]) -> Option<usize> {
        let failing = self.failing(candidates, true);
        self.show_progress();
        let (at, summary) = failing.into_iter().min_by_key(|(at, _)| *at)?;
        self.best = candidates[at].clone();
        self.failed_at_ms = summary.failed_with(&self.best.found.failure).and_then(|failed| failed.at_ms);
        self.best.found.idle = summary.idle_faults;
        self.write_best();
        Some(at)
    }

    fn other_interleavings_that_fail(&mut self) -> u64 {
        let next = self.best.found.interleaving + 1;
        self.rate((next..next + INTERLEAVINGS).map(|number| self.best.with_interleaving(number)).collect()).failing
    }

    /// Runs these repros, and counts how many of them fail.
    fn rate(&mut self, repros: Vec<Repro>) -> Rate {
        Rate { failing: self.failing(&repros, false).len() as u64, runs: repros.len() as u64 }
    }

    /// Runs the candidates, and returns the index and summary of each one that reproduces the original failure. With
    /// `one_is_enough`, no further candidate is started after the first such failure.
    fn failing(&mut self, candidates: &[Repro], one_is_enough: bool) -> Vec<(usize, Summary)> {
        let (dir, ends) = (&self.dir, self.ends);
        // If the failure occurs before the faults end, the candidates need only a short recovery phase. A
        // comparison needs the whole one.
        let is_early =
            self.failed_at_ms.is_some_and(|ms| ms <= self.best.run_ms()) && !self.best.settings.contains_key("compare");
        let failing = Mutex::new(Vec::new());
        let runs = AtomicU64::new(0);
        let holding = &self.holding;
        let goes_on = || Instant::now() < ends && (!one_is_enough || failing.lock().is_empty());
        // Writes the file of a candidate, unless it is known to hold.
        let prepare = |at: &usize| {
            let repro = &candidates[*at];
            let mut candidate = if is_early { repro.with_short_recovery() } else { repro.clone() };
            candidate.found.idle.clear(); // The list of idle faults makes no difference to the run.
            let text = candidate.to_string();
            let file = dir.join(format!("{at}.toml"));
            let Found { seed, interleaving, bug, .. } = repro.found;
            let options = ["--interleaving".to_owned(), interleaving.to_string()];
            let is_new = !holding.lock().contains(&text) && fs::write(&file, &text).is_ok();
            is_new.then(|| (Job::unsaved(&file, seed, Some(BugChoice(bug)), &options), (*at, text)))
        };
        let work = |share: &&[usize]| {
            let (jobs, written): (Vec<_>, Vec<_>) = share.iter().filter_map(prepare).unzip();
            branches::run_all(&jobs, |number, result, _| {
                let (at, text) = &written[number];
                let fails = |summary: &Summary| {
                    let failed = summary.failed_with(&candidates[*at].found.failure);
                    let is_in_time = |ms| ms <= candidates[*at].run_ms();
                    failed.is_some_and(|failed| !is_early || failed.at_ms.is_some_and(is_in_time))
                };
                runs.fetch_add(1, Relaxed);
                // An invalid candidate ends without a summary.
                match result.ok().filter(fails) {
                    Some(summary) => failing.lock().push((*at, summary)),
                    None => drop(holding.lock().insert(text.clone())),
                }
                goes_on()
            })
        };
        let jobs = jobs_or_cores(self.args.jobs);
        let numbers = Vec::from_iter(0..candidates.len());
        let shares = numbers.chunks(branches::share(numbers.len(), jobs, self.best.has_programs()));
        in_parallel(jobs, shares.take_while(|_| goes_on()), work, |_, goes_on| goes_on);
        self.runs += runs.into_inner();
        failing.into_inner()
    }

    fn write_best(&mut self) {
        if let Err(error) = fs::write(&self.args.out, self.best.to_string()) {
            self.error = Some(format!("{}: cannot write the file: {error}", self.args.out.display()));
            self.ends = Instant::now();
        }
    }

    fn show_progress(&self) {
        let (faults, settings) = (self.best.faults.len(), paths(&self.best.settings).len());
        let calls = self.best.calls.as_ref().map_or(String::new(), |calls| format!(", {} calls", calls.len()));
        self.bar.set_position(self.started.elapsed().as_secs());
        self.bar.set_message(format!("{faults} faults, {settings} settings{calls} left after {} runs", self.runs));
    }
}

/// The path of a setting: the names of the tables that contain it, followed by its own name.
type SettingPath = Vec<String>;

/// Returns the settings that may be left out.
fn droppable(settings: &Table) -> Vec<SettingPath> {
    paths(settings).into_iter().filter(|path| !KEPT.contains(&&*path[0])).collect()
}

fn paths(table: &Table) -> Vec<SettingPath> {
    let below = |(name, value): (&String, &Value)| match value {
        Value::Table(table) => paths(table).into_iter().map(|path| [vec![name.clone()], path].concat()).collect(),
        _ => vec![vec![name.clone()]],
    };
    table.iter().flat_map(below).collect()
}

/// Removes a setting, and also its table if that leaves it empty.
fn remove(table: &mut Table, path: &[String]) {
    let [name, rest @ ..] = path else { return };
    let is_empty = match table.get_mut(name) {
        Some(Value::Table(inner)) if !rest.is_empty() => {
            remove(inner, rest);
            inner.is_empty()
        }
        _ => true,
    };
    if is_empty {
        table.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_removed_with_empty_tables() {
        let mut table: Table = "a = 1\nb = { c = { d = 1 }, e = 2 }".parse().unwrap();
        assert_eq!(paths(&table), [vec!["a"], vec!["b", "c", "d"], vec!["b", "e"]]);
        remove(&mut table, &["b".into(), "c".into(), "d".into()]);
        assert_eq!(table, "a = 1\nb = { e = 2 }".parse().unwrap());
        remove(&mut table, &["b".into(), "e".into()]);
        assert_eq!(table, "a = 1".parse().unwrap());
    }
}
