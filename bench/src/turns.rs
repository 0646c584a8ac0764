//! Compares binaries on a machine whose speed varies. All clusters run at once, and the load goes from one to the next in short turns.
//!
//! The speed of a shared machine changes within seconds, often by more than the difference in question. With short turns such a change
//! hits all competitors alike. A cluster that waits uses a little processor time, so the absolute figures of `compare` are better.
use std::time::Duration;

use tokio::time::sleep;

use crate::{
    Failure,
    cli::{CompareOptions, Row},
    cluster::Cluster,
    compare::{self, CPU, OPS, P50, P99},
    contest::{Contest, round_order},
    goals,
    load::{Clients, Figures, Until},
    report::Reading,
    workload::Workload,
};

const TURN: Duration = Duration::from_millis(500);
/// Time for what a cluster does after its last answer, so that the next one has the machine to itself.
const PAUSE: Duration = Duration::from_millis(50);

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
    if options.has_floor && competitors.len() == 3 {
        report.summary = goals::table(&report);
    }
    report.publish(contest.out)
}

async fn run_row(
    options: &CompareOptions,
    clusters: &mut [Cluster],
    workload: Workload,
    clients: u32,
) -> Result<Vec<Sum>, Failure> {
    let mut sums = Vec::new();
    for cluster in &*clusters {
        let clients = Clients::open(compare::plan(options, cluster, workload, clients)).await?;
        sums.push(Sum { clients, operations: 0.0, seconds: 0.0, cpu_us: 0.0 });
    }
    for turn in 0..(u128::from(options.seconds) * 1_000 / TURN.as_millis()) as usize {
        for index in round_order(clusters.len(), turn) {
            let figures = sums[index].clients.measure(Until::Elapsed(TURN)).await;
            sums[index].add(&compare::explain(figures, &mut clusters[index])?);
            sleep(PAUSE).await;
        }
    }
    Ok(sums)
}

/// The turns of one competitor in one row.
struct Sum {
    clients: Clients,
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
        vec![
            (OPS, self.operations / self.seconds),
            (P50, self.clients.latencies.percentile_ms(50.0)),
            (P99, self.clients.latencies.percentile_ms(99.0)),
            (CPU, self.cpu_us / self.operations),
        ]
    }
}
