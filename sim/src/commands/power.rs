//! `power`: injects every bug, and measures how soon the swarm finds it.
use std::{
    collections::BTreeMap,
    fs,
    num::NonZeroUsize,
    path::Path,
    time::{Duration, Instant},
};

use clap::ValueEnum;
use detcd_oracle::checkers::CHECKERS;
use detcd_sim_core::{
    injected_bugs::{BugChoice, DETECTIONS, InjectedBug},
    scenario::{self, Scenario, schedule::Schedule},
};
use detcd_world::seed::Seed;

use super::common::{child, in_parallel, parse_time, try_one, usage_error};

const SWARM: &str = "scenarios/mixed/swarm.toml";
const CALM: &str = "scenarios/mixed/calm.toml";
const REPORTS: &str = "reports";
const REPORT: &str = "reports/power.md";
const LINE_COLUMNS_MAX: usize = 120;
const SHRUNK: &str = "reports/shrink.md";
const REPROS: &str = "reports/runs/shrunk";

/// Measure how many runs the simulator needs to find each injected bug
///
/// Each bug is injected into runs of the swarm, which is a scenario with random settings and faults. If those miss it,
/// the scenarios that `cargo sim list-bugs` names are tried. The results go to reports/power.md. Bugs that only the
/// fast world or `cargo sim determinism` can find are left out.
#[derive(clap::Args)]
#[command(after_help = "Exit codes:\n  0  every bug was found\n  1  a bug was not found")]
pub struct Args {
    /// Measure only these bugs, and do not write reports/power.md
    #[arg(value_enum, value_name = "BUG", hide_possible_values = true)]
    bugs: Vec<InjectedBug>,
    /// How many seeds are tried for each bug
    #[arg(long, default_value_t = 300)]
    seeds: u64,
    /// How many runs are executed in parallel
    #[arg(long, default_value_t = NonZeroUsize::MIN)]
    jobs: NonZeroUsize,
    /// Shrink the run that finds each of the given bugs, and write the results to reports/shrink.md
    #[arg(long, requires = "bugs")]
    shrink: bool,
    /// Stop shrinking each run after this time, such as 90s or 5m
    #[arg(long, default_value = "100s", value_name = "TIME", value_parser = parse_time)]
    time: Duration,
}

/// The number of seeds to try in each of a bug's other scenarios, if the swarm does not find the bug.
const OTHER_SEEDS: u64 = 20;
/// A bug that is found within this many runs is not given its own row in the report's table.
const FEW_RUNS: u64 = 5;

/// Describes the search that found a bug.
struct Found {
    scenario: &'static str,
    /// The number of runs, including the one that found the bug.
    runs: u64,
    seconds: f64,
    /// The checkers that reported the bug, in chronological order. If the run was aborted, the list includes the
    /// reason.
    by: Vec<String>,
}

struct Row {
    bug: InjectedBug,
    swarm: Option<Found>,
    /// The result of another scenario that found the bug, if the swarm did not.
    elsewhere: Option<Found>,
    /// Whether one run of `mixed/calm` finds the bug.
    found_by_calm: bool,
}

pub fn main(args: &Args) -> u8 {
    let is_measured = |bug: &InjectedBug| !bug.needs_comparison() && bug.storm().is_none();
    let all: Vec<_> = InjectedBug::value_variants().iter().copied().filter(is_measured).collect();
    let bugs = if args.bugs.is_empty() { &all } else { &args.bugs };
    // The measurement takes minutes, so a folder that cannot be made must be reported before it.
    if (args.shrink || args.bugs.is_empty())
        && let Err(error) = fs::create_dir_all(REPORTS)
    {
        return usage_error(format!("{REPORTS}: cannot create the folder for the report: {error}"));
    }
    let mut rows = BTreeMap::new();
    let mut failure = None;
    let work = |(_, bug): &(usize, InjectedBug)| measure(*bug, args.seeds);
    in_parallel(args.jobs, bugs.iter().copied().enumerate(), work, |(at, _), row| match row {
        Ok(row) => {
            println!("{}", row.show(args.seeds));
            rows.insert(at, row);
            true
        }
        Err(error) => {
            failure = Some(error);
            false
        }
    });
    if let Some(error) = failure {
        return usage_error(error);
    }
    let rows: Vec<_> = rows.into_values().collect();
    let table = match (args.shrink, args.bugs.is_empty()) {
        (true, _) => shrunk(&rows, args.time).map(|text| Some((SHRUNK, text))),
        (false, true) => Ok(Some((REPORT, render(&rows, args.seeds, args.jobs)))),
        (false, false) => Ok(None),
    };
    match table.map(|table| table.map(|(path, text)| (path, fs::write(path, text)))) {
        Err(error) => return usage_error(error),
        Ok(Some((path, Err(error)))) => return usage_error(format!("{path}: cannot write the table: {error}")),
        Ok(Some((path, Ok(())))) => println!("saved     {path}"),
        Ok(None) => {}
    }
    u8::from(rows.iter().any(|row| row.swarm.is_none() && row.elsewhere.is_none()))
}

fn measure(bug: InjectedBug, seeds: u64) -> Result<Row, String> {
    let swarm = first_found(SWARM, bug, seeds)?;
    let storm = bug.storm().filter(|_| swarm.is_none());
    let mut elsewhere = storm.map_or(Ok(None), |storm| first_found(storm, bug, seeds))?;
    for scenario in DETECTIONS.iter().filter(|row| row.bug == bug).flat_map(|row| row.scenarios) {
        if swarm.is_none() && elsewhere.is_none() && *scenario != SWARM {
            elsewhere = first_found(scenario, bug, OTHER_SEEDS)?;
        }
    }
    Ok(Row { bug, swarm, elsewhere, found_by_calm: violated(CALM, 1, bug)?.is_some() })
}

fn first_found(scenario: &'static str, bug: InjectedBug, seeds: u64) -> Result<Option<Found>, String> {
    let began = Instant::now();
    for runs in 1..=seeds {
        if let Some(by) = violated(scenario, runs, bug)? {
            return Ok(Some(Found { scenario, runs, seconds: began.elapsed().as_secs_f64(), by }));
        }
    }
    Ok(None)
}

/// Runs the scenario with this seed and bug. Returns the names of the checkers that reported a violation, in
/// chronological order, or `None` if there was no violation.
fn violated(scenario: &str, seed: u64, bug: InjectedBug) -> Result<Option<Vec<String>>, String> {
    let summary = try_one(Path::new(scenario), seed, 0, Some(BugChoice(Some(bug))))?;
    let by: Vec<_> = summary.failures.into_iter().map(|failed| failed.failure.checker).collect();
    Ok((!by.is_empty()).then_some(by))
}

impl Row {
    /// Formats a line of the table. `seeds` is how many seeds were tried in the swarm.
    fn show(&self, seeds: u64) -> String {
        let calm = if self.found_by_calm { "yes" } else { "" };
        match (&self.swarm, &self.elsewhere) {
            (Some(Found { runs, seconds, by, .. }), _) => {
                format!("| `{}` | {runs} | {seconds:.1} | {calm} | {} |", self.bug, by.join(", "))
            }
            (None, Some(Found { scenario, runs, by, .. })) => {
                let name = scenario.trim_start_matches("scenarios/").trim_end_matches(".toml");
                let runs = if *runs == 1 { "one run".into() } else { format!("{runs} runs") };
                let by = by.join(", ");
                format!("| `{}` | more than {seeds} | | {calm} | {by}, in {runs} of `{name}` |", self.bug)
            }
            (None, None) => format!("| `{}` | more than {seeds} | | {calm} | nothing |", self.bug),
        }
    }
}

/// Shrinks the swarm run that found each bug, and returns a Markdown report. The runs are shrunk one at a time, using
/// all cores.
fn shrunk(rows: &[Row], time: Duration) -> Result<String, String> {
    let mut out = format!(
        "`cargo sim power --shrink BUG...` takes the first run of the swarm that finds a bug, and shrinks it on all \
         cores, here for up to {} seconds. The seconds in the table include the runs that check the result. The repro \
         file must fail for the same reason with the bug, and pass without it. The files are left in `{REPROS}`.\n\n\
         | bug | seed | faults before | after | calls after | seconds | fails | fails without the bug |\n\
         |---|---:|---:|---:|---:|---:|---|---|\n",
        time.as_secs()
    );
    fs::create_dir_all(REPROS).map_err(|error| format!("{REPROS}: {error}"))?;
    let swarm = Scenario::load(Path::new(SWARM)).map_err(|error| error.to_string())?;
    let mut faults_left = Vec::new();
    for Row { bug, swarm: found, .. } in rows {
        let Some(Found { runs: seed, .. }) = found else { continue };
        let before = Schedule::new(&swarm.clone().of_seed(*seed), Seed(*seed)).faults.len();
        let (row, after) = shrink(*bug, *seed, before, time)?;
        faults_left.push(after);
        print!("{row}");
        out += &row;
    }
    let all = faults_left.len();
    let small = faults_left.iter().filter(|faults| **faults <= 2).count();
    Ok(wrap(&format!(
        "# How small failing runs become\n\nOf {all} failing runs, {small} shrink to two faults or fewer.\n\n{out}"
    )))
}

/// Shrinks the run that found this bug. Returns the bug's table row and the number of faults that are left. `before` is
/// how many faults the run had.
fn shrink(bug: InjectedBug, seed: u64, before: usize, time: Duration) -> Result<(String, usize), String> {
    let file = Path::new(REPROS).join(format!("{bug}.toml"));
    let began = Instant::now();
    let mut shrink = child("shrink", Path::new(SWARM), seed, Some(BugChoice(Some(bug))))?;
    shrink.arg("--time").arg(format!("{}s", time.as_secs())).arg("--out").arg(&file);
    let output = shrink.output().map_err(|error| format!("cannot shrink a run: {error}"))?;
    if !output.status.success() {
        return Err(format!("{bug}: cannot shrink the run: {}", String::from_utf8_lossy(&output.stderr)));
    }
    let seconds = began.elapsed().as_secs();
    let small = Scenario::load(&file).map_err(|error| error.to_string())?;
    let scenario::Found { seed: own_seed, interleaving, failure, .. } =
        small.found.as_ref().ok_or("a repro file has a failure")?;
    let fails = |bug| {
        let summary = try_one(&file, *own_seed, *interleaving, Some(BugChoice(bug)))?;
        Ok::<_, String>(if summary.failed_with(failure).is_some() { "yes" } else { "no" })
    };
    let (with, without) = (fails(Some(bug))?, fails(None)?);
    let calls = small.calls.as_ref().map_or("random".into(), |calls| calls.len().to_string());
    let after = small.faults.len();
    Ok((format!("| `{bug}` | {seed} | {before} | {after} | {calls} | {seconds} | {with} | {without} |\n"), after))
}

fn render(rows: &[Row], seeds: u64, jobs: NonZeroUsize) -> String {
    let at_a_time = if jobs.get() == 1 { "one run at a time".into() } else { format!("{jobs} runs at a time") };
    let found: Vec<_> = rows.iter().filter_map(|row| row.swarm.as_ref()).collect();
    let soon = found.iter().filter(|found| found.runs <= 20).count();
    let calm = rows.iter().filter(|row| row.found_by_calm).count();
    let all = rows.len();
    let count = found.len();
    let is_found_at_once = |row: &&Row| row.swarm.as_ref().is_some_and(|found| found.runs <= FEW_RUNS);
    let (at_once, later): (Vec<_>, Vec<_>) = rows.iter().partition(is_found_at_once);
    let at_once: Vec<_> = at_once.iter().map(|row| format!("`{}`", row.bug)).collect();
    let at_once = if at_once.is_empty() { "none".into() } else { at_once.join(", ") };
    let mut out = format!(
        "# What the simulator finds\n\n\
         Of {all} bugs, the swarm finds {count} within {seeds} runs, {soon} of them within 20. `mixed/calm` finds \
         {calm}.\n\n\
         `cargo sim power --seeds {seeds} --jobs {jobs}` injects each bug. The swarm runs with seeds 1, 2, 3 and so \
         on, until a checker reports a violation or the run is aborted. The table shows how many seconds that took, \
         with {at_a_time}.\n\n\
         Bugs for the fast world or for `cargo sim determinism` are left out. The authors of the checkers thought of \
         these bugs. [planted.md](planted.md) says how many bugs are found that were planted independently.\n\n\
         The first {FEW_RUNS} runs find {at_once}. The others take longer:\n\n\
         | bug | runs | seconds | also found by one run of `mixed/calm` | reported by |\n|---|---:|---:|---|---|\n",
    );
    later.iter().for_each(|row| out += &(row.show(seeds) + "\n"));
    let has_reported = |name: &&str| found.iter().any(|found| found.by.iter().any(|by| by == name));
    let idle: Vec<_> = CHECKERS.iter().map(|(name, _)| *name).filter(|name| !has_reported(name)).collect();
    if !idle.is_empty() {
        out += &format!(
            "\nThese checkers reported nothing in the swarm: {}. For each of them, `cargo sim list-bugs` shows a bug \
             and a scenario in which it reports a violation.\n",
            idle.join(", ")
        );
    }
    wrap(&out)
}

/// Wraps the paragraphs of a report at the repository's line width. Rows of tables cannot be wrapped.
fn wrap(report: &str) -> String {
    let mut out = String::new();
    for mut line in report.lines() {
        while line.len() > LINE_COLUMNS_MAX && !line.starts_with('|') {
            let Some(end) = line.as_bytes()[..=LINE_COLUMNS_MAX].iter().rposition(|byte| *byte == b' ') else { break };
            out.extend([&line[..end], "\n"]);
            line = &line[end + 1..];
        }
        out.extend([line, "\n"]);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_says_where_a_bug_is_found_that_the_swarm_does_not_find() {
        let found = |scenario, runs| Some(Found { scenario, runs, seconds: 1.5, by: vec!["watch".into()] });
        let row = |bug, swarm, elsewhere| Row { bug, swarm, elsewhere, found_by_calm: false };
        let rows = [
            row(InjectedBug::StaleRead, found(SWARM, 1), None),
            row(InjectedBug::LostRead, found(SWARM, 6), None),
            row(InjectedBug::BlockingCommand, None, found("scenarios/mixed/long-commands.toml", 1)),
        ];
        let report = render(&rows, 120, NonZeroUsize::MIN);
        for line in [
            "| `lost-read` | 6 | 1.5 |  | watch |",
            "| `blocking-command` | more than 120 | |  | watch, in one run of `mixed/long-commands` |",
            "The first 5 runs find `stale-read`. The others take longer:",
            "Of 3 bugs, the swarm finds 2 within 120 runs, 2 of them within 20. `mixed/calm` finds 0.",
        ] {
            assert!(report.lines().any(|other| other == line), "{line}\n{report}");
        }
        assert!(report.lines().all(|line| line.len() <= LINE_COLUMNS_MAX), "{report}");
    }
}
