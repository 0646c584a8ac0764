//! `run`: one scenario with one seed, and a report.
use std::{
    fmt,
    fs::File,
    io::{self, BufWriter, Write},
    num::NonZeroUsize,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use detcd_engine::{
    repetition,
    report::{self, RunResult, Summary, export, program},
    runner::{self, Plan},
};
use detcd_history::Stamped;
use detcd_programs::search;
use detcd_sim_core::{
    fields::spelling,
    monitor::watchdog,
    run::Run,
    scenario::{programs::MachineSpin, schedule::Schedule},
};
use detcd_world::seed::Seed;
use tracing_subscriber::{filter::Targets, fmt::time::FormatTime, prelude::*};

use super::{
    common::{ForkOptions, RUNS, RunOptions, load_scenario, usage_error},
    repro,
    run_progress::RunProgress,
};

/// Run one scenario with one seed, and report what the checkers found
///
/// If a checker finds a violation or cannot decide, the run is also saved: as a page for the browser, as a text file
/// with every event, and as a repro file, which is a scenario that repeats the failure.
#[derive(clap::Args)]
#[command(after_help = "Exit codes:\n  \
    0  the run holds: no checker found a violation\n  \
    1  a checker found a violation, or the run was aborted (panic, hang, too much memory)\n  \
    2  undecided: a checker could not decide, or too little happened to prove anything\n\n\
    A repro file runs with its own seed. If that no longer shows the recorded failure, 40 similar runs are tried.\n\
    The exit codes are then those that `git bisect run` expects:\n  \
    0  none of these runs shows the failure\n  \
    1  one of them shows it\n\
    125  the file no longer applies: a fault is not injected, the run fails in another way, or a field is unknown")]
pub struct Args {
    #[command(flatten)]
    run: RunOptions,
    #[command(flatten)]
    fork: ForkOptions,
    /// Print the planned faults and exit, without running the scenario. For a scenario with `[search]` and without
    /// --seed, list the faults of all seeds
    #[arg(long, conflicts_with_all = ["json", "trace", "save", "without"])]
    dry_run: bool,
    /// Print log lines with simulated timestamps on standard error, such as --log node=debug
    ///
    /// The targets are node (every event of the members), programs (what your programs print), peers, snapshots,
    /// previews, auth, compactor, corruption, quota, repair, room (disk space), requests, wal, and the names of
    /// libraries. The levels are error, warn, info, debug and trace. The option can be repeated, and does not change
    /// the run.
    #[arg(long, value_name = "TARGET=LEVEL")]
    log: Vec<String>,
    /// Write a trace to this file, with every event that goes into the run's hash, such as your programs' system calls
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Repeat a run that has had these spins
    #[arg(long, hide = true, num_args = 0..)]
    repeat_spins: Option<Vec<MachineSpin>>,
    #[command(flatten)]
    results: Results,
    /// Write the run to this file as a trace that https://ui.perfetto.dev opens
    #[arg(long, value_name = "FILE")]
    perfetto: Option<PathBuf>,
    /// Write the clients' calls to this file as a Jepsen history (EDN)
    #[arg(long, value_name = "FILE")]
    jepsen: Option<PathBuf>,
    /// Write every event to this file as a line of JSON
    #[arg(long, value_name = "FILE")]
    json_lines: Option<PathBuf>,
    /// How many similar runs of a repro file are executed in parallel. The default is one for each core
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
}

/// What is done with the results of a run.
#[derive(clap::Args)]
pub struct Results {
    /// Save the run even if no checker finds a violation
    #[arg(long)]
    save: bool,
    /// The folder in which runs are saved, each in a folder of its own
    #[arg(long, value_name = "DIR", default_value = RUNS)]
    runs: PathBuf,
    /// Never save the run
    #[arg(long, hide = true)]
    no_save: bool,
    /// Print the full report: every violation, the calls and events before it, each checker's result and the run's hash
    #[arg(long, short, conflicts_with = "json")]
    verbose: bool,
    /// Print one line of JSON instead of the report
    #[arg(long)]
    json: bool,
    /// Add the files that the programs have used to the line of JSON
    #[arg(long, hide = true)]
    host_files: bool,
}

impl Args {
    /// Builds the plan of the run. If that fails, prints the errors and returns the exit code.
    pub fn plan(&self) -> Result<Plan, u8> {
        let plan = self.run.plan().map_err(|code| repro::exit_code_of_wrong_file(&self.run.scenario, code))?;
        let plan = self.fork.apply(&self.run, Plan { trace: self.trace.clone(), ..plan })?;
        Ok(self.repeat_spins.as_ref().map_or(plan.clone(), |spins| plan.repeating(spins)))
    }

    /// Whether the run may be repeated to check that it is deterministic. A run with `--no-save` is one of many
    /// attempts, as in `shrink`, so it never is.
    pub fn repeats(&self) -> bool {
        !self.results.no_save
    }

    /// Prints and saves a run that was made elsewhere.
    pub fn report(&self, plan: &Plan, run: &Run) {
        let mut summary = Summary::new(&self.run.scenario.display().to_string(), plan, run, Duration::ZERO);
        self.results.print_and_save(plan, run, &mut summary);
    }
}

pub fn main(args: &Args) -> u8 {
    if args.dry_run
        && args.run.seed.is_none()
        && let Some(code) = list_search(&args.run.scenario)
    {
        return code;
    }
    let plan = match args.plan() {
        Ok(plan) => plan,
        Err(code) => return code,
    };
    if let Err(error) = start_log(&args.log) {
        return usage_error(error);
    }
    if args.dry_run {
        print_schedule(&plan);
        return 0;
    }
    let mut exports = match open_exports(args) {
        Ok(exports) => exports,
        Err(error) => return usage_error(error),
    };
    let started = Instant::now();
    let progress = RunProgress::new(&plan, args.results.json);
    let execute = if args.repeats() { repetition::run } else { runner::run };
    let run = execute(&plan, &|now| progress.show(now));
    progress.finish();
    let mut summary = Summary::new(&args.run.scenario.display().to_string(), &plan, &run, started.elapsed());
    // If options such as `--seed` change the run, a repro file is treated as an ordinary scenario, and need not fail in
    // the recorded way.
    let has_options =
        args.run.seed.is_some() || args.run.interleaving.is_some() || args.fork.from.is_some() || plan.fork.is_some();
    let is_repeated = !has_options && !args.results.json;
    let mut code = match plan.scenario.found.as_ref().filter(|_| is_repeated) {
        None => {
            args.results.print_and_save(&plan, &run, &mut summary);
            summary.result.exit_code()
        }
        Some(found) => match repro::find_similar(&args.run.scenario, &plan, &summary, found, args.jobs) {
            Ok(Some(options)) => {
                exports.clear(); // The child process writes the export files instead.
                repro::run_again(&options)
            }
            Ok(None) => {
                args.results.print_and_save(&plan, &run, &mut summary);
                repro::judge(found, &summary)
            }
            Err(error) => repro::skip(&error),
        },
    };
    for (export, file) in &mut exports {
        if let Err(error) = export(file, &run.history).and_then(|()| file.flush()) {
            let wrong = usage_error(format!("cannot write the run: {error}"));
            code = if code == 0 { wrong } else { code };
        }
    }
    if run.is_thread_lost() {
        std::process::exit(i32::from(code)); // The simulation's thread cannot be ended in any other way.
    }
    std::mem::forget(run); // The process is about to exit, so freeing the memory piece by piece would only take time.
    code
}

fn print_schedule(plan: &Plan) {
    if plan.scenario.swarm {
        println!("{}", plan.scenario.text);
    }
    let schedule = Schedule::new(&plan.scenario, Seed(plan.seed)).to_string();
    print!("{}", if schedule.is_empty() { "no faults\n" } else { &schedule });
}

/// Lists the faults of a search, and returns the exit code. Returns `None` if the scenario has no search.
fn list_search(file: &Path) -> Option<u8> {
    let scenario = match load_scenario(file) {
        Ok(scenario) => Some(scenario).filter(|scenario| scenario.programs.search.is_some())?,
        Err(code) => return Some(repro::exit_code_of_wrong_file(file, code)),
    };
    let list =
        search::describe(&scenario, &runner::run_for_survey).inspect_err(|why| eprintln!("{}: {why}", program::name()));
    Some(list.inspect(|list| print!("{list}")).map_or(RunResult::Undecided.exit_code(), |_| 0))
}

impl Results {
    pub fn print_and_save(&self, plan: &Plan, run: &Run, summary: &mut Summary) {
        let holds = summary.result == RunResult::Holds;
        let text = report::print(summary, plan, run);
        let saved = if self.no_save || (holds && !self.save) {
            String::new()
        } else {
            match report::save(&self.runs, summary, &text, plan, run) {
                Ok(dir) => {
                    summary.saved = Some(report::folder(summary));
                    format!("saved     {}\n", dir.join("page.html").display())
                }
                Err(error) => {
                    // A partly saved run is of little use.
                    let _ = std::fs::remove_dir_all(self.runs.join(report::folder(summary)));
                    summary.why.push(format!("the run was not saved: {error}"));
                    format!("saved     nothing: {error}\n")
                }
            }
        };
        if self.host_files {
            summary.host_files = run.host_files.iter().map(|path| path.display().to_string()).collect();
        }
        let text = match self.json {
            true => serde_json::to_string(summary).expect("a summary can be written as JSON") + "\n",
            false if self.verbose => text + &saved,
            false => report::brief(summary, plan, run) + &saved,
        };
        let _ = io::stdout().write_all(text.as_bytes()); // The reader of the output may be gone.
    }
}

/// Writes a history to a file.
type Export = fn(&mut BufWriter<File>, &[Stamped]) -> io::Result<()>;

/// Creates the files to which the run is exported, and the file of `--trace`.
fn open_exports(args: &Args) -> Result<Vec<(Export, BufWriter<File>)>, String> {
    let create = |option: &str, path: &PathBuf| {
        File::create(path).map_err(|error| format!("--{option} {}: cannot write the file: {error}", path.display()))
    };
    if let Some(path) = &args.trace {
        create("trace", path)?;
    }
    let exports: [(&str, &Option<PathBuf>, Export); 3] = [
        ("perfetto", &args.perfetto, export::perfetto),
        ("jepsen", &args.jepsen, export::jepsen),
        ("json-lines", &args.json_lines, export::json_lines),
    ];
    let wanted = exports.into_iter().filter_map(|(option, path, export)| Some((option, path.as_ref()?, export)));
    wanted.map(|(option, path, export)| Ok((export, BufWriter::new(create(option, path)?)))).collect()
}

struct SimulatedTime;

impl FormatTime for SimulatedTime {
    fn format_time(&self, out: &mut tracing_subscriber::fmt::format::Writer<'_>) -> fmt::Result {
        write!(out, "{:12.6}s", watchdog::simulated_ns() as f64 / 1e9)
    }
}

/// Warns of a log target that looks mistyped. That is not an error, because a library may have this name. A target also
/// matches all names that begin with it.
fn warn_if_mistyped(target: &str) {
    const OWN: [&str; 11] = [
        "node",
        "programs",
        "peers",
        "snapshots",
        "previews",
        "auth",
        "compactor",
        "corruption",
        "quota",
        "repair",
        "room",
    ];
    if let Some(name) = spelling::nearest(target, OWN).filter(|name| !name.starts_with(target)) {
        eprintln!("{}: --log {target}: the simulator has no such target; did you mean {name}?", program::name());
    }
}

pub fn start_log(directives: &[String]) -> Result<(), String> {
    if directives.is_empty() {
        return Ok(());
    }
    let mut filter = Targets::new();
    for directive in directives {
        let parsed = directive.parse::<Targets>().ok().filter(|_| directive.contains('=')).ok_or_else(|| {
            let levels = "error, warn, info, debug, trace";
            format!("--log {directive}: expected TARGET=LEVEL, such as node=debug; the levels are {levels}")
        })?;
        parsed.iter().for_each(|(target, _)| warn_if_mistyped(target));
        filter = filter.with_targets(parsed);
    }
    let lines = tracing_subscriber::fmt::layer().with_timer(SimulatedTime).with_ansi(false);
    tracing_subscriber::registry().with(lines.with_writer(std::io::stderr).with_filter(filter)).init();
    Ok(())
}
