//! Benchmarks several binaries, the competitors. In each round all of them do the same work, one after the other.
//!
//! Each round begins with a different competitor, because a competitor can affect the next one, for example by a warm
//! cache or a busy disk.
use std::{path::Path, process::Command};

use crate::{
    Failure,
    cli::Competitor,
    measure::{machine, os},
    report::{Reading, Report, ReportRow},
};

pub struct Benchmark<'a> {
    pub competitors: &'a [Competitor],
    pub rounds: usize,
    /// The directory in which the clusters keep their data.
    pub dir: &'a Path,
    /// A file to which the report is written in addition to stdout.
    pub out: Option<&'a Path>,
}

impl Benchmark<'_> {
    /// Runs all rounds and publishes the report. `setup` holds the lines that describe the benchmark in the report.
    /// `run_round(competitor, label)` runs one round for one competitor and returns its readings for each of `rows`.
    /// `label` identifies the round in messages.
    pub async fn run(
        &self,
        setup: impl IntoIterator<Item = String>,
        rows: Vec<String>,
        run_round: impl AsyncFn(&Competitor, &str) -> Result<Vec<Vec<Reading>>, Failure>,
    ) -> Result<(), Failure> {
        self.measure(setup, rows, run_round).await?.publish(self.out)
    }

    /// Runs all rounds like [`Self::run`], but returns the report instead of publishing it.
    pub async fn measure(
        &self,
        setup: impl IntoIterator<Item = String>,
        rows: Vec<String>,
        run_round: impl AsyncFn(&Competitor, &str) -> Result<Vec<Vec<Reading>>, Failure>,
    ) -> Result<Report, Failure> {
        let mut report = self.empty_report(setup, rows)?;
        for round in 0..self.rounds {
            for index in round_order(self.competitors.len(), round) {
                let competitor = &self.competitors[index];
                let place = format!("round {}/{}, {}", round + 1, self.rounds, competitor.name);
                // Without this sync, the kernel would flush data from a build or an earlier round during this round.
                os::sync_filesystem(self.dir).map_err(|error| {
                    Failure::Run(format!("cannot sync {}: {error}; give another --dir", self.dir.display()))
                })?;
                let readings = run_round(competitor, &place).await.map_err(|failure| failure.at(&place))?;
                for (row, readings) in report.rows.iter_mut().zip(readings) {
                    row.rounds[index].push(readings);
                }
            }
        }
        Ok(report)
    }

    /// Creates a report that has its description and its rows, but no results yet.
    pub fn empty_report(&self, setup: impl IntoIterator<Item = String>, rows: Vec<String>) -> Result<Report, Failure> {
        let mut facts = vec![machine::describe(self.dir)?];
        facts.extend(setup);
        for competitor in self.competitors {
            facts.push(format!("{}: {}", competitor.name, version(competitor)?));
        }
        let competitors: Vec<_> = self.competitors.iter().map(|competitor| competitor.name.clone()).collect();
        let rows =
            rows.into_iter().map(|name| ReportRow { name, rounds: vec![Vec::new(); competitors.len()] }).collect();
        Ok(Report { facts, summary: String::new(), competitors, rows })
    }
}

/// Returns the first two lines of `--version`: the version and the build.
fn version(competitor: &Competitor) -> Result<String, Failure> {
    let Competitor { name, binary } = competitor;
    let failed = |what: String| Failure::Run(format!("{name}: '{} --version' {what}", binary.display()));
    let output = Command::new(binary).arg("--version").output();
    let output = output.map_err(|error| failed(format!("does not run: {error}; give a path that does")))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let lines: Vec<_> = text.lines().take(2).map(str::trim).collect();
    match output.status.success() && !lines.is_empty() {
        true => Ok(lines.join(", ")),
        false => Err(failed(format!("prints no version, {}; give an etcd or detcd binary", output.status))),
    }
}

/// Returns the order in which the competitors run in this round, as indices. Each round starts one competitor later.
pub fn round_order(competitors: usize, round: usize) -> Vec<usize> {
    let mut order: Vec<_> = (0..competitors).collect();
    order.rotate_left(round % competitors);
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_round_begins_with_another_competitor() {
        assert_eq!([0, 1, 2].map(|round| round_order(2, round)), [[0, 1], [1, 0], [0, 1]]);
        assert_eq!([0, 1, 2].map(|round| round_order(3, round)), [[0, 1, 2], [1, 2, 0], [2, 0, 1]]);
        assert_eq!(round_order(1, 7), [0]);
    }

    #[test]
    fn a_binary_without_a_version_is_reported() {
        let failure = |path: &str| {
            let competitor = Competitor { name: "x".into(), binary: path.into() };
            version(&competitor).unwrap_err().to_string()
        };
        let silent = failure("/bin/false");
        assert_eq!(silent, "x: '/bin/false --version' prints no version, exit status: 1; give an etcd or detcd binary");
        assert!(failure("/no/such/binary").starts_with("x: '/no/such/binary --version' does not run: No such file"));
    }
}
