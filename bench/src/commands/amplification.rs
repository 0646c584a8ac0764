//! Measures how many bytes a member writes to its disk for each small put, while it holds much other data.
//!
//! A member writes most of these bytes in its checkpoints. So the measurement begins and ends when a checkpoint is
//! done. detcd needs about 2,000 puts for each MB that it stores, so a large store takes several minutes. The bytes are
//! those of the whole device, so nothing else may write to it meanwhile.
use std::{ffi::OsString, fs, pin::pin, time::Duration};

use detcd_node::proto::etcdserverpb::PutRequest;
use futures::future::select;

use super::benchmark::Benchmark;
use crate::{
    Failure,
    cli::{Competitor, LargeOptions},
    client::{CALLERS, Connection, make_calls},
    cluster::{Cluster, End},
    measure::disk::written_bytes,
    report::{Measure, Reading},
    workload::{
        Data, KeyOrder,
        objects::{Objects, compact, kubeadm_environment, revision},
    },
};

const VALUE_BYTES: usize = 400;
const KEYS: u64 = 5_000;
const PUTS_PER_COMPACTION: u64 = 100_000;
/// The fewest checkpoints that a measurement covers. It also covers at least one compaction.
const CHECKPOINTS: u64 = 3;
/// Limits a measurement to `(data_mb + 1_000) * PUTS_PER_MB_MAX` puts, which is several times what it should need.
const PUTS_PER_MB_MAX: u64 = 5_000;
const POLL: Duration = Duration::from_millis(10);

const WRITTEN: Measure = Measure { name: "bytes written for a put", decimals: 0, headline: true };
const PUTS: Measure = Measure { name: "puts", decimals: 0, headline: false };
const COVERED: Measure = Measure { name: "checkpoints", decimals: 0, headline: false };

/// Runs the subcommand `large --amplification`.
pub async fn command(options: &LargeOptions) -> Result<(), Failure> {
    let LargeOptions { competitors, rounds, dir, out, data_mb, .. } = options;
    let objects = Objects::new(*data_mb);
    let setup = [
        format!("one member with kubeadm's settings; rounds: {rounds}"),
        format!(
            "{CALLERS} clients put values of {VALUE_BYTES} bytes to {KEYS} keys, and compact after {PUTS_PER_COMPACTION} puts"
        ),
    ];
    let benchmark = Benchmark { competitors, rounds: *rounds, dir, out: out.as_deref() };
    let round = async |competitor: &Competitor, place: &str| {
        let mut cluster = Cluster::start(&competitor.binary, 1, dir, kubeadm_environment()).await?;
        objects.fill(&cluster.endpoints()).await?;
        // After a restart, the first checkpoint comes soon.
        cluster.restart(End::Stop, kubeadm_environment()).await?;
        let putting = put_up_to(&cluster, (data_mb + 1_000) * PUTS_PER_MB_MAX);
        let readings = select(pin!(measure(&cluster, place)), pin!(putting)).await.factor_first().0?;
        Ok(vec![readings])
    };
    benchmark.run(setup, vec![format!("{data_mb} MB stored")], round).await
}

/// Makes the puts that are measured. Fails if the measurement has not ended after `puts_max` of them.
async fn put_up_to(cluster: &Cluster, puts_max: u64) -> Result<Vec<Reading>, Failure> {
    let data = Data::new(KEYS, KeyOrder::Sequential, VALUE_BYTES);
    let put = async |connection: &mut Connection, number| {
        let key = format!("/registry/leases/kube-node-lease/node-{:05}", number % KEYS).into();
        connection.kv.put(PutRequest { key, value: data.value(number), ..Default::default() }).await.map(drop)
    };
    let endpoints = cluster.endpoints();
    for _ in 0..puts_max / PUTS_PER_COMPACTION {
        make_calls(&endpoints, PUTS_PER_COMPACTION, &put).await?;
        compact(&endpoints[0]).await?;
    }
    Err(Failure::Run(format!("{puts_max} puts have caused too few new files member/snap/*.snap")))
}

async fn measure(cluster: &Cluster, place: &str) -> Result<Vec<Reading>, Failure> {
    let (puts_before, bytes_before) = after_checkpoint(cluster).await?;
    let mut checkpoints = 0;
    loop {
        let (puts, bytes) = after_checkpoint(cluster).await?;
        let puts = puts - puts_before;
        let written = (bytes - bytes_before) as f64 / puts;
        checkpoints += 1;
        eprintln!("{place}, checkpoint {checkpoints}: {puts} puts, {written:.0} bytes for each");
        if checkpoints >= CHECKPOINTS && puts >= PUTS_PER_COMPACTION as f64 {
            return Ok(vec![(WRITTEN, written), (PUTS, puts), (COVERED, checkpoints as f64)]);
        }
    }
}

/// Waits for the end of the next checkpoint. Returns the revision, which counts the puts, and the bytes written so far.
async fn after_checkpoint(cluster: &Cluster) -> Result<(f64, u64), Failure> {
    let before = newest_checkpoint(cluster);
    while newest_checkpoint(cluster) == before {
        tokio::time::sleep(POLL).await;
    }
    let bytes = written_bytes(&cluster.data_dir())?;
    Ok((revision(&cluster.endpoints()[0]).await? as f64, bytes))
}

fn newest_checkpoint(cluster: &Cluster) -> Option<OsString> {
    let files = fs::read_dir(cluster.data_dir().join("member/snap")).ok()?.flatten().map(|file| file.file_name());
    files.filter(|name| name.to_str().is_some_and(|name| name.ends_with(".snap") && !name.starts_with("tmp"))).max()
}
