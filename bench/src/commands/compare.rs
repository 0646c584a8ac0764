//! Compares the speed and memory use of several binaries. Each gets a new cluster and goes through the same
//! measurements, one per row of the report.
use std::time::Duration;

use detcd_node::proto::etcdserverpb::WatchResponse;
use tonic::Streaming;

use super::benchmark::Benchmark;
use crate::{
    Failure,
    cli::{CompareOptions, Competitor, Row},
    client::{
        Endpoint, auth, metrics,
        watches::{self, WATCHES},
    },
    cluster::Cluster,
    floor,
    load::{self, Figures, Plan, Until, default_connections},
    measure::process::Memory,
    report::{Measure, Reading},
    workload::{Data, KeyOrder, Workload},
};

/// The number of puts in the memory measurement. Each goes to a different key.
const MEMORY_PUTS: u64 = 100_000;
const MEMORY_CLIENTS: u32 = 100;
/// The wait before memory is measured, because followers apply the last puts some time after the client got the
/// response.
const MEMORY_SETTLE: Duration = Duration::from_secs(1);

pub const OPS: Measure = Measure { name: "ops/s", decimals: 0, headline: true };
pub const P50: Measure = Measure { name: "p50, ms", decimals: 2, headline: true };
pub const P99: Measure = Measure { name: "p99, ms", decimals: 2, headline: true };
pub const CPU: Measure = Measure { name: "server CPU, µs/op", decimals: 1, headline: true };
/// The CPU time of the leader's driver, the thread that orders all calls. It limits the throughput on a machine with
/// many cores.
const DRIVER_CPU: Measure = Measure { name: "leader's driver, µs/op", decimals: 1, headline: true };
const LOAD_CPU: Measure = Measure { name: "load CPU, µs/op", decimals: 1, headline: false };
const OTHER_CPU: Measure = Measure { name: "other CPU, cores", decimals: 2, headline: false };
pub const FAILED_CALLS: Measure = Measure { name: "failed calls", decimals: 0, headline: false };
/// The resident memory after this measurement, including the data that earlier measurements wrote. A faster competitor
/// has written more data by then.
const RESIDENT_SO_FAR: Measure = Measure { name: "resident so far, MB", decimals: 1, headline: false };
const RESIDENT: Measure = Measure { name: "resident, MB", decimals: 1, headline: true };
const RESIDENT_MAX: Measure = Measure { name: "resident at its peak, MB", decimals: 1, headline: true };

/// Runs the subcommand `compare`.
pub async fn command(options: &CompareOptions) -> Result<(), Failure> {
    let rows = options.rows.iter().map(Row::to_string).collect();
    let CompareOptions { competitors, rounds, dir, out, .. } = options;
    let benchmark = Benchmark { competitors, rounds: *rounds, dir, out: out.as_deref() };
    benchmark
        .run(describe_setup(options), rows, async |competitor, place| run_round(options, competitor, place).await)
        .await
}

pub fn describe_setup(options: &CompareOptions) -> [String; 4] {
    let CompareOptions { members, rounds, seconds, warmup_seconds, value_size, keys, .. } = options;
    let connections = match options.connections {
        Some(connections) => format!("{connections} connections"),
        None => "one connection for each client, at most 100".into(),
    };
    [
        format!(
            "{members} members and the clients on one machine; {rounds} rounds, {seconds} s for each row after \
             {warmup_seconds} s of warm-up"
        ),
        format!("{keys} keys of 8 bytes, values of {value_size} bytes; {connections}, spread over the members"),
        "in the rows watch-fan-out all clients watch one prefix, and ten others put keys there; a put lasts until each \
         watcher has the event"
            .into(),
        format!(
            "CPU and memory are the sums of all members; memory is measured after {MEMORY_PUTS} puts to as many keys \
             of a new cluster"
        ),
    ]
}

/// Runs one round for one competitor, and returns the readings for each row of the report. All load measurements share
/// one cluster. The memory measurement gets a fresh cluster.
async fn run_round(
    options: &CompareOptions,
    competitor: &Competitor,
    place: &str,
) -> Result<Vec<Vec<Reading>>, Failure> {
    let mut shared: Option<Cluster> = None;
    let mut rows = Vec::new();
    for row in &options.rows {
        let result = match *row {
            Row::Load { workload, clients, watched } => {
                if shared.is_none() {
                    shared = Some(start(options, competitor).await?);
                }
                let cluster = shared.as_mut().expect("started above");
                let watches = if watched { open_watches(&cluster.endpoints()).await? } else { Vec::new() };
                let result = run_load(options, cluster, workload, clients).await;
                drop(watches);
                result
            }
            Row::Memory => {
                // The shared cluster is stopped first, because two clusters would compete for the cores.
                if let Some(cluster) = shared.take() {
                    cluster.stop().await?;
                }
                run_memory(options, start(options, competitor).await?).await
            }
        };
        let readings = result.map_err(|failure| failure.at(row))?;
        eprintln!("{place}, {row}: {}", show(&readings));
        rows.push(readings);
    }
    if let Some(cluster) = shared {
        cluster.stop().await?;
    }
    Ok(rows)
}

/// Opens watches on keys that the benchmark never writes.
async fn open_watches(endpoints: &[Endpoint]) -> Result<Vec<Streaming<WatchResponse>>, Failure> {
    let mut streams = watches::open(endpoints, WATCHES, |_| watches::create("nobody/")).await?;
    streams.extend(watches::open(endpoints, WATCHES, |number| watches::create(&format!("nobody/{number}/"))).await?);
    Ok(streams)
}

pub async fn start(options: &CompareOptions, competitor: &Competitor) -> Result<Cluster, Failure> {
    let is_floor = options.has_floor && competitor.name == floor::NAME;
    let environment = if is_floor { floor::environment(options.value_size) } else { Vec::new() };
    let mut cluster = Cluster::start(&competitor.binary, options.members, &options.dir, environment).await?;
    if competitor.name.ends_with(auth::SUFFIX) {
        cluster.enable_auth().await?;
    }
    Ok(cluster)
}

pub fn show(readings: &[Reading]) -> String {
    let parts: Vec<_> = readings.iter().map(|(m, value)| format!("{} {value:.*}", m.name, m.decimals)).collect();
    parts.join("; ")
}

pub fn plan(options: &CompareOptions, cluster: &Cluster, workload: Workload, clients: u32) -> Plan {
    Plan {
        endpoints: cluster.endpoints(),
        workload,
        clients,
        connections: options.connections.unwrap_or_else(|| default_connections(clients, options.members)),
        until: Until::Elapsed(Duration::from_secs(options.seconds)),
        warmup: Duration::from_secs(options.warmup_seconds),
        data: Data::new(options.keys, KeyOrder::Scattered, options.value_size as usize),
        pids: cluster.pids(),
    }
}

async fn run_load(
    options: &CompareOptions,
    cluster: &mut Cluster,
    workload: Workload,
    clients: u32,
) -> Result<Vec<Reading>, Failure> {
    let plan = plan(options, cluster, workload, clients);
    let before = driver_seconds(cluster).await;
    let figures = explain(load::run(&plan).await, cluster)?;
    let after = driver_seconds(cluster).await;
    let busiest = before.iter().zip(after).map(|(before, after)| after - before).reduce(f64::max).unwrap_or(f64::NAN);
    // The driver's time includes the warm-up. Compute the fraction of the run that came after the warm-up, to scale
    // that time down.
    let measured = figures.seconds / (figures.seconds + plan.warmup.as_secs_f64());
    let server = figures.server.expect("a cluster has processes");
    Ok(vec![
        (OPS, figures.operations_per_second),
        (P50, figures.p50_ms),
        (P99, figures.p99_ms),
        (CPU, server.cpu_us_per_op),
        (DRIVER_CPU, busiest * measured * 1e6 / figures.operations as f64),
        (LOAD_CPU, figures.load_cpu_us_per_op),
        (OTHER_CPU, server.other_cores),
        (RESIDENT_SO_FAR, server.resident_mb),
        (FAILED_CALLS, figures.failed_calls as f64),
    ])
}

/// Returns the total time that each member's driver thread has spent in its steps, including time in which it waited
/// for a CPU. A competitor without this metric gives NaN.
async fn driver_seconds(cluster: &Cluster) -> Vec<f64> {
    let mut seconds = Vec::new();
    for endpoint in cluster.endpoints() {
        seconds.extend(metrics(&endpoint, ["detcd_driver_step_seconds_sum"]).await);
    }
    seconds
}

async fn run_memory(options: &CompareOptions, mut cluster: Cluster) -> Result<Vec<Reading>, Failure> {
    let plan = Plan {
        endpoints: cluster.endpoints(),
        workload: Workload::Put,
        clients: MEMORY_CLIENTS,
        connections: options.connections.unwrap_or_else(|| default_connections(MEMORY_CLIENTS, options.members)),
        until: Until::Total(MEMORY_PUTS),
        warmup: Duration::ZERO,
        data: Data::new(MEMORY_PUTS, KeyOrder::Sequential, options.value_size as usize),
        pids: cluster.pids(),
    };
    let figures = explain(load::run(&plan).await, &mut cluster)?;
    tokio::time::sleep(MEMORY_SETTLE).await;
    let memory = Memory::of(&cluster.pids())?;
    cluster.stop().await?;
    Ok(vec![
        (RESIDENT, memory.resident_bytes as f64 / 1e6),
        (RESIDENT_MAX, memory.resident_bytes_max as f64 / 1e6),
        (FAILED_CALLS, figures.failed_calls as f64),
    ])
}

/// Returns `result`, unless a member has stopped. In that case it returns an error about the member, which is more
/// useful than an error about the calls that failed as a consequence.
pub fn explain(result: Result<Figures, Failure>, cluster: &mut Cluster) -> Result<Figures, Failure> {
    cluster.check_running()?;
    result
}
