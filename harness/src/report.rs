//! This module writes the report of a run that has failed. It also reports on tests that prove nothing, because a check
//! never ran or no fault was injected.
use std::{
    env, fmt,
    path::{Path, PathBuf},
};

use detcd_engine::report::{self, RunResult, Summary};
use detcd_history::Event;

use crate::{
    environment::{self, Replay},
    rerun::Call,
    shrink::{Attempt, Shrunk},
};

/// If a test proves nothing, for example because a check never ran, its report shows this many of the programs' last
/// events.
const NOTES_SHOWN: usize = 8;

/// A `Failure` describes the first run that failed. Its `Display` output is the whole report.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The seed of the run that failed.
    pub seed: u64,
    /// A description of the first thing that went wrong.
    pub why: String,
    /// Whether a second run of the seed behaved exactly like the first. If it did not, the report says why.
    pub repeats: bool,
    report: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.report)
    }
}

/// Builds the report: what went wrong first, what led to it, and how to view and repeat the run.
pub fn failure(call: Call, Shrunk { smallest, left_out }: Shrunk) -> Failure {
    let mut summary = summary(&smallest);
    let seed = summary.seed;
    let replay = match left_out {
        0 => replay(seed),
        _ => Replay::of_file(&runs().join(report::folder(&summary)).join("repro.toml")),
    };
    summary.command = Some(replay.to_string());
    let why = summary.why.first().cloned().unwrap_or_default();
    let head = match left_out {
        0 => format!("seed {seed} fails"),
        _ => format!("seed {seed} fails, also without {left_out} faults that the scenario planned"),
    };
    let mut text = report::print(&summary, &smallest.plan, &smallest.run);
    if call.is_repetition() {
        // A parent process has started this process just to repeat a run. Save no files, because the parent does that.
        return Failure { seed, why, repeats: true, report: format!("{head}\n\n{text}") };
    }
    // Save the run before repeating it, because the command that repeats it may need the saved repro file.
    let mut page = save(&summary, &text, &smallest);
    let rerun = call.run_again(&smallest, &replay);
    if let Some(warning) = rerun.warning {
        text = format!("{warning}\n\n{text}");
        page = save(&summary, &text, &smallest);
    }
    let report = format!("{head}\n\n{text}\nagain     {}\n{page}", rerun.summary);
    Failure { seed, why, repeats: rerun.is_same, report }
}

/// Describes what the programs did last in a run, and saves the run's HTML page. This is used when a test proves
/// nothing, for example because a check never ran.
pub fn last_steps(attempt: &Attempt, problem: &str) -> String {
    let history = &attempt.run.history;
    let lines = report::event_lines(history).zip(history);
    let notes = lines.filter(|(_, stamped)| matches!(stamped.event, Event::Note { .. } | Event::Program { .. }));
    let notes: Vec<_> = notes.map(|(line, _)| line).collect();
    let seed = attempt.plan.seed;
    let steps = match &notes[notes.len().saturating_sub(NOTES_SHOWN)..] {
        [] => format!("With seed {seed} no program made a call."),
        last => format!("What the programs did last with seed {seed}:\n  {}", last.join("\n  ")),
    };
    let command = Some(replay(seed).to_string());
    let summary = Summary { command, result: RunResult::Undecided, why: vec![problem.to_owned()], ..summary(attempt) };
    let page = save(&summary, &report::print(&summary, &attempt.plan, &attempt.run), attempt);
    format!("{steps}\n{page}")
}

fn summary(Attempt { plan, run, wall }: &Attempt) -> Summary {
    Summary::new(environment::test_name().as_deref().unwrap_or("test"), plan, run, *wall)
}

/// Returns the command that repeats the run. A run from a repro file needs that file, because its seed alone would give
/// other faults.
fn replay(seed: u64) -> Replay {
    environment::repro_file().map_or_else(|| Replay::of_seed(seed), |file| Replay::of_file(&file))
}

/// Saves the run, and returns the line of the report that names its page.
fn save(summary: &Summary, text: &str, Attempt { plan, run, .. }: &Attempt) -> String {
    match report::save(&runs(), summary, text, plan, run) {
        Ok(folder) => format!("page      {}", folder.join("page.html").display()),
        Err(error) => format!("page      not written: {error}"),
    }
}

/// Returns `target/detcd-test`. The path is derived from that of the test binary, which is in `target/PROFILE/deps`.
fn runs() -> PathBuf {
    let target = env::current_exe().ok().and_then(|test| Some(test.ancestors().nth(3)?.to_owned()));
    target.unwrap_or_else(|| Path::new("target").to_owned()).join("detcd-test")
}
