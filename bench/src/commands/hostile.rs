//! Attacks clusters with requests that are valid but expensive, and measures what ordinary clients notice.
//!
//! 20 ordinary clients put and get at a steady pace, far below the cluster's capacity. A client makes no further calls
//! while it waits for a response. The latencies that those skipped calls would have had are recorded too, so that no
//! pause is hidden.
//!
//! An attack also takes CPU time from the servers and the ordinary clients. Each attack is therefore followed by a
//! control run without it, in which another process keeps the machine equally busy at the same moments.
use std::{
    convert::Infallible,
    fs, io,
    ops::Range,
    process::{Command, Stdio},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use detcd_launcher::Process;
use detcd_node::proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest, StatusRequest};
use futures::future::try_join_all;
use tokio::time::{sleep, sleep_until};
use tonic::Code;

use super::benchmark::Benchmark;
use crate::{
    Failure,
    attack::{self, Attack, Damage, burn, expiry},
    cli::{Competitor, HostileOptions},
    client::{Connection, auth, fill, make_calls, metrics},
    cluster::Cluster,
    measure::{
        process::{CpuTime, Memory},
        stalls::Probe,
        stats::Latencies,
    },
    report::{Measure, Reading},
};

const CLIENTS: u64 = 20;
/// The time between two calls of a client.
const PACE: Duration = Duration::from_millis(50);
/// The ordinary clients start this long before the attack, and stop this long after it.
const MARGIN: Duration = Duration::from_millis(500);
/// The number of versions that [`Attack::Compaction`] removes.
const COMPACTED_VERSIONS: u64 = 1_000_000;
const COMPACTED_KEYS: u64 = 4_096;
/// The number of keys that [`Attack::RevokeLarge`] and [`Attack::SlowestTxns`] delete.
const LEASED_KEYS: u64 = 300_000;
/// A step of detcd's driver is too long if it takes more CPU time than this. The value is in seconds, spelled as in the
/// bucket label of the metric.
const STEP_BOUND: &str = "0.005";

const P99: Measure = Measure { name: "ordinary p99, ms", decimals: 1, headline: true };
const P99_RATIO: Measure = Measure { name: "p99 / beside a busy process", decimals: 2, headline: true };
const LONGEST: Measure = Measure { name: "longest ordinary call, ms", decimals: 0, headline: false };
const SYNCING: Measure = Measure { name: "disk busy meanwhile, ms", decimals: 0, headline: false };
const STOLEN: Measure = Measure { name: "stolen meanwhile, ms", decimals: 0, headline: false };
const ELECTIONS: Measure = Measure { name: "elections", decimals: 0, headline: true };
const PEAK: Measure = Measure { name: "peak resident, MB", decimals: 0, headline: true };
const ATTACK_TIME: Measure = Measure { name: "attack's median call, ms", decimals: 1, headline: true };
const FAILED: Measure = Measure { name: "failed ordinary calls", decimals: 0, headline: false };
const ATTACKS: Measure = Measure { name: "attack's calls", decimals: 0, headline: false };
const ATTACKS_FAILED: Measure = Measure { name: "attack's failed calls", decimals: 0, headline: false };
const BUSY: Measure = Measure { name: "busy cores", decimals: 2, headline: false };
const BUSY_BESIDE: Measure = Measure { name: "busy cores beside a busy process", decimals: 2, headline: false };
const LONG_STEPS: Measure = Measure { name: "steps over 5 ms", decimals: 0, headline: false };

/// Runs the subcommand `hostile`.
pub async fn command(options: &HostileOptions) -> Result<(), Failure> {
    let HostileOptions { competitors, rounds, members, seconds, keys, dir, out, .. } = options;
    let calls = CLIENTS * 1_000 / PACE.as_millis() as u64;
    let setup = [
        format!(
            "{members} members and all clients on one machine; {rounds} rounds, {seconds} s for each attack; {CLIENTS} ordinary \
             clients make {calls} calls a second together, half of them puts"
        ),
        format!("{keys} keys to read, besides those of the ordinary clients"),
        "memory is the sum of the members' peaks during the attack".into(),
    ];
    let rows = options.attacks.iter().map(|attack| attack.name()).collect();
    let benchmark = Benchmark { competitors, rounds: *rounds, dir, out: out.as_deref() };
    let round = async |competitor: &Competitor, place: &str| run_round(options, competitor, place).await;
    let mut report = benchmark.measure(setup, rows, round).await?;
    report.summary = report.render_worst_rounds(&[LONGEST, SYNCING, STOLEN]);
    report.publish(benchmark.out)
}

async fn run_round(
    options: &HostileOptions,
    competitor: &Competitor,
    place: &str,
) -> Result<Vec<Vec<Reading>>, Failure> {
    let environment = vec![
        ("ETCD_QUOTA_BACKEND_BYTES", (16u64 << 30).to_string()),
        // Without this setting, the duration of detcd's steps would include the time in which their thread waited for a
        // CPU.
        ("ETCD_METRICS", "extensive".to_owned()),
    ];
    let mut cluster = Cluster::start(&competitor.binary, options.members, &options.dir, environment).await?;
    if competitor.name.ends_with(auth::SUFFIX) {
        cluster.enable_auth().await?;
    }
    write(&cluster, attack::BULK, options.keys, options.keys, 0).await?;
    cluster.wait_until_idle().await?;
    let time = Duration::from_secs(options.seconds);
    let plain = ordinary(&cluster, sleep(time)).await?.0;
    eprintln!(
        "{place}, no attack: p99 {:.1} ms, longest {:.0} ms, busy cores {:.2}",
        plain.latencies.percentile_ms(99.0),
        plain.latencies.max_ms(),
        plain.mean_cores()
    );
    let mut rows = Vec::new();
    for attack in &options.attacks {
        let readings = run_attack(options, &mut cluster, *attack).await;
        let readings = readings.map_err(|failure| failure.at(attack.name()))?;
        let parts: Vec<_> = readings.iter().map(|(m, value)| format!("{} {value:.*}", m.name, m.decimals)).collect();
        eprintln!("{place}, {}: {}", attack.name(), parts.join("; "));
        rows.push(readings);
    }
    cluster.stop().await?;
    Ok(rows)
}

async fn run_attack(options: &HostileOptions, cluster: &mut Cluster, attack: Attack) -> Result<Vec<Reading>, Failure> {
    prepare(cluster, attack).await?;
    cluster.pids().iter().for_each(|pid| forget_peak(*pid));
    let (term, steps) = (term(cluster).await?, long_steps(cluster).await);
    let probe = Probe::start(&options.dir);
    let (load, damage) = ordinary(cluster, run_attacker(options, cluster, attack)).await?;
    let stalls = probe.stop()?;
    let damage = damage?;
    cluster.check_running()?;
    let peak = Memory::of(&cluster.pids())?.resident_bytes_max;
    let elections = self::term(cluster).await? - term;
    let long_steps = long_steps(cluster).await - steps;
    cluster.wait_until_idle().await?;
    // Skip the load samples of the `MARGIN` before the attack, so that the `burn` process reproduces the load from the
    // moment at which the attacker started.
    let margin = (MARGIN.as_secs_f64() / burn::PART.as_secs_f64()) as usize;
    let cores = load.cores.iter().skip(margin).map(|cores| format!("{cores:.2}"));
    let burn: Vec<_> = ["burn".to_owned()].into_iter().chain(cores).collect();
    // Run the disk probe during the control run too, so that it adds the same load as it did during the attack.
    let _probe = Probe::start(&options.dir);
    let beside = ordinary(cluster, async { wait(spawn(&burn)?).await }).await?;
    beside.1?;
    let (p99, p99_beside) = (load.latencies.percentile_ms(99.0), beside.0.latencies.percentile_ms(99.0));
    Ok(vec![
        (P99, p99),
        (P99_RATIO, p99 / p99_beside),
        (LONGEST, load.latencies.max_ms()),
        (SYNCING, stalls.syncing(&load.longest).as_secs_f64() * 1e3),
        (STOLEN, stalls.stolen(&load.longest).as_secs_f64() * 1e3),
        (ELECTIONS, elections as f64),
        (PEAK, peak as f64 / 1e6),
        (ATTACK_TIME, if damage.calls == 0 { f64::NAN } else { damage.median_ms }),
        (FAILED, load.failed as f64),
        (ATTACKS, damage.calls as f64),
        (ATTACKS_FAILED, damage.failed as f64),
        (BUSY, load.mean_cores()),
        (BUSY_BESIDE, beside.0.mean_cores()),
        (LONG_STEPS, long_steps),
    ])
}

/// Makes `versions` puts, cycling through `keys` keys with the prefix `start`. The keys are attached to `lease`.
async fn write(cluster: &Cluster, start: &str, versions: u64, keys: u64, lease: i64) -> Result<(), Failure> {
    let put = |number| {
        let key = format!("{start}{:08}", number % keys).into();
        PutRequest { key, value: value_of(number), lease, ..Default::default() }
    };
    fill::write(&cluster.endpoints(), 0..versions, put).await
}

/// Returns the value for the put with this number. Consecutive numbers give scattered values, so that sorting by value
/// takes work.
fn value_of(number: u64) -> bytes::Bytes {
    format!("v{:06}", number * 7_919 % 1_000_000).into()
}

/// Prepares the data that an attack needs. This happens before the measurement, so that it does not slow the ordinary
/// clients.
async fn prepare(cluster: &Cluster, attack: Attack) -> Result<(), Failure> {
    match attack {
        Attack::Compaction => write(cluster, "versions/", COMPACTED_VERSIONS, COMPACTED_KEYS, 0).await?,
        Attack::DeleteLongKeys => {
            fill::write(&cluster.endpoints(), 0..attack::LARGE_KEYS, attack::long_key_put).await?
        }
        Attack::KeptValues | Attack::SortedLargeValues | Attack::WatchLargeHistory => {
            fill::write(&cluster.endpoints(), 0..attack::LARGE_KEYS, attack::large_put).await?
        }
        Attack::LeaseKeys | Attack::RevokeLarge | Attack::SlowestTxns => {
            let mut connection = Connection::open(&cluster.endpoints()[0]).await?;
            match connection.lease.lease_grant(LeaseGrantRequest { id: attack::LEASE, ttl: 3_600 }).await {
                // An earlier attack may already have granted the lease.
                Err(status) if status.code() != Code::FailedPrecondition => {
                    return Err(Failure::Run(format!("cannot grant a lease: {}", status.message())));
                }
                _ => write(cluster, attack::LEASED, LEASED_KEYS, LEASED_KEYS, attack::LEASE).await?,
            }
        }
        Attack::ManyCompares
        | Attack::ManyRangeCompares
        | Attack::ManyReads
        | Attack::ManyKeptValues
        | Attack::KeptAndDeleted
        | Attack::ManyDeletions => {
            let put = |number| attack::short_put(number as u32);
            fill::write(&cluster.endpoints(), 0..attack::SHORT_KEYS.into(), put).await?;
        }
        Attack::ManyMixedCompares => {
            let put = |number| PutRequest { value: value_of(number), ..attack::short_put(number as u32) };
            fill::write(&cluster.endpoints(), 0..attack::COMPARED_KEYS.into(), put).await?;
        }
        Attack::ManyLeases => grant_many_leases(cluster).await?,
        // Return without waiting for the cluster to be idle, because `expiry::prepare` itself waits until shortly
        // before the leases expire.
        Attack::LeaseExpiry => return expiry::prepare(&cluster.endpoints()).await,
        _ => {}
    }
    cluster.wait_until_idle().await
}

async fn grant_many_leases(cluster: &Cluster) -> Result<(), Failure> {
    let ids = Vec::from_iter(attack::MANY_LEASES);
    let batches = Vec::from_iter(ids.chunks(100));
    let grant = async |connection: &mut Connection, number: u64| {
        let grant_one =
            async |id: &i64| connection.lease.clone().lease_grant(LeaseGrantRequest { id: *id, ttl: 3_600 }).await;
        try_join_all(batches[number as usize].iter().map(grant_one)).await.map(drop)
    };
    make_calls(&cluster.endpoints(), batches.len() as u64, grant).await
}

/// The latencies and failures that the ordinary clients saw during one run.
#[derive(Clone)]
struct Load {
    latencies: Latencies,
    /// The start and end of the longest call.
    longest: Range<Instant>,
    failed: u64,
    /// The number of cores that this machine kept busy in each [`burn::PART`].
    cores: Vec<f64>,
}

impl Load {
    fn record(&mut self, call: Range<Instant>) {
        let latency = call.end - call.start;
        self.latencies.record_at_pace(latency, PACE);
        if latency > self.longest.end - self.longest.start {
            self.longest = call;
        }
    }

    fn mean_cores(&self) -> f64 {
        self.cores.iter().sum::<f64>() / self.cores.len().max(1) as f64
    }
}

/// Runs the ordinary clients during `work`, and for a short margin around it.
async fn ordinary<T>(cluster: &Cluster, work: impl Future<Output = T>) -> Result<(Load, T), Failure> {
    let now = Instant::now();
    let load = Load { latencies: Latencies::new(), longest: now..now, failed: 0, cores: Vec::new() };
    let load = Arc::new(Mutex::new(load));
    let mut clients = tokio::task::JoinSet::new();
    for (client, endpoint) in (0..CLIENTS).zip(cluster.endpoints().into_iter().cycle()) {
        clients.spawn(call_at_pace(client, Connection::open(&endpoint).await?, load.clone()));
    }
    let (mut cores, work) = (Vec::new(), async {
        sleep(MARGIN).await;
        let result = work.await;
        sleep(MARGIN).await;
        result
    });
    let result = tokio::select! {
        result = work => result,
        Err(failure) = measure_cores(&mut cores) => return Err(failure),
    };
    clients.shutdown().await;
    let load = load.lock().expect("nothing panics").clone();
    Ok((Load { cores, ..load }, result))
}

async fn measure_cores(cores: &mut Vec<f64>) -> Result<Infallible, Failure> {
    let (mut begun, mut before) = (Instant::now(), CpuTime::of_machine()?);
    let mut parts = tokio::time::interval(burn::PART);
    parts.tick().await; // The first tick completes at once.
    loop {
        parts.tick().await;
        let now = CpuTime::of_machine()?;
        cores.push((now - before).as_secs_f64() / begun.elapsed().as_secs_f64());
        (begun, before) = (Instant::now(), now);
    }
}

async fn call_at_pace(client: u64, mut connection: Connection, load: Arc<Mutex<Load>>) {
    // The clients are staggered, so that they do not all call at the same time.
    let mut due = Instant::now() + PACE * client as u32 / CLIENTS as u32;
    let mut called = None;
    for number in 0u64.. {
        sleep_until(due.into()).await;
        // If earlier calls have failed, measure the latency from the first of those attempts.
        let begun = *called.get_or_insert_with(Instant::now);
        let key = bytes::Bytes::from(format!("ordinary/{client}/{}", number % 100));
        let result = if number.is_multiple_of(2) {
            let value = vec![b'v'; 256].into();
            connection.kv.put(PutRequest { key, value, ..Default::default() }).await.map(drop)
        } else {
            connection.kv.range(RangeRequest { key, ..Default::default() }).await.map(drop)
        };
        let mut load = load.lock().expect("nothing panics");
        match result {
            Ok(()) => {
                load.record(begun..Instant::now());
                (due, called) = ((due + PACE).max(Instant::now()), None);
            }
            Err(_) => load.failed += 1,
        }
    }
}

async fn run_attacker(options: &HostileOptions, cluster: &Cluster, attack: Attack) -> Result<Damage, Failure> {
    let endpoints = if attack.needs_tls() { cluster.tls_endpoints() } else { cluster.endpoints() };
    let token = endpoints[0].token().map(|token| format!("--token={token}"));
    let endpoints: Vec<_> = endpoints.iter().map(|endpoint| endpoint.to_string()).collect();
    let (seconds, endpoints) = (options.seconds.to_string(), endpoints.join(","));
    let arguments = ["attack".into(), attack.name(), "--endpoints".into(), endpoints, "--seconds".into(), seconds];
    let output = wait(spawn(&Vec::from_iter(arguments.into_iter().chain(token)))?).await?;
    serde_json::from_str(&output).map_err(|error| Failure::Run(format!("the attacker printed {output:?}: {error}")))
}

/// Starts this program again as a child process.
fn spawn(arguments: &[String]) -> Result<Process, Failure> {
    let failed = |error| Failure::Run(format!("cannot start this program again: {error}"));
    let mut command = Command::new(std::env::current_exe().map_err(failed)?);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped());
    Process::spawn(command).map_err(failed)
}

/// Waits for a child process to exit successfully, and returns its stdout. Reading only after the exit cannot deadlock,
/// because the output is a few bytes and fits into the pipe.
async fn wait(mut child: Process) -> Result<String, Failure> {
    loop {
        match child.ended() {
            None => sleep(Duration::from_millis(5)).await,
            Some(status) if status.success() => break,
            Some(status) => return Err(Failure::Run(format!("a child failed: {status}"))),
        }
    }
    let output = io::read_to_string(child.take_stdout().expect("stdout is a pipe"));
    output.map_err(|error| Failure::Run(format!("cannot read what a child printed: {error}")))
}

/// Resets the peak of a process's resident memory in the kernel (`clear_refs` in proc(5)).
fn forget_peak(pid: u32) {
    // The write fails only if the process has ended, which is noticed elsewhere.
    let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
}

/// Returns the highest term of the members. Each election raises it.
async fn term(cluster: &Cluster) -> Result<u64, Failure> {
    let mut term = 0;
    for endpoint in cluster.endpoints() {
        let mut connection = Connection::open(&endpoint).await?;
        let status = connection.maintenance.status(StatusRequest {}).await;
        let status = status.map_err(|status| Failure::Run(format!("{endpoint} answers {}", status.message())))?;
        term = term.max(status.into_inner().raft_term);
    }
    Ok(term)
}

/// Returns the number of driver steps that took too long, summed over all members. It is NaN for a competitor that
/// lacks the metric.
async fn long_steps(cluster: &Cluster) -> f64 {
    let mut sum = 0.0;
    for endpoint in cluster.endpoints() {
        let short = format!("detcd_driver_step_seconds_bucket{{le=\"{STEP_BOUND}\"}}");
        let [all, short] = metrics(&endpoint, ["detcd_driver_step_seconds_count", &short]).await;
        sum += all - short;
    }
    sum
}
