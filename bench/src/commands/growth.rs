//! Compares what a key, a watch and a lease cost in memory, and how a member copes with ten times as many.
//!
//! Keys, watches and leases are each measured on a new member. The baseline is the member's memory after an initial
//! load, during which it allocates its buffers. An etcd member may hold garbage at both times, which distorts the
//! result for the smaller size most.
use std::time::Duration;

use detcd_node::proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use futures::{StreamExt, future::try_join_all, stream};
use tonic::{Status, Streaming};

use super::{
    benchmark::Benchmark,
    compare::{self, CPU, OPS, P99},
};
use crate::{
    Failure,
    cli::{Competitor, GrowthOptions},
    client::{Connection, Endpoint, fill, make_calls, watches},
    cluster::Cluster,
    load::{self, Plan, Until},
    measure::process::Memory,
    report::{Measure, Reading},
    workload::{Data, KeyOrder, Workload},
};

const EACH: Measure = Measure { name: "resident for each, bytes", decimals: 0, headline: true };
/// Each measurement is taken twice, the second time with this many times as many keys, watches or leases.
const FACTOR: u64 = 10;
/// The number of watches on one stream, and the number of leases that a client grants at a time.
const BATCH: u64 = 100;
const LOAD_TIME: Duration = Duration::from_secs(2);
const LOAD_CLIENTS: u32 = 100;
/// The time that an allocator is given to return unused memory.
const SETTLE: Duration = Duration::from_secs(6);

#[derive(Clone, Copy)]
enum Kind {
    Keys,
    Watches,
    Leases,
}

/// One `(kind, name, divisor)` for each kind of object to measure. The number of objects is the number of keys divided
/// by `divisor`.
const KINDS: [(Kind, &str, u64); 3] =
    [(Kind::Keys, "keys", 1), (Kind::Watches, "watches", 10), (Kind::Leases, "leases", 10)];

/// Runs the subcommand `growth`.
pub async fn command(options: &GrowthOptions) -> Result<(), Failure> {
    let rows =
        KINDS.iter().flat_map(|(_, name, divisor)| sizes(options, *divisor).map(|size| format!("{size} {name}")));
    let setup = [
        format!("one member and the clients on one machine; {} rounds", options.rounds),
        format!("keys and values of 8 bytes; each watch has a prefix of its own, and {BATCH} share a stream"),
        format!(
            "the rates are those of {LOAD_CLIENTS} clients that get random keys of 10,000, or of all in the rows of keys"
        ),
    ];
    let dir = options.dir.clone().unwrap_or_else(std::env::temp_dir);
    let benchmark = Benchmark {
        competitors: &options.competitors,
        rounds: options.rounds as usize,
        dir: &dir,
        out: options.out.as_deref(),
    };
    let round = async |competitor: &Competitor, place: &str| {
        let mut rows = Vec::new();
        for (kind, name, divisor) in KINDS {
            let cluster = Cluster::start(&competitor.binary, 1, &dir, Vec::new()).await?;
            let measured = grow(cluster, kind, sizes(options, divisor)).await.map_err(|failure| failure.at(name))?;
            measured.iter().for_each(|readings| eprintln!("{place}, {name}: {}", compare::show(readings)));
            rows.extend(measured);
        }
        Ok(rows)
    };
    benchmark.run(setup, rows.collect(), round).await
}

fn sizes(options: &GrowthOptions, divisor: u64) -> [u64; 2] {
    let first = (options.keys / divisor).next_multiple_of(BATCH);
    [first, first * FACTOR]
}

async fn grow(cluster: Cluster, kind: Kind, sizes: [u64; 2]) -> Result<Vec<Vec<Reading>>, Failure> {
    let endpoints = cluster.endpoints();
    let resident = async || {
        tokio::time::sleep(SETTLE).await;
        Memory::of(&cluster.pids()).map(|memory| memory.resident_bytes as f64)
    };
    let read_keys = |size| if matches!(kind, Kind::Keys) { size } else { 10_000 };
    gets(&cluster, read_keys(BATCH)).await?;
    let empty = resident().await?;
    let mut streams = Vec::new();
    let mut rows = Vec::new();
    for (first, size) in [0, sizes[0]].into_iter().zip(sizes) {
        let data = Data::new(size, KeyOrder::Sequential, 8);
        let put = |number| PutRequest { key: data.key(number), value: data.value(number), ..Default::default() };
        match kind {
            Kind::Keys => fill::write(&endpoints, first..size, put).await?,
            Kind::Watches => streams.extend(watch(&endpoints[0], first, size).await?),
            Kind::Leases => {
                make_calls(&endpoints, (size - first) / BATCH, async |connection, _| grant(connection).await).await?
            }
        }
        let each = (resident().await? - empty) / size as f64;
        rows.push([(EACH, each)].into_iter().chain(gets(&cluster, read_keys(size)).await?).collect());
    }
    drop(streams);
    cluster.stop().await?;
    Ok(rows)
}

async fn gets(cluster: &Cluster, keys: u64) -> Result<[Reading; 3], Failure> {
    let plan = Plan {
        endpoints: cluster.endpoints(),
        workload: Workload::Get,
        clients: LOAD_CLIENTS,
        connections: LOAD_CLIENTS,
        until: Until::Elapsed(LOAD_TIME),
        warmup: Duration::ZERO,
        data: Data::new(keys, KeyOrder::Scattered, 8),
        pids: cluster.pids(),
    };
    let figures = load::run(&plan).await?;
    let server = figures.server.expect("a cluster has processes");
    Ok([(OPS, figures.operations_per_second), (P99, figures.p99_ms), (CPU, server.cpu_us_per_op)])
}

/// Creates the watches with the numbers `first..end`, and returns once the server has confirmed them.
async fn watch(endpoint: &Endpoint, first: u64, end: u64) -> Result<Vec<Streaming<WatchResponse>>, Failure> {
    let failed = |status: Status| Failure::Run(format!("cannot watch: {}", status.message()));
    let mut connection = Connection::open(endpoint).await?;
    let mut streams = Vec::new();
    for start in (first..end).step_by(BATCH as usize) {
        let creates = (start..start + BATCH).map(|number| watches::create(&format!("watched/{number}/")));
        let requests = creates.map(|create| WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let responses = connection.watch.watch(stream::iter(requests).chain(stream::pending())).await;
        let mut responses = responses.map_err(failed)?.into_inner();
        for _ in 0..BATCH {
            let created = responses.message().await.map_err(failed)?.filter(watches::is_created);
            created.ok_or_else(|| failed(Status::aborted("the watch was not created")))?;
        }
        streams.push(responses);
    }
    Ok(streams)
}

async fn grant(connection: &Connection) -> Result<(), Status> {
    let grant = async |_| connection.lease.clone().lease_grant(LeaseGrantRequest { ttl: 3_600, id: 0 }).await;
    try_join_all((0..BATCH).map(grant)).await.map(drop)
}
