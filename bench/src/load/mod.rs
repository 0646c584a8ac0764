//! Measures servers with a closed loop: each client sends its next call when it has the response to the last one.
//!
//! A failed call is repeated and its latency is not recorded, so a run with `Until::Total(n)` ends after exactly `n`
//! successful calls. A run with more than a few failed calls fails.
//!
//! At saturation a closed loop shows lower latencies than an open one, because clients that wait send no calls.
//!
//! This module may use `client`, `workload` and `measure`.
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use detcd_node::proto::etcdserverpb::RangeRequest;
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::Status;

use crate::{
    Failure,
    client::{Connection, Endpoint, watches},
    measure::{
        process::{CpuTime, Memory, ThreadTimes},
        stats::Latencies,
    },
    workload::{Data, Session, Workload},
};

/// A run fails if no call succeeds for this time.
const STALL: Duration = Duration::from_secs(30);
/// A client waits this long after a failed call, so that clients do not flood the servers during an election.
const PAUSE: Duration = Duration::from_millis(100);
/// A client gives up after this many failed calls in a row, which takes about six seconds.
const FAILURES_IN_A_ROW_MAX: u32 = 60;
/// The highest share of failed calls with which a run is valid.
const FAILED_SHARE_MAX: f64 = 0.01;
/// The longest time that [`run_during`] runs.
const RUN_DURING_MAX: Duration = Duration::from_secs(3_600);
/// The number of clients that write the keys before the first read.
const FILL_CLIENTS: u32 = 100;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Until {
    /// The run ends when this number of calls has succeeded.
    Total(u64),
    Elapsed(Duration),
}

/// The parameters of a run.
#[derive(Debug, Clone)]
pub struct Plan {
    pub endpoints: Vec<Endpoint>,
    pub workload: Workload,
    pub clients: u32,
    /// Connection `i` goes to endpoint `i % endpoints`.
    pub connections: u32,
    pub until: Until,
    /// The time for which the clients run before the measurement begins.
    pub warmup: Duration,
    pub data: Data,
    /// The process ids of the servers, to measure their CPU time and memory.
    pub pids: Vec<u32>,
}

/// Returns the default number of connections: one per client, up to 100, which is how etcd's own benchmark is usually
/// run. There is at least one connection for each endpoint, so that even a single client sends calls to the leader and
/// all followers.
pub fn default_connections(clients: u32, endpoints: usize) -> u32 {
    clients.min(100).max(endpoints as u32)
}

/// The results of one run.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Figures {
    pub workload: &'static str,
    pub clients: u32,
    pub connections: u32,
    pub operations: u64,
    pub failed_calls: u64,
    pub seconds: f64,
    pub operations_per_second: f64,
    pub p50_ms: f64,
    pub p90_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
    /// The clients' CPU time per operation, in microseconds. If it is near `1e6 / operations_per_second`, the clients
    /// are the bottleneck.
    pub load_cpu_us_per_op: f64,
    /// The resource usage of the servers, summed over all processes in [`Plan::pids`].
    pub server: Option<ServerFigures>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ServerFigures {
    pub cpu_us_per_op: f64,
    /// The servers' CPU time per operation, by thread name. Threads that have ended are missing.
    pub thread_us_per_op: BTreeMap<String, f64>,
    /// The number of cores that were busy with other processes. A high number makes the results less reliable. It
    /// includes the kernel's work for network and disk.
    pub other_cores: f64,
    pub resident_mb: f64,
    pub resident_mb_max: f64,
}

/// Runs the subcommand `load`.
pub async fn command(plan: &Plan, json: bool) -> Result<(), Failure> {
    let figures = run(plan).await?;
    if json {
        println!("{}", serde_json::to_string(&figures).expect("figures are plain numbers"));
    } else {
        print!("{}", render(&figures));
    }
    Ok(())
}

/// Connects, writes the keys if the workload reads them, warms up and measures.
pub async fn run(plan: &Plan) -> Result<Figures, Failure> {
    Clients::open(plan.clone()).await?.measure(plan.until).await
}

/// Clients that are connected and have finished their warm-up.
pub struct Clients {
    plan: Plan,
    connections: Vec<Connection>,
    session: Session,
    /// The number of the next call.
    next: u64,
    /// The latencies of all measurements so far.
    pub latencies: Latencies,
}

impl Clients {
    pub async fn open(plan: Plan) -> Result<Clients, Failure> {
        let Plan { endpoints, workload, clients, .. } = &plan;
        let connections = watches::connect(endpoints, plan.connections.into()).await?;
        let mut session = Session::new(plan.data.clone());
        if let Some(preparation) = workload.preparation() {
            prepare(preparation, &connections, &session).await?;
        }
        session.open(*workload, *clients, endpoints, &connections).await?;
        if !plan.warmup.is_zero() {
            let job = Job::new(*workload, session.clone(), Until::Elapsed(plan.warmup));
            drive(Arc::new(job), workload.callers(*clients), &connections).await?;
        }
        Ok(Clients { plan, connections, session, next: 0, latencies: Latencies::new() })
    }

    /// Takes another measurement. The numbering of the calls continues where the last measurement ended.
    pub async fn measure(&mut self, until: Until) -> Result<Figures, Failure> {
        let job = Job { first: self.next, ..Job::new(self.plan.workload, self.session.clone(), until) };
        let (figures, latencies) = measure(&self.plan, Arc::new(job), &self.connections).await?;
        self.next += figures.operations;
        self.latencies.add(&latencies);
        Ok(figures)
    }
}

/// Runs and measures the load until `work` completes. [`Plan::until`] is ignored.
pub async fn run_during<T>(
    plan: &Plan,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<(Figures, T), Failure> {
    let connections = watches::connect(&plan.endpoints, plan.connections.into()).await?;
    let session = Session::new(plan.data.clone());
    let job = Arc::new(Job::new(plan.workload, session, Until::Elapsed(RUN_DURING_MAX)));
    let working = async {
        let result = work.await;
        job.over.store(true, Ordering::Relaxed);
        result
    };
    let (figures, result) = tokio::join!(measure(plan, job.clone(), &connections), working);
    let result = result?;
    Ok((figures?.0, result))
}

async fn measure(plan: &Plan, job: Arc<Job>, connections: &[Connection]) -> Result<(Figures, Latencies), Failure> {
    let before = CpuUse::now(&plan.pids)?;
    let start = job.start;
    let tally = drive(job, plan.workload.callers(plan.clients), connections).await?;
    let (elapsed, after) = (start.elapsed(), CpuUse::now(&plan.pids)?);
    let operations = tally.latencies.count();
    let us_per_op = |cpu: Duration| cpu.as_secs_f64() * 1e6 / operations as f64;
    let (load, servers) = (after.load - before.load, after.servers - before.servers);
    let server = if plan.pids.is_empty() {
        None
    } else {
        let memory = Memory::of(&plan.pids)?;
        let others = (after.machine - before.machine).saturating_sub(load + servers);
        Some(ServerFigures {
            cpu_us_per_op: us_per_op(servers),
            thread_us_per_op: after
                .threads
                .since(&before.threads)
                .map(|(name, time)| (name, us_per_op(time)))
                .collect(),
            other_cores: others.as_secs_f64() / elapsed.as_secs_f64(),
            resident_mb: memory.resident_bytes as f64 / 1e6,
            resident_mb_max: memory.resident_bytes_max as f64 / 1e6,
        })
    };
    let figures = Figures {
        workload: plan.workload.name(),
        clients: plan.clients,
        connections: plan.connections,
        operations,
        failed_calls: tally.failed_calls,
        seconds: elapsed.as_secs_f64(),
        operations_per_second: operations as f64 / elapsed.as_secs_f64(),
        p50_ms: tally.latencies.percentile_ms(50.0),
        p90_ms: tally.latencies.percentile_ms(90.0),
        p99_ms: tally.latencies.percentile_ms(99.0),
        max_ms: tally.latencies.max_ms(),
        load_cpu_us_per_op: us_per_op(load),
        server,
    };
    Ok((figures, tally.latencies))
}

struct CpuUse {
    servers: CpuTime,
    load: CpuTime,
    machine: CpuTime,
    threads: ThreadTimes,
}

impl CpuUse {
    fn now(servers: &[u32]) -> Result<CpuUse, Failure> {
        let threads = ThreadTimes::of(servers);
        let (servers, load) = (CpuTime::of(servers)?, CpuTime::of(&[std::process::id()])?);
        Ok(CpuUse { servers, load, machine: CpuTime::of_machine()?, threads })
    }
}

/// Writes every key once, using the workload `preparation`. This is skipped if that workload is [`Workload::Put`] and
/// all keys already exist.
async fn prepare(preparation: Workload, connections: &[Connection], session: &Session) -> Result<(), Failure> {
    let ((key, range_end), keys) = (session.data.key_range(), session.data.keys);
    let request = RangeRequest { key, range_end, count_only: true, ..Default::default() };
    let response = connections[0].clone().kv.range(request).await.map_err(|status| failed_call(&status))?;
    if preparation != Workload::Put || response.into_inner().count < keys as i64 {
        let job = Job::new(preparation, session.in_order(), Until::Total(keys));
        drive(Arc::new(job), FILL_CLIENTS, connections).await.map_err(|failure| failure.at("writing the keys"))?;
    }
    Ok(())
}

/// The state that the clients of one run share. They all run in one thread, so the lock is never contended.
struct Job {
    workload: Workload,
    session: Session,
    until: Until,
    start: Instant,
    /// The number of the first call.
    first: u64,
    next: AtomicU64,
    /// Set by [`run_during`] when its work is done.
    over: AtomicBool,
    tally: Mutex<Tally>,
}

struct Tally {
    latencies: Latencies,
    failed_calls: u64,
    last_failure: Option<Status>,
}

impl Job {
    fn new(workload: Workload, session: Session, until: Until) -> Job {
        let tally = Tally { latencies: Latencies::new(), failed_calls: 0, last_failure: None };
        let (next, over) = (AtomicU64::new(0), AtomicBool::new(false));
        Job { workload, session, until, start: Instant::now(), first: 0, next, over, tally: Mutex::new(tally) }
    }

    /// Returns the number of the next operation; `None` if there is none left.
    fn take(&self) -> Option<u64> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let over = match self.until {
            Until::Total(total) => number >= total,
            Until::Elapsed(_) => self.time_is_up(),
        };
        (!over).then_some(self.first + number)
    }

    fn time_is_up(&self) -> bool {
        let elapsed = matches!(self.until, Until::Elapsed(time) if self.start.elapsed() >= time);
        elapsed || self.over.load(Ordering::Relaxed)
    }

    fn note_failure(&self, status: Status) {
        let mut tally = self.tally();
        tally.failed_calls += 1;
        tally.last_failure = Some(status);
    }

    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().expect("no panic happens while the lock is held")
    }
}

/// Runs `job` to its end with `clients` clients, which share the connections.
async fn drive(job: Arc<Job>, clients: u32, connections: &[Connection]) -> Result<Tally, Failure> {
    let mut running = JoinSet::new();
    for client in 0..clients as usize {
        running.spawn(run_client(job.clone(), share(client, clients as usize, connections)));
    }
    let mut watchdog = tokio::time::interval(STALL);
    let mut seen = None;
    loop {
        tokio::select! {
            biased;
            ended = running.join_next() => match ended {
                Some(ended) => ended.expect("a client neither panics nor is cancelled")?,
                None => break,
            },
            _ = watchdog.tick() => {
                let count = job.tally().latencies.count();
                if seen == Some(count) {
                    let waited = STALL.as_secs();
                    return Err(Failure::Run(format!("no call succeeded within {waited} s; look at the servers' logs")));
                }
                seen = Some(count);
            }
        }
    }
    drop(running);
    let nothing = Tally { latencies: Latencies::new(), failed_calls: 0, last_failure: None };
    let tally = std::mem::replace(&mut *job.tally(), nothing);
    check(tally)
}

/// Returns the connections over which this client rotates its calls. Clients share connections if there are more
/// clients than connections.
fn share<C: Clone>(client: usize, clients: usize, connections: &[C]) -> Vec<C> {
    connections.iter().skip(client % connections.len()).step_by(clients.min(connections.len())).cloned().collect()
}

async fn run_client(job: Arc<Job>, mut connections: Vec<Connection>) -> Result<(), Failure> {
    let (mut next, mut failures_in_a_row) = (0, 0);
    let mut operation = job.take();
    while let Some(number) = operation {
        let connection = &mut connections[next];
        let start = Instant::now();
        let result = job.workload.call(connection, &job.session, number).await;
        let latency = start.elapsed();
        next = (next + 1) % connections.len();
        match result {
            Ok(()) => {
                failures_in_a_row = 0;
                job.tally().latencies.record(latency);
                operation = job.take();
            }
            Err(status) => {
                failures_in_a_row += 1;
                if failures_in_a_row >= FAILURES_IN_A_ROW_MAX {
                    return Err(failed_call(&status).at(format!("{failures_in_a_row} times in a row")));
                }
                job.note_failure(status);
                if job.time_is_up() {
                    return Ok(());
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
    Ok(())
}

/// Fails if the run has too many failed calls or no successful one.
fn check(tally: Tally) -> Result<Tally, Failure> {
    let succeeded = tally.latencies.count();
    match &tally.last_failure {
        Some(status) if tally.failed_calls as f64 > succeeded as f64 * FAILED_SHARE_MAX => {
            Err(failed_call(status).at(format!("{} calls failed, {succeeded} succeeded", tally.failed_calls)))
        }
        _ if succeeded == 0 => Err(Failure::Run("no call ended in time; give the run more seconds".into())),
        _ => Ok(tally),
    }
}

fn failed_call(status: &Status) -> Failure {
    let (code, text) = (status.code(), status.message());
    Failure::Run(format!("a call failed with {code:?}, {text:?}; look at the servers' logs"))
}

fn render(figures: &Figures) -> String {
    let Figures { workload, clients, connections, operations, failed_calls, seconds, .. } = figures;
    let mut text = format!(
        "{workload}: {clients} clients, {connections} connections, {operations} operations in {seconds:.1} s, \
         {failed_calls} failed calls\n"
    );
    let mut line = |name: &str, value: f64, decimals: usize| text += &format!("{name:<20} {value:>10.decimals$}\n");
    line("ops/s", figures.operations_per_second, 0);
    line("p50, ms", figures.p50_ms, 2);
    line("p90, ms", figures.p90_ms, 2);
    line("p99, ms", figures.p99_ms, 2);
    line("max, ms", figures.max_ms, 2);
    line("load CPU, us/op", figures.load_cpu_us_per_op, 1);
    if let Some(server) = &figures.server {
        line("server CPU, us/op", server.cpu_us_per_op, 1);
        server.thread_us_per_op.iter().for_each(|(thread, time)| line(&format!("  {thread}"), *time, 1));
        line("other CPU, cores", server.other_cores, 2);
        line("resident, MB", server.resident_mb, 1);
        line("resident peak, MB", server.resident_mb_max, 1);
    }
    text
}

#[cfg(test)]
mod tests;
