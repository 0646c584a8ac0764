//! Measures how soon the swarm finds an injected bug, and formats the results as Markdown tables.
//!
//! The caller executes the runs. `reports/testing.md` explains the figures.
use std::{
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use detcd_oracle::checkers::CHECKERS;
use detcd_sim_core::injected_bugs::{DETECTIONS, InjectedBug};

pub const SWARM: &str = "scenarios/mixed/swarm.toml";
const CALM: &str = "scenarios/mixed/calm.toml";
/// The number of seeds to try in each of a bug's other scenarios, if the swarm does not find the bug.
const OTHER_SEEDS: u64 = 20;
/// A bug that is found within this many runs is not given its own row in the table.
const FEW_RUNS: u64 = 5;

/// Runs a scenario with a seed and a bug. Returns the checkers that reported a violation, or `None` if none did.
pub type Run = dyn Fn(&str, u64, InjectedBug) -> Result<Option<Vec<String>>, String>;

/// Describes the search that found a bug.
pub struct Found {
    scenario: &'static str,
    /// The number of runs, including the one that found the bug.
    pub runs: u64,
    seconds: f64,
    /// The checkers that reported the bug, in chronological order. If the run was aborted, the list includes the
    /// reason.
    by: Vec<String>,
}

pub struct Row {
    pub bug: InjectedBug,
    pub swarm: Option<Found>,
    /// The result of another scenario that found the bug, if the swarm did not.
    pub elsewhere: Option<Found>,
    /// Whether one run of `mixed/calm` finds the bug.
    found_by_calm: bool,
}

/// Describes what is left of a failing run of the swarm after shrinking.
pub struct Shrunk {
    pub bug: InjectedBug,
    pub seed: u64,
    pub faults_before: usize,
    pub faults_after: usize,
    /// The number of calls, or `None` if the clients still make random ones.
    pub calls_after: Option<usize>,
    pub seconds: u64,
    pub fails_with_bug: bool,
    pub fails_without_bug: bool,
}

/// Tries up to `seeds` seeds of the swarm, and then the bug's other scenarios, until a run finds the bug.
pub fn measure(bug: InjectedBug, seeds: u64, run: &Run) -> Result<Row, String> {
    let swarm = first_found(SWARM, bug, seeds, run)?;
    let storm = bug.storm().filter(|_| swarm.is_none());
    let mut elsewhere = storm.map_or(Ok(None), |storm| first_found(storm, bug, seeds, run))?;
    for scenario in DETECTIONS.iter().filter(|row| row.bug == bug).flat_map(|row| row.scenarios) {
        if swarm.is_none() && elsewhere.is_none() && *scenario != SWARM {
            elsewhere = first_found(scenario, bug, OTHER_SEEDS, run)?;
        }
    }
    Ok(Row { bug, swarm, elsewhere, found_by_calm: run(CALM, 1, bug)?.is_some() })
}

fn first_found(scenario: &'static str, bug: InjectedBug, seeds: u64, run: &Run) -> Result<Option<Found>, String> {
    let began = Instant::now();
    for seed in 1..=seeds {
        if let Some(by) = run(scenario, seed, bug)? {
            return Ok(Some(Found { scenario, runs: seed, seconds: began.elapsed().as_secs_f64(), by }));
        }
    }
    Ok(None)
}

impl Row {
    /// Formats a line of the table. `seeds` is how many seeds were tried in the swarm.
    pub fn show(&self, seeds: u64) -> String {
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

impl Shrunk {
    /// Formats a line of the table.
    pub fn show(&self) -> String {
        let Shrunk { bug, seed, faults_before, faults_after, seconds, .. } = self;
        let calls = self.calls_after.map_or("random".into(), |calls| calls.to_string());
        let [with, without] =
            [self.fails_with_bug, self.fails_without_bug].map(|fails| if fails { "yes" } else { "no" });
        format!("| `{bug}` | {seed} | {faults_before} | {faults_after} | {calls} | {seconds} | {with} | {without} |")
    }
}

/// Returns the totals, and a table of the bugs that the first runs do not find.
pub fn table(rows: &[Row], seeds: u64, jobs: NonZeroUsize) -> String {
    let found: Vec<_> = rows.iter().filter_map(|row| row.swarm.as_ref()).collect();
    let is_found_at_once = |row: &&Row| row.swarm.as_ref().is_some_and(|found| found.runs <= FEW_RUNS);
    let (at_once, later): (Vec<_>, Vec<_>) = rows.iter().partition(is_found_at_once);
    let has_reported = |name: &&str| found.iter().any(|found| found.by.iter().any(|by| by == name));
    let idle = CHECKERS.iter().map(|(name, _)| *name).filter(|name| !has_reported(name));
    let list = |names: Vec<String>| if names.is_empty() { "none".into() } else { names.join(", ") };
    let totals = [
        format!("- runs at a time: {jobs}"),
        format!("- bugs: {}", rows.len()),
        format!("- found within {seeds} runs: {}", found.len()),
        format!("- found within 20 runs: {}", found.iter().filter(|found| found.runs <= 20).count()),
        format!(
            "- found within {FEW_RUNS} runs: {}",
            list(at_once.iter().map(|row| format!("`{}`", row.bug)).collect())
        ),
        format!("- found by `mixed/calm`: {}", rows.iter().filter(|row| row.found_by_calm).count()),
        format!("- checkers that reported nothing: {}", list(idle.map(str::to_owned).collect())),
    ];
    let lines: String = later.iter().map(|row| row.show(seeds) + "\n").collect();
    format!(
        "{}\n\n| bug | runs | seconds | also found by one run of `mixed/calm` | reported by |\n\
         |---|---:|---:|---|---|\n{lines}",
        totals.join("\n")
    )
}

/// Returns the totals, and a table of the runs. `time` is how long each run could be shrunk.
pub fn shrink_table(runs: &[Shrunk], time: Duration) -> String {
    let small = runs.iter().filter(|run| run.faults_after <= 2).count();
    let lines: String = runs.iter().map(|run| run.show() + "\n").collect();
    format!(
        "- seconds allowed: {}\n- failing runs: {}\n- shrunk to two faults or fewer: {small}\n\n\
         | bug | seed | faults before | after | calls after | seconds | fails | fails without the bug |\n\
         |---|---:|---:|---:|---:|---:|---|---|\n{lines}",
        time.as_secs(),
        runs.len()
    )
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
        let report = table(&rows, 120, NonZeroUsize::MIN);
        for line in [
            "| `lost-read` | 6 | 1.5 |  | watch |",
            "| `blocking-command` | more than 120 | |  | watch, in one run of `mixed/long-commands` |",
            "- bugs: 3",
            "- found within 120 runs: 2",
            "- found within 20 runs: 2",
            "- found within 5 runs: `stale-read`",
            "- found by `mixed/calm`: 0",
        ] {
            assert!(report.lines().any(|other| other == line), "{line}\n{report}");
        }
    }
}
