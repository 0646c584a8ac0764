//! Compares binaries with much data in one member: memory, restart times, and the latency of puts while the member
//! writes a checkpoint, sends a snapshot to a new member, or streams one to a client.
//!
//! All measurements use the same load: a few clients that overwrite random keys. When checkpoints are measured, the
//! load begins right after a restart, when detcd writes one, and a low `--snapshot-count` makes etcd write them.
use std::time::{Duration, Instant};

use detcd_node::proto::etcdserverpb::{PutRequest, SnapshotRequest};

use super::benchmark::Benchmark;
use crate::{
    Failure,
    cli::{Competitor, LargeOptions},
    client::{Connection, fill},
    cluster::{Cluster, End},
    load::{self, Figures, Plan, Until},
    measure::{process::Memory, stalls::Probe},
    report::{Measure, Reading},
    workload::{Data, KeyOrder, Workload},
};

/// The `--snapshot-count` that is used when checkpoints are measured.
const CHECKPOINT_ENTRIES: u64 = 1_000;
/// The write rate that [`level_puts`] assumes. Before a member is killed, it gets extra puts up to a fixed total, so
/// that all competitors restart with the same amount of data. The total is `keys + seconds * LEVEL_PUTS_PER_SECOND`,
/// where `seconds` is the length of a load measurement.
const LEVEL_PUTS_PER_SECOND: u64 = 30_000;
/// The backend quota. It is high because etcd rejects writes once its data exceeds the quota.
const QUOTA_BYTES: u64 = 32 << 30;

const OPS: Measure = Measure { name: "puts/s", decimals: 0, headline: true };
const SO_FAR: Measure = Measure { name: "puts so far", decimals: 0, headline: false };
const RESIDENT: Measure = Measure { name: "resident, MB", decimals: 0, headline: true };
/// The peak of resident memory divided by the size of the data. That size is the sum of all values written, because
/// nothing is compacted.
const PEAK: Measure = Measure { name: "peak resident so far / data", decimals: 2, headline: true };
const P50: Measure = Measure { name: "puts' p50, ms", decimals: 2, headline: false };
const P99: Measure = Measure { name: "puts' p99, ms", decimals: 2, headline: true };
const P99_RATIO: Measure = Measure { name: "puts' p99 / plain load", decimals: 2, headline: true };
const MAX: Measure = Measure { name: "longest put, ms", decimals: 1, headline: false };
const SYNC: Measure = Measure { name: "longest sync of another file, ms", decimals: 1, headline: false };
const ENDED: Measure = Measure { name: "until it ended, s", decimals: 2, headline: true };
const SERVING: Measure = Measure { name: "until it serves, s", decimals: 2, headline: true };
const CAUGHT_UP: Measure = Measure { name: "until it caught up, s", decimals: 2, headline: true };
const SAVED: Measure = Measure { name: "until it was saved, s", decimals: 2, headline: true };
const SAVED_MB: Measure = Measure { name: "size, MB", decimals: 0, headline: false };

const ROWS: [&str; 7] = [
    "fill",
    "restart after a stop",
    "load",
    "load during checkpoints",
    "load during snapshot save",
    "load while a member is added",
    "restart after kill -9",
];

/// Runs the subcommand `large`.
pub async fn command(options: &LargeOptions) -> Result<(), Failure> {
    let rows = ROWS.map(str::to_owned).to_vec();
    let LargeOptions { competitors, rounds, dir, out, .. } = options;
    let benchmark = Benchmark { competitors, rounds: *rounds, dir, out: out.as_deref() };
    let round = async |competitor: &Competitor, place: &str| run_round(options, competitor, place).await;
    let mut report = benchmark.measure(describe_setup(options), rows, round).await?;
    report.summary = report.render_worst_rounds(&[MAX, SYNC]);
    report.publish(benchmark.out)
}

/// Returns the number of puts that a member must have received before it is killed. Most competitors do not reach this
/// number during the earlier measurements.
fn level_puts(options: &LargeOptions) -> u64 {
    options.keys() + options.seconds * LEVEL_PUTS_PER_SECOND
}

fn describe_setup(options: &LargeOptions) -> [String; 3] {
    let LargeOptions { data_mb, value_size, clients, seconds, rounds, .. } = options;
    let keys = options.keys();
    [
        format!("one member and the clients on one machine; rounds: {rounds}"),
        format!("{data_mb} MB: {keys} keys of 8 bytes, values of {value_size} bytes, written in transactions"),
        format!(
            "the load: {clients} clients overwrite random keys, for {seconds} s if the row has no end of its own; \
             --snapshot-count={CHECKPOINT_ENTRIES} in the row with checkpoints; at least {} puts before the kill",
            level_puts(options)
        ),
    ]
}

/// Runs one round for one competitor, and returns the readings for each of [`ROWS`].
async fn run_round(options: &LargeOptions, competitor: &Competitor, place: &str) -> Result<Vec<Vec<Reading>>, Failure> {
    let cluster = Cluster::start(&competitor.binary, 1, &options.dir, environment(None)).await?;
    let mut round = Round { options, cluster, peak: 0, puts: 0, plain_p99_ms: 0.0 };
    let mut rows = Vec::new();
    for name in ROWS {
        let readings = round.row(name).await.map_err(|failure| failure.at(name))?;
        let parts: Vec<_> = readings.iter().map(|(m, value)| format!("{} {value:.*}", m.name, m.decimals)).collect();
        eprintln!("{place}, {name}: {}", parts.join("; "));
        rows.push(readings);
    }
    round.cluster.stop().await?;
    Ok(rows)
}

/// Returns the settings as environment variables, because a competitor may not know the corresponding flags.
fn environment(checkpoint_entries: Option<u64>) -> Vec<(&'static str, String)> {
    let mut environment = vec![("ETCD_QUOTA_BACKEND_BYTES", QUOTA_BYTES.to_string())];
    environment.extend(checkpoint_entries.map(|entries| ("ETCD_SNAPSHOT_COUNT", entries.to_string())));
    environment
}

struct Round<'a> {
    options: &'a LargeOptions,
    cluster: Cluster,
    /// The highest resident memory of any of the member's processes so far, in bytes.
    peak: u64,
    /// The number of values written so far.
    puts: u64,
    /// The baseline p99 latency in milliseconds, measured while the member only serves puts.
    plain_p99_ms: f64,
}

impl Round<'_> {
    async fn row(&mut self, name: &str) -> Result<Vec<Reading>, Failure> {
        match name {
            "fill" => self.fill().await,
            "restart after a stop" => self.restart(End::Stop).await,
            "load" => self.load().await,
            "load during checkpoints" => self.checkpoints().await,
            "load during snapshot save" => self.save().await,
            "load while a member is added" => self.add_learner().await,
            "restart after kill -9" => {
                self.level().await?;
                let readings = self.restart(End::Kill).await?;
                Ok([(SO_FAR, self.puts as f64)].into_iter().chain(readings).collect())
            }
            _ => unreachable!("the rows are known"),
        }
    }

    fn scattered(&self) -> Plan {
        let clients = self.options.clients;
        Plan {
            endpoints: self.cluster.endpoints(),
            workload: Workload::Put,
            clients,
            connections: clients.min(100),
            until: Until::Elapsed(Duration::from_secs(self.options.seconds)),
            warmup: Duration::ZERO,
            data: Data::new(self.options.keys(), KeyOrder::Scattered, self.options.value_size as usize),
            pids: self.cluster.pids(),
        }
    }

    /// Returns two readings: the current resident memory, and the peak resident memory divided by the size of the data.
    fn memory(&mut self) -> Result<[Reading; 2], Failure> {
        let memory = Memory::of(&self.cluster.pids())?;
        self.peak = self.peak.max(memory.resident_bytes_max);
        let data = (self.puts * u64::from(self.options.value_size)) as f64;
        Ok([(RESIDENT, memory.resident_bytes as f64 / 1e6), (PEAK, self.peak as f64 / data)])
    }

    async fn fill(&mut self) -> Result<Vec<Reading>, Failure> {
        let rate = self.write(self.options.keys()).await?;
        Ok([(OPS, rate)].into_iter().chain(self.memory()?).collect())
    }

    /// Writes `puts` keys in order, in transactions. Returns the number of puts per second.
    async fn write(&mut self, puts: u64) -> Result<f64, Failure> {
        let begun = Instant::now();
        let keys = self.options.keys();
        let data = Data::new(keys, KeyOrder::Sequential, self.options.value_size as usize);
        let put = |number| PutRequest { key: data.key(number), value: data.value(number), ..Default::default() };
        for first in (0..puts).step_by(keys as usize) {
            fill::write(&self.cluster.endpoints(), first..puts.min(first + keys), put).await?;
        }
        let rate = puts as f64 / begun.elapsed().as_secs_f64();
        self.puts += puts;
        self.cluster.wait_until_idle().await?;
        Ok(rate)
    }

    async fn restart(&mut self, end: End) -> Result<Vec<Reading>, Failure> {
        self.memory()?; // The kernel forgets the peak when the process ends.
        let (ended, serving) = self.cluster.restart(end, environment(None)).await?;
        let times = [(ENDED, ended.as_secs_f64()), (SERVING, serving.as_secs_f64())];
        let readings = times.into_iter().chain(self.memory()?).collect();
        self.cluster.wait_until_idle().await?;
        Ok(readings)
    }

    /// Writes until the member has received [`level_puts`] puts in total. This gives all competitors the same amount of
    /// data, although the faster ones received more puts in the earlier measurements.
    async fn level(&mut self) -> Result<(), Failure> {
        self.write(level_puts(self.options).saturating_sub(self.puts)).await.map(drop)
    }

    async fn load(&mut self) -> Result<Vec<Reading>, Failure> {
        let probe = Probe::start(&self.options.dir);
        let figures = load::run(&self.scattered()).await?;
        self.plain_p99_ms = figures.p99_ms;
        self.readings(&figures, probe, [])
    }

    async fn checkpoints(&mut self) -> Result<Vec<Reading>, Failure> {
        self.memory()?;
        self.cluster.restart(End::Stop, environment(Some(CHECKPOINT_ENTRIES))).await?;
        let probe = Probe::start(&self.options.dir);
        let figures = load::run(&self.scattered()).await?;
        let readings = self.readings(&figures, probe, [])?;
        self.restart(End::Stop).await?;
        Ok(readings)
    }

    async fn save(&mut self) -> Result<Vec<Reading>, Failure> {
        let endpoint = self.cluster.endpoints().remove(0);
        let saving = async {
            let begun = Instant::now();
            let failed = |status: tonic::Status| Failure::Run(format!("the snapshot ended: {}", status.message()));
            let mut connection = Connection::open(&endpoint).await?;
            let mut stream = connection.maintenance.snapshot(SnapshotRequest {}).await.map_err(failed)?.into_inner();
            let mut bytes = 0;
            while let Some(piece) = stream.message().await.map_err(failed)? {
                bytes += piece.blob.len();
            }
            Ok((begun.elapsed(), bytes))
        };
        let probe = Probe::start(&self.options.dir);
        let (figures, (time, bytes)) = load::run_during(&self.scattered(), saving).await?;
        self.readings(&figures, probe, [(SAVED, time.as_secs_f64()), (SAVED_MB, bytes as f64 / 1e6)])
    }

    async fn add_learner(&mut self) -> Result<Vec<Reading>, Failure> {
        let plan = self.scattered();
        let probe = Probe::start(&self.options.dir);
        let (figures, (time, _learner)) = load::run_during(&plan, self.cluster.add_learner()).await?;
        self.readings(&figures, probe, [(CAUGHT_UP, time.as_secs_f64())])
    }

    fn readings<const N: usize>(
        &mut self,
        figures: &Figures,
        probe: Probe,
        first: [Reading; N],
    ) -> Result<Vec<Reading>, Failure> {
        self.puts += figures.operations;
        let ratio = figures.p99_ms / self.plain_p99_ms;
        let puts =
            [(OPS, figures.operations_per_second), (P50, figures.p50_ms), (P99, figures.p99_ms), (P99_RATIO, ratio)];
        let sync_ms = probe.stop()?.longest_sync().as_secs_f64() * 1e3;
        let rest = [(MAX, figures.max_ms), (SYNC, sync_ms)].into_iter().chain(self.memory()?);
        Ok(first.into_iter().chain(puts).chain(rest).collect())
    }
}
