//! Compares binaries on a machine whose speed varies. All clusters run at once, and the load goes from one to the next
//! in short turns.
//!
//! The speed of a shared machine changes within seconds, often by more than the difference that is to be measured. With
//! short turns, such a change affects all competitors alike. A cluster that waits for its turn uses a little CPU time,
//! so the absolute figures of `compare` are more exact.
use std::time::Duration;

use tokio::time::sleep;

use super::{
    benchmark::Benchmark,
    compare::{self, CPU, FAILED_CALLS, OPS, P50, P99},
};
use crate::{
    Failure,
    cli::{CompareOptions, Row},
    cluster::Cluster,
    load::{Clients, Figures, Until},
    measure::process::CpuTime,
    report::{Measure, Reading},
    workload::Workload,
};

const TURN: Duration = Duration::from_millis(500);
/// The pause between turns. It lets a cluster finish its work after its last response, so that the next cluster has the
/// machine to itself.
const PAUSE: Duration = Duration::from_millis(50);

/// The number of cores that the clients keep busy. A value near 1 means that the clients limit the rate, because they
/// have only one thread.
const LOAD_CORES: Measure = Measure { name: "clients' CPU, cores", decimals: 2, headline: true };

/// Runs the subcommand `turns`.
pub async fn command(options: &CompareOptions) -> Result<(), Failure> {
    let loads = options.rows.iter().map(|row| match *row {
        Row::Load { workload, clients, watched: false } => Ok((workload, clients)),
        _ => Err(Failure::Usage(format!("the row '{row}' cannot be measured in turns; set --rows without it"))),
    });
    let loads: Vec<_> = loads.collect::<Result<_, _>>()?;
    let CompareOptions { competitors, rounds, dir, out, .. } = options;
    let benchmark = Benchmark { competitors, rounds: *rounds, dir, out: out.as_deref() };
    let turns = format!("all clusters of a round run at once, and get the load in turns of {} ms", TURN.as_millis());
    let setup = compare::describe_setup(options).into_iter().take(2).chain([turns]);
    let mut report = benchmark.empty_report(setup, options.rows.iter().map(Row::to_string).collect())?;
    for round in 0..*rounds {
        let place = format!("round {}/{rounds}", round + 1);
        let mut clusters = Vec::new();
        for competitor in competitors {
            clusters.push(compare::start(options, competitor).await.map_err(|failure| failure.at(&competitor.name))?);
        }
        for (row, &(workload, clients)) in report.rows.iter_mut().zip(&loads) {
            let all = run_row(options, &mut clusters, workload, clients).await;
            let all = all.map_err(|failure| failure.at(&row.name).at(&place))?;
            for ((readings, competitor), rounds) in all.into_iter().zip(competitors).zip(&mut row.rounds) {
                eprintln!("{place}, {}, {}: {}", competitor.name, row.name, compare::show(&readings));
                rounds.push(readings);
            }
        }
        for cluster in clusters {
            cluster.stop().await?;
        }
    }
    report.publish(benchmark.out)
}

async fn run_row(
    options: &CompareOptions,
    clusters: &mut [Cluster],
    workload: Workload,
    clients: u32,
) -> Result<Vec<Vec<Reading>>, Failure> {
    let mut sums = Vec::new();
    for cluster in &*clusters {
        sums.push(Sum::new(Clients::open(compare::plan(options, cluster, workload, clients)).await?));
    }
    let cpu = |clusters: &[Cluster]| {
        clusters.iter().map(|cluster| CpuTime::of(&cluster.pids())).collect::<Result<Vec<_>, _>>()
    };
    let before = cpu(clusters)?;
    for turn in 0..(u128::from(options.seconds) * 1_000 / TURN.as_millis()) as usize {
        for index in order(clusters.len(), turn) {
            let figures = sums[index].clients.measure(Until::Elapsed(TURN)).await;
            sums[index].add(&compare::explain(figures, &mut clusters[index])?);
            sleep(PAUSE).await;
        }
    }
    let used = cpu(clusters)?.into_iter().zip(before).map(|(after, before)| after - before);
    Ok(sums.iter().zip(used).map(|(sum, used)| sum.readings(used)).collect())
}

/// Returns the order in which the competitors run in this turn. With up to three competitors, each runs right after
/// each of the others equally often.
fn order(competitors: usize, turn: usize) -> Vec<usize> {
    let mut order: Vec<_> = (0..competitors).collect();
    if turn % 2 == 1 {
        order[1..].reverse();
    }
    order
}

/// The totals over all turns of one competitor in one measurement.
struct Sum {
    clients: Clients,
    operations: f64,
    failed_calls: f64,
    seconds: f64,
    load_cpu_us: f64,
}

impl Sum {
    fn new(clients: Clients) -> Sum {
        Sum { clients, operations: 0.0, failed_calls: 0.0, seconds: 0.0, load_cpu_us: 0.0 }
    }

    fn add(&mut self, figures: &Figures) {
        self.operations += figures.operations as f64;
        self.failed_calls += figures.failed_calls as f64;
        self.seconds += figures.seconds;
        self.load_cpu_us += figures.load_cpu_us_per_op * figures.operations as f64;
    }

    /// Returns the readings for the report. `cpu` is the CPU time of the members, including the time between their
    /// turns.
    fn readings(&self, cpu: Duration) -> Vec<Reading> {
        vec![
            (OPS, self.operations / self.seconds),
            (P50, self.clients.latencies.percentile_ms(50.0)),
            (P99, self.clients.latencies.percentile_ms(99.0)),
            (CPU, cpu.as_secs_f64() * 1e6 / self.operations),
            (LOAD_CORES, self.load_cpu_us / 1e6 / self.seconds),
            (FAILED_CALLS, self.failed_calls),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_competitor_follows_each_other_one() {
        assert_eq!([0, 1, 2].map(|turn| order(3, turn)).concat(), [0, 1, 2, 0, 2, 1, 0, 1, 2]);
        assert_eq!(order(1, 1), [0]);
    }
}
