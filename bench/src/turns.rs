//! Compares binaries whose speeds are close. All clusters run at once, and the load goes from one to the next in short turns.
//!
//! The speed of a shared machine changes within seconds, often by more than the difference in question. With short turns such a change
//! hits all competitors alike. A cluster that waits uses a little processor time, so the absolute figures of `compare` are better.
use std::time::Duration;

use crate::{
    Failure,
    cli::{CompareOptions, Row},
    cluster::Cluster,
    compare::{self, CPU, OPS},
    contest::{Contest, round_order},
    load::{self, Figures, Plan, Until},
    report::Reading,
    workload::Workload,
};

const TURN: Duration = Duration::from_millis(250);
/// Each turn has new connections, which are slower at first.
const TURN_WARMUP: Duration = Duration::from_millis(50);

/// The subcommand `turns`.
pub async fn command(options: &CompareOptions) -> Result<(), Failure> {
    let loads = options.rows.iter().map(|row| match *row {
        Row::Load { workload, clients, watched: false } => Ok((workload, clients)),
        _ => Err(Failure::Usage(format!("the row '{row}' cannot be measured in turns; set --rows without it"))),
    });
    let loads: Vec<_> = loads.collect::<Result<_, _>>()?;
    let CompareOptions { competitors, rounds, dir, out, .. } = options;
    let contest = Contest { competitors, rounds: *rounds, dir, out: out.as_deref() };
    let turns = format!("all clusters of a round run at once, and get the load in turns of {} ms", TURN.as_millis());
    let setup = compare::describe_setup(options).into_iter().take(2).chain([turns]);
    let mut report = contest.empty_report(setup, options.rows.iter().map(Row::to_string).collect())?;
    for round in 0..*rounds {
        let place = format!("round {}/{rounds}", round + 1);
        let mut clusters = Vec::new();
        for competitor in competitors {
            clusters.push(compare::start(options, competitor).await.map_err(|failure| failure.at(&competitor.name))?);
        }
        for (row, &(workload, clients)) in report.rows.iter_mut().zip(&loads) {
            let sums = run_row(options, &mut clusters, workload, clients).await;
            let sums = sums.map_err(|failure| failure.at(&row.name).at(&place))?;
            for ((sum, competitor), rounds) in sums.iter().zip(competitors).zip(&mut row.rounds) {
                eprintln!("{place}, {}, {}: {}", competitor.name, row.name, compare::show(&sum.readings()));
                rounds.push(sum.readings());
            }
        }
        for cluster in clusters {
            cluster.stop().await?;
        }
    }
    report.publish(contest.out)
}

async fn run_row(
    options: &CompareOptions,
    clusters: &mut [Cluster],
    workload: Workload,
    clients: u32,
) -> Result<Vec<Sum>, Failure> {
    let turns_in = |seconds: u64| (u128::from(seconds) * 1_000 / TURN.as_millis()) as usize;
    let warmup_turns = turns_in(options.warmup_seconds);
    let mut sums = vec![Sum::default(); clusters.len()];
    for turn in 0..warmup_turns + turns_in(options.seconds) {
        for index in round_order(clusters.len(), turn) {
            let cluster = &mut clusters[index];
            let whole = compare::plan(options, cluster, workload, clients);
            let plan = Plan { until: Until::Elapsed(TURN), warmup: TURN_WARMUP, ..whole };
            let figures = compare::explain(load::run(&plan).await, cluster)?;
            if turn >= warmup_turns {
                sums[index].add(&figures);
            }
        }
    }
    Ok(sums)
}

/// The turns of one competitor in one row.
#[derive(Debug, Clone, Default)]
struct Sum {
    operations: f64,
    seconds: f64,
    cpu_us: f64,
}

impl Sum {
    fn add(&mut self, figures: &Figures) {
        let server = figures.server.as_ref().expect("a cluster has processes");
        self.operations += figures.operations as f64;
        self.seconds += figures.seconds;
        self.cpu_us += server.cpu_us_per_op * figures.operations as f64;
    }

    fn readings(&self) -> Vec<Reading> {
        vec![(OPS, self.operations / self.seconds), (CPU, self.cpu_us / self.operations)]
    }
}
