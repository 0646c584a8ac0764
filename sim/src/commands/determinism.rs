//! `determinism`: does the same seed give the same run?
//!
//! It runs the seed in two processes, and a second time in one of them, because a run must depend neither on the
//! process nor on earlier runs in it.
use std::{
    fs::{self, File},
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
};

use detcd_engine::runner::{self, Plan};
use detcd_sim_core::{injected_bugs::BugChoice, monitor::recorder::guest_calls::is_same_event};

use super::common::{ForkOptions, RunOptions, child, usage_error};

/// The number of matching events that are shown as context before the first difference.
const EVENTS_BEFORE: usize = 5;

/// Check that a run is deterministic, by running the same seed three times
///
/// Two of the runs share a process, and one has its own. If the runs differ, this shows the first event that differs,
/// and keeps their traces in reports/runs. To see an example, inject the bug global-counter or address-order.
#[derive(clap::Args)]
#[command(after_help = "Exit codes:\n  \
    0  the three runs are the same\n  \
    1  they differ")]
pub struct Args {
    #[command(flatten)]
    run: RunOptions,
    #[command(flatten)]
    changes: ForkOptions,
    /// For the child processes: run `times` times and write the traces to FILE.1, FILE.2 and so on.
    #[arg(long, hide = true, value_name = "FILE")]
    record: Option<PathBuf>,
    #[arg(long, hide = true, default_value_t = 1)]
    times: usize,
}

pub fn main(args: &Args) -> u8 {
    match &args.record {
        Some(file) => record(args, file),
        None => compare(args),
    }
}

/// Executes the runs in this process. Prints the hash and the number of events of each run.
fn record(args: &Args, file: &Path) -> u8 {
    let plan = match args.run.plan().and_then(|plan| args.changes.apply(&args.run, plan)) {
        Ok(plan) => plan,
        Err(code) => return code,
    };
    for time in 1..=args.times {
        let plan = Plan { trace: Some(trace_file(file, time)), ..plan.clone() };
        let run = runner::run(&plan, &|_| {});
        println!("{:016x} over {} events", run.hash, run.events);
    }
    0
}

fn trace_file(file: &Path, time: usize) -> PathBuf {
    PathBuf::from(format!("{}.{time}", file.display()))
}

fn compare(args: &Args) -> u8 {
    let plan = match args.run.plan().and_then(|plan| args.changes.apply(&args.run, plan)) {
        Ok(plan) => plan,
        Err(code) => return code,
    };
    let dir = PathBuf::from(format!("reports/runs/determinism-{}", std::process::id()));
    if let Err(error) = fs::create_dir_all(&dir) {
        return usage_error(format!("{}: cannot create the directory: {error}", dir.display()));
    }
    let code = compare_in(&dir, args, &plan);
    if code == 0 {
        let _ = fs::remove_dir_all(&dir); // Traces are kept only if they differ.
    } else {
        println!("traces    {}", dir.display());
    }
    code
}

fn compare_in(dir: &Path, args: &Args, plan: &Plan) -> u8 {
    let (first, second) = (dir.join("process-1"), dir.join("process-2"));
    let mut hashes = Vec::new();
    for (file, times) in [(&first, 1), (&second, 2)] {
        match run_child(args, plan, file, times) {
            Ok(lines) => hashes.extend(lines),
            Err(error) => return usage_error(error),
        }
    }
    let runs = [
        ("run 1 (first process)", trace_file(&first, 1)),
        ("run 2 (second process)", trace_file(&second, 1)),
        ("run 3 (second process again)", trace_file(&second, 2)),
    ];
    report(&args.run.scenario, plan.given_seed(), &hashes, &runs)
}

fn run_child(args: &Args, plan: &Plan, file: &Path, times: usize) -> Result<Vec<String>, String> {
    let mut child = child("determinism", &args.run.scenario, plan.given_seed(), Some(BugChoice(plan.bug)))?;
    child.args(args.run.interleaving.iter().flat_map(|number| ["--interleaving".to_owned(), number.to_string()]));
    child.args(args.changes.without.iter().flat_map(|id| ["--without", id]));
    child.args(args.changes.from.iter().flat_map(|from| ["--from".to_owned(), format!("{}s", from.as_secs_f64())]));
    child.arg("--record").arg(file).args(["--times", &times.to_string()]);
    let output = child.output().map_err(|error| format!("cannot start a second process: {error}"))?;
    if !output.status.success() {
        return Err(format!("a run failed: {}", String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

fn report(file: &Path, seed: u64, hashes: &[String], runs: &[(&str, PathBuf); 3]) -> u8 {
    let file = file.display();
    if hashes.len() == 3 && hashes.iter().all(|hash| *hash == hashes[0]) {
        println!("{file}, seed {seed}: deterministic, three runs have the hash {}", hashes[0]);
        return 0;
    }
    println!("{file}, seed {seed}: NOT DETERMINISTIC");
    for ((name, _), hash) in runs.iter().zip(hashes) {
        println!("hash      {hash}: {name}");
    }
    for (name, trace) in &runs[1..] {
        match first_difference(&runs[0].1, trace) {
            Ok(Some(difference)) => println!("first difference between run 1 and {name}:\n{difference}"),
            Ok(None) => println!("no difference between run 1 and {name}"),
            Err(error) => println!("cannot compare the traces of run 1 and {name}: {error}"),
        }
    }
    1
}

/// Describes the first event at which two trace files differ, with a few preceding events as context. Returns `None` if
/// the traces match.
fn first_difference(one: &Path, other: &Path) -> std::io::Result<Option<String>> {
    let mut lines = [BufReader::new(File::open(one)?).lines(), BufReader::new(File::open(other)?).lines()];
    let mut before: Vec<String> = Vec::new();
    for number in 1u64.. {
        let [left, right] = &mut lines;
        let (left, right) = (left.next().transpose()?, right.next().transpose()?);
        match (left, right) {
            (None, None) => return Ok(None),
            (Some(left), Some(right)) if is_same_event(&left, &right) => {
                before.push(left);
                if before.len() > EVENTS_BEFORE {
                    before.remove(0);
                }
            }
            (left, right) => {
                let show = |line: Option<String>| line.unwrap_or_else(|| "(no more events)".to_owned());
                let mut text = format!("  event {number}\n");
                before.iter().for_each(|line| text += &format!("    both   {line}\n"));
                text += &format!("    run 1  {}\n    other  {}", show(left), show(right));
                return Ok(Some(text));
            }
        }
    }
    Ok(None)
}
