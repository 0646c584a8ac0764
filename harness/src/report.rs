//! What a test says of a run that failed, or that proves nothing.
use std::{
    env, fmt,
    path::{Path, PathBuf},
};

use detcd_sim_core::{
    history::Event,
    report,
    report::{RunResult, Summary},
};

use crate::{
    again::Call,
    environment::{self, Replay},
    shrink::{Shrunk, Tried},
};

/// How many events of the programs are shown of a run that proves nothing.
const NOTES_SHOWN: usize = 8;

/// The first run that failed. Its text is the whole report.
#[derive(Debug, Clone)]
pub struct Failure {
    pub seed: u64,
    /// What went wrong first.
    pub why: String,
    /// Whether the run was made again, and did the same. If not, the report says why.
    pub repeats: bool,
    report: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.report)
    }
}

/// What went wrong first, what led to it, and how to see and repeat it.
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
        // The files belong to the process that has started this one.
        return Failure { seed, why, repeats: true, report: format!("{head}\n\n{text}") };
    }
    // The command may need one of the files.
    let mut page = save(&summary, &text, &smallest);
    let again = call.run_again(&smallest, &replay);
    if let Some(warning) = again.warning {
        text = format!("{warning}\n\n{text}");
        page = save(&summary, &text, &smallest);
    }
    let report = format!("{head}\n\n{text}\nagain     {}\n{page}", again.summary);
    Failure { seed, why, repeats: again.is_same, report }
}

/// What the programs did last in a run that proves nothing, and its page.
pub fn last_steps(tried: &Tried, problem: &str) -> String {
    let history = &tried.run.history;
    let lines = report::event_lines(history).zip(history);
    let notes = lines.filter(|(_, stamped)| matches!(stamped.event, Event::Note { .. } | Event::Program { .. }));
    let notes: Vec<_> = notes.map(|(line, _)| line).collect();
    let seed = tried.plan.seed;
    let steps = match &notes[notes.len().saturating_sub(NOTES_SHOWN)..] {
        [] => format!("With seed {seed} no program made a call."),
        last => format!("What the programs did last with seed {seed}:\n  {}", last.join("\n  ")),
    };
    let command = Some(replay(seed).to_string());
    let summary = Summary { command, result: RunResult::Undecided, why: vec![problem.to_owned()], ..summary(tried) };
    let page = save(&summary, &report::print(&summary, &tried.plan, &tried.run), tried);
    format!("{steps}\n{page}")
}

fn summary(Tried { plan, run, wall }: &Tried) -> Summary {
    Summary::new(environment::test_name().as_deref().unwrap_or("test"), plan, run, *wall)
}

/// A run that came from a file has other faults than its seed alone.
fn replay(seed: u64) -> Replay {
    environment::repro_file().map_or_else(|| Replay::of_seed(seed), |file| Replay::of_file(&file))
}

/// Returns the line that names the page.
fn save(summary: &Summary, text: &str, Tried { plan, run, .. }: &Tried) -> String {
    match report::save(&runs(), summary, text, plan, run) {
        Ok(folder) => format!("page      {}", folder.join("page.html").display()),
        Err(error) => format!("page      not written: {error}"),
    }
}

/// `target/detcd-test`, as far as that can be told.
fn runs() -> PathBuf {
    let target = env::current_exe().ok().and_then(|test| Some(test.ancestors().nth(3)?.to_owned()));
    target.unwrap_or_else(|| Path::new("target").to_owned()).join("detcd-test")
}
