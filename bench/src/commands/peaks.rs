//! Measures the peak memory of starting a member, transferring a snapshot and running the tools. Each peak is compared
//! with the memory of a running member that has the same data.
//!
//! The members are configured so that a growing log never triggers a checkpoint. Each measured start therefore finds
//! exactly the files that its row in the report describes.
use std::{
    ffi::OsStr,
    fs,
    ops::Range,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use detcd_launcher::Process;
use detcd_node::proto::etcdserverpb::{CompactionRequest, PutRequest, StatusRequest};

use super::benchmark::Benchmark;
use crate::{
    Failure,
    cli::{Competitor, LargeOptions},
    client::{Connection, fill},
    cluster::{Cluster, End, Member},
    measure::process::Anonymous,
    report::{Measure, Reading},
    workload::{Data, KeyOrder},
};

/// How long to wait for a member's allocator to return freed memory to the operating system.
const SETTLE_TIME: Duration = Duration::from_secs(6);
/// The keys are overwritten in this many slices, each followed by a compaction.
const SLICES: u64 = 40;
/// The number of bytes to write while a member is down. This is more than the leader keeps of its log, so the leader
/// must send that member a snapshot.
const MISSED_BYTES: u64 = 32 << 20;
const POLL: Duration = Duration::from_millis(2);

const RATIO: Measure = Measure { name: "peak / running member", decimals: 2, headline: true };
const PEAK: Measure = Measure { name: "peak anonymous memory, MB", decimals: 0, headline: false };
const TIME: Measure = Measure { name: "seconds", decimals: 2, headline: true };

const ROWS: [&str; 13] = [
    "fill",
    "start from the log alone",
    "member during snapshot save",
    "snapshot status",
    "hashkv",
    "snapshot restore",
    "start from a snapshot",
    "checkpoint",
    "start from a snapshot and a log that overwrites and compacts all",
    "leader that sends a snapshot",
    "new member that receives it",
    "repair",
    "member with data that receives a snapshot (the alarm counts it)",
];

/// Runs the subcommand `large --peaks`.
pub async fn command(options: &LargeOptions) -> Result<(), Failure> {
    let LargeOptions { competitors, rounds, dir, out, data_mb, value_size, .. } = options;
    let setup = [
        format!("one member, and then a learner; rounds: {rounds}"),
        format!("{data_mb} MB: {} keys of 8 bytes, values of {value_size} bytes", options.keys()),
        "the memory is anonymous memory; the running member's is measured after the fill, once it is idle".to_owned(),
    ];
    let benchmark = Benchmark { competitors, rounds: *rounds, dir, out: out.as_deref() };
    let round = async |competitor: &Competitor, place: &str| {
        let cluster = Cluster::start(&competitor.binary, 1, dir, environment()).await?;
        let mut round = Round { options, binary: &competitor.binary, place, cluster, running: 0, rows: Vec::new() };
        match round.run().await {
            Ok(()) => Ok(round.rows),
            Err(failure) => Err(failure.at(ROWS[round.rows.len()])),
        }
    };
    benchmark.run(setup, ROWS.map(str::to_owned).to_vec(), round).await
}

fn environment() -> Vec<(&'static str, String)> {
    vec![("ETCD_QUOTA_BACKEND_BYTES", (1u64 << 40).to_string()), ("ETCD_SNAPSHOT_COUNT", u32::MAX.to_string())]
}

struct Round<'a> {
    options: &'a LargeOptions,
    binary: &'a Path,
    /// The label of this round in progress messages.
    place: &'a str,
    cluster: Cluster,
    /// The anonymous memory of the running member, in bytes.
    running: u64,
    /// The readings of [`ROWS`] so far.
    rows: Vec<Vec<Reading>>,
}

impl Round<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        let keys = self.options.keys();
        let begun = Instant::now();
        self.write(0..keys).await?;
        let time = begun.elapsed();
        tokio::time::sleep(SETTLE_TIME).await;
        self.running = Anonymous::of(self.pid())?.bytes;
        self.add_process(self.pid(), time)?;
        self.restart(End::Kill).await?;
        self.back_up().await?;
        self.restart(End::Stop).await?;
        // Measure a checkpoint. After a clean stop and a restart, the first new log entry triggers a checkpoint.
        let begun = Instant::now();
        Anonymous::forget_peak(self.pid())?;
        self.cluster.wait_until_idle().await?;
        self.add_process(self.pid(), begun.elapsed())?;
        self.overwrite(keys).await?;
        self.restart(End::Kill).await?;
        self.transfer().await
    }

    fn pid(&self) -> u32 {
        self.cluster.pids()[0]
    }

    fn add(&mut self, peak: u64, time: Duration) {
        let ratio = peak as f64 / self.running as f64;
        eprintln!("{}, {}: {} MB, {ratio:.2}, {time:.2?}", self.place, ROWS[self.rows.len()], peak / 1_000_000);
        self.rows.push(vec![(RATIO, ratio), (PEAK, peak as f64 / 1e6), (TIME, time.as_secs_f64())]);
    }

    fn add_process(&mut self, pid: u32, time: Duration) -> Result<(), Failure> {
        Anonymous::of(pid).map(|memory| self.add(memory.bytes_max, time))
    }

    async fn write(&self, keys: Range<u64>) -> Result<(), Failure> {
        let data = Data::new(self.options.keys(), KeyOrder::Sequential, self.options.value_size as usize);
        let put = |number| PutRequest { key: data.key(number), value: data.value(number), ..Default::default() };
        fill::write(&self.cluster.endpoints(), keys, put).await
    }

    /// Overwrites the first `count` keys. It compacts the old versions as it goes, so the size of the data stays about
    /// the same.
    async fn overwrite(&self, count: u64) -> Result<(), Failure> {
        let failed = |status: tonic::Status| Failure::Run(format!("cannot compact: {}", status.message()));
        let mut connection = Connection::open(&self.cluster.endpoints()[0]).await?;
        let slice = self.options.keys().div_ceil(SLICES);
        for first in (0..count).step_by(slice as usize) {
            self.write(first..count.min(first + slice)).await?;
            let status = connection.maintenance.status(StatusRequest {}).await.map_err(failed)?.into_inner();
            let revision = status.header.unwrap_or_default().revision;
            connection.kv.compact(CompactionRequest { revision, physical: true }).await.map_err(failed)?;
        }
        Ok(())
    }

    async fn restart(&mut self, end: End) -> Result<(), Failure> {
        let (_, time) = self.cluster.restart(end, environment()).await?;
        self.add_process(self.pid(), time)
    }

    async fn back_up(&mut self) -> Result<(), Failure> {
        let endpoint = self.cluster.endpoints()[0].to_string();
        let backup = self.cluster.dir().join("backup");
        let restored = self.cluster.dir().join("restored");
        Anonymous::forget_peak(self.pid())?;
        let (_, time) = self.tool(&format!("ctl --endpoints={endpoint} snapshot save"), &[&backup]).await?;
        self.add_process(self.pid(), time)?;
        let restore = [&backup, &PathBuf::from("--data-dir"), &restored];
        for (words, paths) in [("snapshot status", 1), ("hashkv", 1), ("snapshot restore", 3)] {
            let (peak, time) = self.tool(&format!("util {words}"), &restore[..paths]).await?;
            self.add(peak, time);
        }
        let removed = fs::remove_file(backup).and_then(|()| fs::remove_dir_all(restored));
        removed.map_err(|error| Failure::Run(format!("cannot remove the backup: {error}")))
    }

    /// Runs a subcommand of the binary. The arguments are `words`, split at spaces, followed by `more`. Returns the
    /// process's peak anonymous memory in bytes, and how long it ran.
    async fn tool(&self, words: &str, more: &[impl AsRef<OsStr>]) -> Result<(u64, Duration), Failure> {
        let failed = |what: String| Failure::Run(format!("'{} {words}' {what}", self.binary.display()));
        let mut command = Command::new(self.binary);
        command.args(words.split(' ')).args(more).stdout(Stdio::null()).stderr(Stdio::null());
        let begun = Instant::now();
        let mut process = Process::spawn(command).map_err(|error| failed(format!("does not run: {error}")))?;
        let mut peak = 0;
        loop {
            // Keep the previous value if the process has ended, because its memory can no longer be read then.
            peak = Anonymous::of(process.id()).map_or(peak, |memory| memory.bytes_max);
            match process.ended() {
                None => tokio::time::sleep(POLL).await,
                Some(status) if status.success() => return Ok((peak, begun.elapsed())),
                Some(status) => return Err(failed(format!("fails with {status}; give a binary of detcd"))),
            }
        }
    }

    async fn transfer(&mut self) -> Result<(), Failure> {
        tokio::time::sleep(SETTLE_TIME).await;
        Anonymous::forget_peak(self.pid())?;
        let (time, learner) = self.cluster.add_learner().await?;
        self.add_process(self.pid(), time)?;
        self.add_process(learner.pid(), time)?;
        let member_dir = self.cluster.dir().join(learner.name()).join("member");
        let order = async {
            let ordered = fs::write(member_dir.join("repair"), "");
            ordered.map_err(|error| Failure::Run(format!("cannot order a repair: {error}")))
        };
        let restarted = self.cluster.restart_learner(learner, order).await?;
        if !member_dir.join("snap/before-repair.db").exists() {
            return Err(Failure::Run("the member was not repaired".to_owned()));
        }
        let learner = self.add_restarted(restarted)?;
        let missed = async {
            // Wait before writing, so that the leader has to send a snapshot later. A leader that had recently heard
            // from the stopped member would keep the missed log entries for it.
            tokio::time::sleep(SETTLE_TIME).await;
            self.overwrite(self.options.keys().min(MISSED_BYTES / u64::from(self.options.value_size))).await
        };
        let restarted = self.cluster.restart_learner(learner, missed).await?;
        self.add_restarted(restarted).map(drop)
    }

    fn add_restarted(&mut self, (time, member): (Duration, Member)) -> Result<Member, Failure> {
        self.add_process(member.pid(), time).map(|()| member)
    }
}
