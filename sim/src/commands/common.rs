//! Code that several commands share.
use std::{
    ffi::OsString,
    fmt,
    num::NonZeroUsize,
    path::{Path, PathBuf},
    process::Command,
    sync::{LazyLock, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

pub use detcd_engine::report::RUNS;
use detcd_engine::{
    report::{Summary, program},
    runner::{self, Fork, Plan},
};
use detcd_programs::search;
use detcd_sim_core::{
    injected_bugs::BugChoice,
    scenario::{Scenario, schedule::Schedule},
};
use detcd_world::seed::Seed;
use indicatif::{ProgressBar, ProgressStyle};

use super::interruption::end_with_parent;

/// The exit code for an invalid command line or input file.
pub const EXIT_USAGE: u8 = 64;

/// The name by which the children of this process know each other. The time tells it from a process with the same id.
pub static COMMAND: LazyLock<String> = LazyLock::new(|| {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    format!("{}-{now}", std::process::id())
});

/// The options that name one run.
#[derive(clap::Args)]
pub struct RunOptions {
    /// A scenario file, a repro file, or the name of a built-in scenario such as mixed/calm
    pub scenario: PathBuf,
    /// The seed, which decides all random choices of the run. The default is 1, or the seed of a repro file
    #[arg(long)]
    pub seed: Option<u64>,
    /// Keep the same faults and calls, but schedule concurrent tasks differently. Each number gives another order
    #[arg(long, value_name = "NUMBER")]
    pub interleaving: Option<u64>,
    /// Inject a bug into the members, to see which checker finds it. `detcd-sim list-bugs` lists the bugs. The default
    /// is the bug that a repro file names, and `none` turns that off
    #[arg(long, value_enum, value_name = "BUG", hide_possible_values = true)]
    pub inject_bug: Option<BugChoice>,
}

/// The options that change a run from a moment on.
#[derive(clap::Args)]
pub struct ForkOptions {
    /// Leave out the fault with this ID, such as kill/3. Reports show the IDs. The option can be repeated
    #[arg(long, value_name = "FAULT", allow_hyphen_values = true)]
    pub without: Vec<String>,
    /// Apply --without and --interleaving only from this time on, such as 5.68s, so that the run stays the same until
    /// then. --interleaving then changes the latencies of messages
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    pub from: Option<Duration>,
}

impl ForkOptions {
    /// Applies these options to the plan. If they name a fault that does not exist, prints the error and returns the
    /// exit code.
    pub fn apply(&self, run: &RunOptions, mut plan: Plan) -> Result<Plan, u8> {
        let planned = Schedule::new(&plan.scenario, Seed(plan.seed));
        if let Some(unknown) = self.without.iter().find(|id| !planned.ids().any(|known| known == **id)) {
            let known = planned.ids().collect::<Vec<_>>().join(", ");
            return Err(usage_error(format!("--without {unknown}: there is no such fault; expected one of {known}")));
        }
        let mut latencies = 0;
        if self.from.is_some() {
            latencies = run.interleaving.unwrap_or(0);
            plan.interleaving = plan.scenario.interleaving();
        }
        let fork = Fork { at: self.from.unwrap_or_default(), without: self.without.clone(), latencies };
        let is_forked = fork.latencies > 0 || !fork.without.is_empty();
        Ok(Plan { fork: Some(fork).filter(|_| is_forked), ..plan })
    }
}

/// Parses a duration such as `90s`, `30m` or `8h`.
pub fn parse_time(text: &str) -> Result<Duration, &'static str> {
    let units = [('s', 1), ('m', 60), ('h', 3_600)];
    let seconds =
        units.iter().find_map(|(unit, seconds)| Some(text.strip_suffix(*unit)?.parse::<u64>().ok()? * seconds));
    seconds.map(Duration::from_secs).ok_or("expected a number with a unit, such as 90s, 30m or 8h")
}

/// Returns a progress bar on standard error, if that is a terminal.
pub fn progress_bar(length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("{bar:30} {wide_msg}").expect("the template is valid");
    ProgressBar::new(length).with_style(style)
}

/// Parses a time since the run began, such as `5.68s`.
pub fn parse_moment(text: &str) -> Result<Duration, String> {
    let seconds = text.strip_suffix('s').and_then(|seconds| seconds.parse::<f64>().ok());
    let seconds = seconds.filter(|seconds| (0.0..1e9).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or_else(|| "expected a time such as 5.68s".to_owned())
}

impl RunOptions {
    /// Builds the plan of the run. If the file is wrong, prints the errors and returns the exit code.
    pub fn plan(&self) -> Result<Plan, u8> {
        let scenario = load_scenario(&self.scenario)?;
        if scenario.cluster.nodes == 0 && self.inject_bug.is_some_and(|choice| choice.0.is_some()) {
            return Err(usage_error("--inject-bug changes the members, and this scenario has none"));
        }
        let seed = self.seed.unwrap_or(scenario.seed());
        let plan = runner::plan_with_survey(scenario, seed);
        let bug = self.inject_bug.map_or(plan.bug, |choice| choice.0);
        Ok(Plan { interleaving: self.interleaving.unwrap_or(plan.interleaving), bug, ..plan })
    }
}

/// Prints an error in the command line or in a file, and returns its exit code.
pub fn usage_error(error: impl fmt::Display) -> u8 {
    eprintln!("{}: {error}", program::name());
    EXIT_USAGE
}

/// Reads a scenario. If that fails, prints the errors and returns the exit code.
pub fn load_scenario(path: &Path) -> Result<Scenario, u8> {
    let scenario = Scenario::load(path).map_err(usage_error)?;
    scenario.programs.check_launch().map_err(|why| usage_error(format!("{}: {why}", path.display())))?;
    match scenario.found.as_ref().and_then(|found| found.command.as_ref()) {
        Some(command) => {
            Err(usage_error(format!("{}: the run was part of a test; repeat it with: {command}", path.display())))
        }
        None => Ok(scenario),
    }
}

/// Builds a command that runs this program as a child process, for one scenario and seed. Without a `bug`, the child
/// injects the bug that a repro file names.
pub fn child(command: &str, scenario: &Path, seed: u64, bug: Option<BugChoice>) -> Result<Command, String> {
    let mut child = program::again()?;
    end_with_parent(&mut child);
    child.env(search::COMMAND, &*COMMAND);
    child.arg(command).arg(scenario).args(["--seed", &seed.to_string()]);
    if let Some(bug) = bug {
        child.args(["--inject-bug", &bug.to_string()]);
    }
    Ok(child)
}

/// Like [`try_with`], with another order of the tasks.
pub fn try_one(scenario: &Path, seed: u64, interleaving: u64, bug: Option<BugChoice>) -> Result<Summary, String> {
    try_with(scenario, seed, bug, &["--interleaving".to_owned(), interleaving.to_string()])
}

/// Runs a scenario with these options, in a process of its own. The run is not saved.
pub fn try_with(scenario: &Path, seed: u64, bug: Option<BugChoice>, options: &[String]) -> Result<Summary, String> {
    Job::unsaved(scenario, seed, bug, options).run()
}

/// A run that a child process is to make.
pub struct Job {
    pub scenario: PathBuf,
    pub seed: u64,
    pub bug: Option<BugChoice>,
    /// Further options of the command `run`.
    pub options: Vec<OsString>,
}

impl Job {
    pub fn unsaved(scenario: &Path, seed: u64, bug: Option<BugChoice>, options: &[String]) -> Job {
        let options = ["--no-save".into()].into_iter().chain(options.iter().map(OsString::from)).collect();
        Job { scenario: scenario.to_owned(), seed, bug, options }
    }

    pub fn command(&self) -> Result<Command, String> {
        let mut child = child("run", &self.scenario, self.seed, self.bug)?;
        child.args(&self.options).arg("--json");
        Ok(child)
    }

    /// # Errors
    /// Fails if the run ended without a report.
    pub fn run(&self) -> Result<Summary, String> {
        let name = format!("{} with seed {}", self.scenario.display(), self.seed);
        let output = self.command()?.output().map_err(|error| format!("{name}: cannot start the run: {error}"))?;
        let line = String::from_utf8_lossy(&output.stdout);
        serde_json::from_str(line.trim()).map_err(|_| {
            let errors = String::from_utf8_lossy(&output.stderr);
            format!("{name}: the run ended without a report ({}): {}", output.status, errors.trim())
        })
    }
}

/// Returns the number of runs to execute in parallel: `jobs` if it is given, and otherwise the number of cores.
pub fn jobs_or_cores(jobs: Option<NonZeroUsize>) -> NonZeroUsize {
    jobs.or(std::thread::available_parallelism().ok()).unwrap_or(NonZeroUsize::MIN)
}

/// Calls `work` on all items, with `jobs` threads. `done` gets each item and its result, and returns false to keep
/// further items from starting.
pub fn in_parallel<T, R>(
    jobs: NonZeroUsize,
    items: impl Iterator<Item = T> + Send,
    work: impl Fn(&T) -> R + Sync,
    done: impl FnMut(T, R) -> bool + Send,
) {
    let (items, done) = (Mutex::new(Some(items)), Mutex::new(done));
    let next = || items.lock().expect("no job panics").as_mut()?.next();
    std::thread::scope(|scope| {
        for _ in 0..jobs.get() {
            scope.spawn(|| {
                while let Some(item) = next() {
                    let result = work(&item);
                    if !(done.lock().expect("no job panics"))(item, result) {
                        *items.lock().expect("no job panics") = None;
                    }
                }
            });
        }
    });
}
