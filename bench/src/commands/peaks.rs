//! Measures the peak anonymous memory of a member that holds the objects of a large Kubernetes cluster, while it
//! serves, starts, sends and receives snapshots, and streams a backup to a slow client.
use std::{
    pin::pin,
    time::{Duration, Instant},
};

use detcd_node::proto::etcdserverpb::SnapshotRequest;
use futures::future::select;

use super::benchmark::Benchmark;
use crate::{
    Failure,
    cli::{Competitor, LargeOptions},
    client::Connection,
    cluster::{Cluster, End},
    measure::anonymous::Peaks,
    report::{Measure, Reading},
    workload::objects::{Objects, kubeadm_environment},
};

/// The time after which a leader no longer keeps entries for a member that is down.
const ABSENCE: Duration = Duration::from_secs(6);
/// The number of objects that are written while a member is down. This is more than the leader keeps of its log, so
/// the leader must send that member a snapshot.
const MISSED_OBJECTS: u64 = 25_000;
/// The pause of a slow backup after each message of 32 KiB.
const BACKUP_PAUSE: Duration = Duration::from_millis(100);

const RATIO: Measure = Measure { name: "peak / data", decimals: 2, headline: true };
const PEAK: Measure = Measure { name: "peak anonymous memory, MB", decimals: 0, headline: false };
const TIME: Measure = Measure { name: "seconds", decimals: 1, headline: true };

const ROWS: [&str; 7] = [
    "fill, in transactions",
    "start after a stop",
    "every key is rewritten during a slow backup",
    "start after kill -9",
    "leader that sends a snapshot",
    "new member that receives it",
    "member with data that receives a snapshot",
];

/// Runs the subcommand `large --peaks`.
pub async fn command(options: &LargeOptions) -> Result<(), Failure> {
    let LargeOptions { competitors, rounds, dir, out, data_mb, .. } = options;
    let objects = Objects::new(*data_mb);
    let setup = [
        format!("one member with kubeadm's settings, and then a learner; rounds: {rounds}"),
        format!("{data_mb} MB in {}", objects.describe()),
    ];
    let benchmark = Benchmark { competitors, rounds: *rounds, dir, out: out.as_deref() };
    let round = async |competitor: &Competitor, place: &str| {
        let peaks = Peaks::start();
        let cluster = Cluster::start(&competitor.binary, 1, dir, kubeadm_environment()).await?;
        let mut round = Round { data_mb: *data_mb, objects: &objects, place, cluster, peaks, rows: Vec::new() };
        match round.run().await {
            Ok(()) => Ok(round.rows),
            Err(failure) => Err(failure.at(ROWS[round.rows.len()])),
        }
    };
    benchmark.run(setup, ROWS.map(str::to_owned).to_vec(), round).await
}

struct Round<'a> {
    data_mb: u64,
    objects: &'a Objects,
    /// The label of this round in progress messages.
    place: &'a str,
    cluster: Cluster,
    peaks: Peaks,
    /// The readings of [`ROWS`] so far.
    rows: Vec<Vec<Reading>>,
}

impl Round<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        let begun = Instant::now();
        self.objects.fill(&self.cluster.endpoints()).await?;
        self.add_when_idle(begun.elapsed()).await?;
        self.restart(End::Stop).await?;
        let begun = Instant::now();
        self.rewrite_during_backup().await?;
        self.add_when_idle(begun.elapsed()).await?;
        self.restart(End::Kill).await?;
        self.transfer().await
    }

    fn add(&mut self, pid: u32, time: Duration) {
        let peak = self.peaks.take(pid) as f64 / 1e6;
        let ratio = peak / self.data_mb as f64;
        eprintln!("{}, {}: {peak:.0} MB, {ratio:.2}, {time:.2?}", self.place, ROWS[self.rows.len()]);
        self.rows.push(vec![(RATIO, ratio), (PEAK, peak), (TIME, time.as_secs_f64())]);
    }

    /// Adds a row for the first member, whose peak includes the background work that the operation has caused.
    async fn add_when_idle(&mut self, time: Duration) -> Result<(), Failure> {
        self.cluster.wait_until_idle().await?;
        self.add(self.cluster.pids()[0], time);
        Ok(())
    }

    async fn restart(&mut self, end: End) -> Result<(), Failure> {
        let (_, time) = self.cluster.restart(end, kubeadm_environment()).await?;
        self.add_when_idle(time).await
    }

    async fn rewrite_during_backup(&self) -> Result<(), Failure> {
        let failed = |status: tonic::Status| Failure::Run(format!("the backup has failed: {}", status.message()));
        let endpoints = self.cluster.endpoints();
        let mut connection = Connection::open(&endpoints[0]).await?;
        let mut backup = connection.maintenance.snapshot(SnapshotRequest {}).await.map_err(failed)?.into_inner();
        let reading = async {
            while backup.message().await.map_err(failed)?.is_some() {
                tokio::time::sleep(BACKUP_PAUSE).await;
            }
            Err(Failure::Run("the backup has ended before the writes; give more --data-mb".to_owned()))
        };
        let writing = self.objects.rewrite(&endpoints, 0..self.objects.count);
        select(pin!(reading), pin!(writing)).await.factor_first().0
    }

    async fn transfer(&mut self) -> Result<(), Failure> {
        let (time, learner) = self.cluster.add_learner().await?;
        self.add_when_idle(time).await?;
        self.add(learner.pid(), time);
        let missed = async {
            tokio::time::sleep(ABSENCE).await;
            self.objects.rewrite(&self.cluster.endpoints(), 0..self.objects.count.min(MISSED_OBJECTS)).await
        };
        let (time, learner) = self.cluster.restart_learner(learner, missed).await?;
        self.add(learner.pid(), time);
        Ok(())
    }
}
