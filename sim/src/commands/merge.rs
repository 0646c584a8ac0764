//! `merge`: combines the results of several sweeps, or of all shards of one sweep, into one report.
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use super::common::usage_error;
use crate::sweeps::{Totals, publish, rows, terminal};

/// Combine the results of several sweeps, or of the shards of one sweep
///
/// It writes summary.md and junit.xml to the folder.
#[derive(clap::Args)]
#[command(after_help = "The exit codes are those of `sweep`.")]
pub struct Args {
    /// The folder that was given to the sweeps as --results
    dir: PathBuf,
    /// Use only the results of this commit
    #[arg(long, value_name = "COMMIT")]
    commit: Option<String>,
}

pub fn main(args: &Args) -> u8 {
    merge(args).unwrap_or_else(usage_error)
}

fn merge(args: &Args) -> Result<u8, String> {
    let dir = args.dir.display();
    let mut rows = rows::read_all(&args.dir).map_err(|error| format!("{dir}: {error}"))?;
    rows.retain(|row| args.commit.as_ref().is_none_or(|commit| row.commit == *commit));
    let commits: BTreeSet<_> = rows.iter().map(|row| row.commit.clone()).collect();
    if commits.len() != 1 {
        let commits = commits.into_iter().collect::<Vec<_>>().join(", ");
        return Err(match &commits[..] {
            "" => format!("{dir}: there are no results of a sweep"),
            _ => format!("{dir}: there are results of several commits; choose one with --commit: {commits}"),
        });
    }
    // Collect the runs into a map, so that a run that was repeated counts only once.
    let runs = rows.into_iter().map(|row| row.summary);
    let runs: BTreeMap<_, _> =
        runs.map(|summary| ((summary.scenario.clone(), summary.seed, summary.bug.clone()), summary)).collect();
    let mut totals = Totals::default();
    for mut summary in runs.into_values() {
        summary.saved.take_if(|saved| !args.dir.join(rows::SAVED).join(saved).exists());
        totals.add(summary);
    }
    print!("{}", terminal(&totals, &args.dir.join(rows::SAVED)));
    publish(&totals, Some(&args.dir), true)?;
    Ok(totals.result().exit_code())
}
