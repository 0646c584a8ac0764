//! `sweep`: many seeds of many scenarios, each in a process of its own, so that no run can influence another. The
//! runs of a search [branch](super::branches) from one simulation.
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write},
    num::NonZeroUsize,
    path::{Path, PathBuf},
    str::FromStr,
    time::{Duration, Instant, SystemTime},
};

use detcd_engine::{
    report::{RunResult, Summary, program},
    runner::run_for_survey,
};
use detcd_history::failure::{Failed, Failure};
use detcd_programs::search;
use detcd_sim_core::{injected_bugs::BugChoice, scenario::built_in};
use detcd_world::seed::Seed;
use indicatif::ProgressBar;
use parking_lot::Mutex;

use super::{
    branches::{self, Origin},
    common::{Job, RUNS, child, in_parallel, load_scenario, parse_time, progress_bar, try_with, usage_error},
    fresh_seeds,
    interruption::{await_signal, interruptible, is_interrupted},
};
use crate::sweeps::{Batches, Inputs, Row, Totals, publish, rows, terminal};

/// One run in this many is executed twice, to check that it is deterministic.
const REPEATED: u64 = 20;
/// One branch in this many is also made from the start, which takes about five times as long.
const BRANCHES_REPEATED: u64 = 50;
/// The names of TOML files that may lie next to scenarios without being scenarios. Any other TOML file must be a
/// scenario, so that none is left out unnoticed.
const OTHER_FILES: [&str; 5] = ["Cargo", "pyproject", "rustfmt", "clippy", "rust-toolchain"];

/// Run scenarios with many seeds, and list the failures
///
/// Runs that fail in the same way are grouped, with a command that repeats the smallest one. The three smallest runs of
/// each group are saved. For a scenario with `[search]`, the report also says how many of its faults were tried.
#[derive(Clone, clap::Args)]
#[command(after_help = "Exit codes:\n  \
    0  all runs hold: no checker found a violation\n  \
    1  a run violates a guarantee, was aborted, ended without a report, or was different when it was repeated\n  \
    2  undecided: a run could not be decided, and no run has a violation\n\n\
    In GitHub Actions, failures also appear as annotations on the scenario files and in the summary of the job.\n\
    For a sharded sweep, `detcd-sim merge DIR` adds them.")]
pub struct Args {
    /// Scenario files, folders of scenario files, or families of built-in scenarios such as crash
    #[arg(required = true)]
    scenarios: Vec<PathBuf>,
    /// The range of seeds, including the last one. The default is 100 seeds that change each day, or with --time as
    /// many as fit
    #[arg(long, value_name = "FIRST..LAST")]
    seeds: Option<Seeds>,
    /// Start no more runs after this time, such as 90s, 30m or 8h
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    time: Option<Duration>,
    /// How many runs are executed in parallel
    #[arg(long, default_value_t = NonZeroUsize::MIN)]
    jobs: NonZeroUsize,
    /// Execute only shard K of N, such as 3/8. All shards may write to the same folder
    #[arg(long, value_name = "K/N")]
    shard: Option<Shard>,
    /// Stop after the first run with a violation. Runs that are already in progress still finish
    #[arg(long)]
    fail_fast: bool,
    /// Shrink the smallest run of each violation, for up to two minutes each
    #[arg(long, conflicts_with = "json")]
    shrink: bool,
    /// Write the results to DIR: a row for each run, the saved runs, summary.md and junit.xml
    ///
    /// If you start the sweep again on the same commit, it skips the runs whose results are already there, unless the
    /// simulator or a file that a run has used has changed. With uncommitted changes it skips none.
    /// `detcd-sim merge DIR` combines the results of several shards.
    #[arg(long, value_name = "DIR")]
    results: Option<PathBuf>,
    /// Inject a bug into the members, to see which seeds find it. `detcd-sim list-bugs` lists the bugs. The default is
    /// the bug that a repro file names, and `none` turns that off
    #[arg(long, value_enum, value_name = "BUG", hide_possible_values = true)]
    inject_bug: Option<BugChoice>,
    /// Print one line of JSON for each run
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Seeds {
    first: u64,
    last: u64,
}

impl FromStr for Seeds {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Seeds, Self::Err> {
        let parse = || {
            let (first, last) = text.split_once("..")?;
            Some(Seeds { first: first.parse().ok()?, last: last.trim_start_matches('=').parse().ok()? })
        };
        let expected = "expected FIRST..LAST with FIRST not above LAST, such as 1..200";
        parse().filter(|seeds| seeds.first <= seeds.last).ok_or(expected)
    }
}

/// One shard of a sweep. `number` counts from 1, and `of` is the total number of shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Shard {
    number: usize,
    of: usize,
}

impl Shard {
    /// Returns whether this run belongs to the shard. Runs are assigned by a hash, so that each shard gets runs of
    /// every scenario.
    fn has(self, (scenario, seed): &Item) -> bool {
        Seed(*seed).child(&scenario.display().to_string(), 1).0 % self.of as u64 == self.number as u64 - 1
    }
}

impl FromStr for Shard {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Shard, Self::Err> {
        let parse = || {
            let (number, of) = text.split_once('/')?;
            Some(Shard { number: number.parse().ok()?, of: of.parse().ok()? })
        };
        parse()
            .filter(|shard| (1..=shard.of).contains(&shard.number))
            .ok_or("expected K/N with K from 1 to N, such as 3/8")
    }
}

/// A scenario and a seed.
type Item = (PathBuf, u64);
/// The failures of each scenario that a branch and its run from the start have both shown.
type Confirmed = Mutex<BTreeSet<(PathBuf, Failure)>>;

pub fn main(args: &Args) -> u8 {
    let args = &Args { scenarios: args.scenarios.iter().flat_map(|path| scenarios_of(path)).collect(), ..args.clone() };
    let mut searches = BTreeMap::new();
    for path in &args.scenarios {
        match load_scenario(path) {
            Ok(scenario) => searches.extend(scenario.programs.search.is_some().then(|| (path.clone(), scenario))),
            Err(code) => return code,
        }
    }
    for (path, scenario) in searches.iter().filter(|_| !args.json) {
        if let Some(activity) = search::activity(scenario, &run_for_survey) {
            eprintln!("{}\n{activity}", path.display());
        }
    }
    sweep(args, searches.into_keys().collect()).unwrap_or_else(usage_error)
}

/// Returns the scenarios in this folder and below it, or the scenarios of this family. Any other path is returned as it
/// is.
fn scenarios_of(path: &Path) -> Vec<PathBuf> {
    let mut files = files_in(path);
    if files.is_empty() && !path.is_file() {
        files.extend(built_in::family(&path.to_string_lossy()).into_iter().map(PathBuf::from));
    }
    if files.is_empty() { vec![path.to_owned()] } else { files }
}

fn files_in(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let files = entries.flat_map(|entry| match entry.file_type() {
        _ if entry.file_name() == "target" || entry.file_name().to_string_lossy().starts_with('.') => Vec::new(),
        Ok(kind) if kind.is_dir() => files_in(&entry.path()),
        _ => Vec::from_iter(Some(entry.path()).filter(|path| is_scenario(path))),
    });
    files.collect::<BTreeSet<_>>().into_iter().collect()
}

fn is_scenario(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "toml")
        && !file.file_stem().is_some_and(|name| OTHER_FILES.iter().any(|other| name == *other))
}

/// `searches` are the scenarios with `[search]`.
fn sweep(args: &Args, searches: BTreeSet<PathBuf>) -> Result<u8, String> {
    let commit = rows::commit(&args.scenarios);
    let mut results = args.results.as_deref().map(|dir| Results::open(dir, args.shard, &commit)).transpose()?;
    let seeds = args.seeds.unwrap_or_else(|| {
        // A resumed sweep keeps its seeds.
        let begun = results.iter().flat_map(|results| &results.earlier).map(|summary| summary.seed).min();
        let first = begun.map_or_else(|| fresh_seeds::first(SystemTime::now()), fresh_seeds::first_of_day);
        let seeds = Seeds { first, last: first + if args.time.is_some() { fresh_seeds::A_DAY } else { 100 } - 1 };
        eprintln!("{}: the seeds are those of --seeds {}..{}", program::name(), seeds.first, seeds.last);
        seeds
    });
    // The folder's name includes the process id, because other sweeps may be running at the same time.
    let own = || Path::new(RUNS).join(format!("sweep-{}", std::process::id()));
    let saved_runs = args.results.as_ref().map_or_else(own, |dir| dir.join(rows::SAVED));
    let (mut totals, mut done) = (Totals::default(), BTreeSet::new());
    let earlier = results.iter_mut().flat_map(|results| std::mem::take(&mut results.earlier));
    for mut summary in earlier.filter(|summary| is_planned(args, seeds, summary)) {
        done.insert((PathBuf::from(&summary.scenario), summary.seed));
        summary.saved.take_if(|saved| !saved_runs.join(saved).exists());
        totals.add(summary);
    }
    if totals.runs > 0 {
        eprintln!("{}: {} runs are results of an earlier sweep and are not run again", program::name(), totals.runs);
    }
    let shard = args.shard.unwrap_or(Shard { number: 1, of: 1 });
    let count = (seeds.last - seeds.first).saturating_add(1).saturating_mul(args.scenarios.len() as u64);
    let planned = count.div_ceil(shard.of as u64);
    let (started, bar) = (Instant::now(), progress_bar(100));
    bar.set_message("the first runs have begun");
    let progress =
        Progress { started, time: args.time, skipped: totals.runs, planned, bar: bar.clone(), printed: started };
    let is_wanted = |item: &Item| shard.has(item) && !done.contains(item);
    let has_time = || args.time.is_none_or(|time| started.elapsed() < time);
    let batches = Batches::new(&args.scenarios, seeds.first..=seeds.last, searches, args.jobs, is_wanted);
    let sweep =
        Mutex::new(Sweep { args, saved_runs: saved_runs.clone(), results, totals, progress, write_error: None });
    // Ctrl-C also ends the runs in progress, which must not count as failures.
    let add = |summary| !is_interrupted() && sweep.lock().add(summary) && has_time();
    let confirmed = Mutex::default();
    let work = |(scenario, seeds): &(PathBuf, Vec<u64>)| run(args, &saved_runs, scenario, seeds, &confirmed, add);
    let report_so_far = || {
        bar.finish_and_clear();
        // Ignore write errors, because Ctrl-C may also have killed the process that reads this output.
        let _ = writeln!(io::stderr(), "{}: the sweep was interrupted", program::name());
        if !args.json {
            let _ = write!(io::stdout(), "{}", terminal(&sweep.lock().totals, &saved_runs));
        }
    };
    interruptible(
        || in_parallel(args.jobs, batches.take_while(|_| has_time()), work, |_, goes_on| goes_on),
        report_so_far,
    );
    bar.finish_and_clear();
    sweep.into_inner().finish()
}

struct Sweep<'a> {
    args: &'a Args,
    saved_runs: PathBuf,
    results: Option<Results>,
    totals: Totals,
    progress: Progress,
    write_error: Option<io::Error>,
}

impl Sweep<'_> {
    /// Adds a run. Returns false if no more runs are to begin.
    fn add(&mut self, mut summary: Summary) -> bool {
        let host_files = std::mem::take(&mut summary.host_files);
        // After a write error the file may end with a partial row, so nothing more is appended to it.
        if let Some(results) = self.results.as_mut().filter(|_| self.write_error.is_none()) {
            self.write_error = results.write(&summary, host_files).err();
        }
        if self.args.json {
            println!("{}", serde_json::to_string(&summary).expect("a result can be written as JSON"));
        }
        if let Some(saved) = self.totals.add(summary).and_then(|dropped| dropped.saved) {
            // If the removal fails, the saved run only wastes space, so the error is ignored.
            let _ = fs::remove_dir_all(self.saved_runs.join(saved));
        }
        self.progress.show(&self.totals);
        self.write_error.is_none() && !(self.args.fail_fast && self.totals.result() == RunResult::Violated)
    }

    /// Reports the results, and returns the exit code. A violation takes precedence over an error in writing a report.
    fn finish(self) -> Result<u8, String> {
        let Sweep { args, saved_runs, totals, write_error, .. } = self;
        if !args.json {
            print!("{}", terminal(&totals, &saved_runs));
        }
        // A shard publishes nothing. `detcd-sim merge` publishes the results of all shards together.
        let is_shard = args.shard.is_some();
        let published = if is_shard { Ok(()) } else { publish(&totals, args.results.as_deref(), !args.json) };
        if let Some(error) = write_error {
            return Err(format!("--results: cannot write the results, so the sweep has stopped: {error}"));
        }
        let shrunk = if args.shrink { shrink(args, &totals, &saved_runs) } else { Ok(()) };
        match published.and(shrunk) {
            Err(error) if totals.result() != RunResult::Violated => return Err(error),
            result => drop(result.map_err(usage_error)),
        }
        Ok(totals.result().exit_code())
    }
}

fn is_planned(args: &Args, seeds: Seeds, summary: &Summary) -> bool {
    (seeds.first..=seeds.last).contains(&summary.seed)
        && args.scenarios.iter().any(|path| path.display().to_string() == summary.scenario)
        && match args.inject_bug {
            Some(choice) => summary.bug == choice.0.map(|bug| bug.to_string()),
            None => summary.bug.is_none() || summary.is_bug_of_file,
        }
}

/// Executes these runs of a scenario, and saves those that do not hold. Returns false once `add` has.
fn run(
    args: &Args,
    saved_runs: &Path,
    scenario: &Path,
    seeds: &[u64],
    confirmed: &Confirmed,
    add: impl Fn(Summary) -> bool,
) -> bool {
    let options = vec!["--host-files".into(), "--runs".into(), saved_runs.into()];
    let job =
        |seed: &u64| Job { scenario: scenario.to_owned(), seed: *seed, bug: args.inject_bug, options: options.clone() };
    let jobs = Vec::from_iter(seeds.iter().map(job));
    branches::run_all(&jobs, |number, result, origin| {
        let job = &jobs[number];
        add(match (result, origin) {
            (Ok(branch), Origin::Branch) if is_trusted(job, &branch, confirmed) => branch,
            (_, Origin::Branch) => confirm(job, job.run()),
            (result, Origin::Start) => confirm(job, result),
        })
    })
}

/// Compares the first branch with each failure, and a sample of the others, with the same run made from the start.
fn is_trusted(job: &Job, branch: &Summary, confirmed: &Confirmed) -> bool {
    let failure = branch.failures.first().filter(|_| branch.result == RunResult::Violated);
    let failure = failure.map(|failed| (job.scenario.clone(), failed.failure.clone()));
    let is_new = failure.as_ref().is_some_and(|failure| !confirmed.lock().contains(failure));
    if !is_new && !is_drawn(branch, BRANCHES_REPEATED) {
        return true;
    }
    let is_same = repeat(job, branch).is_ok_and(|again| again.hash == branch.hash);
    confirmed.lock().extend(failure.filter(|_| is_same));
    if !is_same && !is_interrupted() {
        eprintln!("{}: the branch of seed {} does not repeat, so it is run from the start", program::name(), job.seed);
    }
    is_same
}

fn is_drawn(summary: &Summary, one_in: u64) -> bool {
    Seed(summary.seed).child(&summary.scenario, 0).0.is_multiple_of(one_in)
}

fn repeat(Job { scenario, seed, bug, .. }: &Job, first: &Summary) -> Result<Summary, String> {
    try_with(scenario, *seed, *bug, &[&["--repeat-spins".to_owned()], &first.spins[..]].concat())
}

/// Returns the summary of a run. One run in [`REPEATED`] is executed a second time, and both executions must be
/// identical.
fn confirm(job @ Job { scenario, seed, bug, .. }: &Job, result: Result<Summary, String>) -> Summary {
    let bug = *bug;
    let failed = |summary: Summary, checker: &str, expected: &str, why: String| Summary {
        result: RunResult::Violated,
        failures: vec![Failed { failure: Failure::new(checker, expected), at_ms: None }],
        why: vec![why],
        ..summary
    };
    let summary = match result {
        Ok(summary) => summary,
        Err(error) => {
            await_signal();
            let bug = bug.and_then(|choice| choice.0).map(|bug| bug.to_string());
            let scenario = scenario.display().to_string();
            let summary = Summary { scenario, seed: *seed, bug, ..Summary::default() };
            return failed(summary, "no report", "a report at the end of the run", error);
        }
    };
    if summary.result != RunResult::Holds || !is_drawn(&summary, REPEATED) {
        return summary;
    }
    match repeat(job, &summary) {
        Ok(again) if again.hash == summary.hash => summary,
        again => {
            let hash = again.map_or_else(|error| error, |again| again.hash);
            let command =
                format!("{} determinism {} --seed {seed}", program::name(), program::quote(&summary.scenario));
            let why = format!("the hash was {} and then {hash}; see `{command}`", summary.hash);
            failed(summary.clone(), "determinism", "the same hash when the run is repeated", why)
        }
    }
}

/// Shrinks the smallest run of each violation. The repro file in its folder is replaced with the shrunk one.
fn shrink(args: &Args, totals: &Totals, saved_runs: &Path) -> Result<(), String> {
    for (_, group) in totals.groups.iter().filter(|((result, _), _)| *result == RunResult::Violated) {
        let summary = group.smallest();
        let Some(saved) = &summary.saved else { continue };
        println!("\nshrinking the smallest run: {}", summary.replay());
        let mut child = child("shrink", Path::new(&summary.scenario), summary.seed, args.inject_bug)?;
        child.arg("--out").arg(saved_runs.join(saved).join("repro.toml"));
        child.status().map_err(|error| format!("cannot start to shrink a run: {error}"))?;
    }
    Ok(())
}

/// The file to which a sweep, or one shard of it, appends its rows.
struct Results {
    file: File,
    commit: String,
    inputs: Inputs,
    /// The results that the file already had when the sweep began, if their commit and their inputs are the same.
    earlier: Vec<Summary>,
}

impl Results {
    fn open(dir: &Path, shard: Option<Shard>, commit: &str) -> Result<Results, String> {
        let path = rows::file(dir, shard.map(|shard| (shard.number, shard.of)));
        let failed = |error: io::Error| format!("--results: {}: {error}", path.display());
        if !dir.exists() {
            detcd_engine::report::create_ignored(dir).map_err(failed)?;
        }
        let (file, rows) = (rows::append(&path).map_err(failed)?, rows::read(&path).map_err(failed)?);
        let mut inputs = Inputs::open(dir).map_err(|error| format!("--results: {}: {error}", dir.display()))?;
        let is_same = |row: &Row| {
            row.commit == commit
                && rows::is_exact(commit)
                && row.summary.is_complete()
                && inputs.are_unchanged(&row.inputs)
        };
        let earlier = rows.into_iter().filter(is_same).map(|row| row.summary).collect();
        Ok(Results { file, commit: commit.to_owned(), inputs, earlier })
    }

    fn write(&mut self, summary: &Summary, host_files: Vec<String>) -> io::Result<()> {
        let inputs = self.inputs.save(&summary.scenario, host_files)?;
        let row = Row { commit: self.commit.clone(), inputs, summary: summary.clone() };
        let line = serde_json::to_string(&row).expect("a result can be written as JSON");
        self.file.write_all(format!("{line}\n").as_bytes())
    }
}

/// Tracks the progress of a sweep, to estimate its remaining time.
struct Progress {
    started: Instant,
    time: Option<Duration>,
    /// The number of runs that an earlier sweep has already done.
    skipped: u64,
    planned: u64,
    bar: ProgressBar,
    /// The time at which the last progress line was printed. Lines replace the progress bar if there is no terminal.
    printed: Instant,
}

impl Progress {
    /// Without a terminal, such as in CI, a line is printed this often.
    const LINE_INTERVAL: Duration = Duration::from_secs(30);

    fn show(&mut self, totals: &Totals) {
        let (elapsed, runs) = (self.started.elapsed().as_secs_f64(), (totals.runs - self.skipped) as f64);
        let for_runs = elapsed / runs * self.planned.saturating_sub(totals.runs) as f64;
        let left = self.time.map_or(for_runs, |time| for_runs.min(time.as_secs_f64() - elapsed).max(0.0));
        self.bar.set_position((elapsed / (elapsed + left).max(1e-3) * 100.0) as u64);
        let (minutes, results, simulated) = ((left / 60.0).ceil(), totals.results(), totals.simulated());
        let text = format!("{minutes} min left, {} runs: {results}, {simulated} simulated", totals.runs);
        if self.bar.is_hidden() && self.printed.elapsed() >= Self::LINE_INTERVAL {
            eprintln!("{text}");
            self.printed = Instant::now();
        }
        self.bar.set_message(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_parsed() {
        assert_eq!("1..=9".parse(), Ok(Seeds { first: 1, last: 9 }));
        assert!(["5..1", "1", "a..b"].iter().all(|text| text.parse::<Seeds>().is_err()));
        assert_eq!("3/8".parse(), Ok(Shard { number: 3, of: 8 }));
        assert!(["0/8", "9/8", "8"].iter().all(|text| text.parse::<Shard>().is_err()));
        assert_eq!(parse_time("30m"), Ok(Duration::from_secs(1_800)));
        assert!(["30", "m", "-1s"].iter().all(|text| parse_time(text).is_err()));
    }
}
