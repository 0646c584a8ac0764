//! A simulated machine, and the [`Host`] that it gives to each process that runs on it.
use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use detcd_history::NodeNumber;
use detcd_node::{
    config::Config,
    event::NodeEvent,
    runtime::host::{Clock, Computation, Host, Probe, ProcessStats, Sleep, Threads},
};
use parking_lot::Mutex;

use super::{clock::SimClock, disk::SimDisk, executor, net::SimNet, observer::WorldObserver, seed::Seed};

/// Wall time at the start of the simulation, since the Unix epoch. It is constant, so that runs can be repeated.
pub const EPOCH: Duration = Duration::from_secs(1_790_000_000);

/// Made-up process statistics, because a simulated process has none.
const PROCESS_STATS: ProcessStats = ProcessStats {
    resident_bytes: 50 << 20,
    virtual_bytes: 1 << 30,
    virtual_bytes_max: u64::MAX,
    open_files: 20,
    files_max: 1_024,
    received_bytes: 0,
    sent_bytes: 0,
    cpu_seconds: 1.0,
    started: EPOCH.as_secs() as f64,
};

/// One machine of the cluster. Its parts outlive the processes that run on it.
#[derive(Clone)]
pub struct Machine {
    pub number: NodeNumber,
    pub ip: IpAddr,
    pub disk: SimDisk,
    pub clock: SimClock,
    pub net: SimNet,
    pub observer: Arc<dyn WorldObserver>,
    pub seed: Seed,
    /// The duration of a computation that the node runs in a background thread.
    pub computation: Duration,
    pub threads: Arc<Mutex<ThreadLoad>>,
}

/// How much faults slow down the background threads of a machine.
#[derive(Default)]
pub struct ThreadLoad {
    /// The time that is added to each computation.
    pub extra: Duration,
    /// The number of computations that have begun.
    pub computations: u64,
}

impl Machine {
    /// Creates the `Host` for a new process. `incarnation` is the process's sequence number on this machine. From now
    /// on, the disk and network handles of earlier processes return errors.
    pub fn host(&self, incarnation: u64, config: &Config) -> Host {
        self.disk.evict(&mut self.seed.child("evicted", incarnation).rng());
        Host {
            disk: self.disk.new_process(),
            net: self.net.host_with_timeout(self.ip, config.peer_connect_timeout()),
            clock: Arc::new(ObservedClock { machine: self.clone(), is_measured: config.extensive_metrics }),
            threads: Arc::new(SimThreads {
                clock: self.clock.clone(),
                time: self.computation,
                load: self.threads.clone(),
            }),
            probe: Arc::new(ObservedProbe { machine: self.clone(), is_measured: config.extensive_metrics }),
            seed: self.seed.child("process", incarnation).0,
            secret: std::array::from_fn(|at| self.seed.child("secret", incarnation).0.to_le_bytes()[at % 8]),
        }
    }
}

/// Simulates the node's background threads. A computation first waits for its duration, and then happens all at once.
struct SimThreads {
    clock: SimClock,
    time: Duration,
    load: Arc<Mutex<ThreadLoad>>,
}

impl Threads for SimThreads {
    fn run(&self, kind: Computation, work: Box<dyn FnOnce() + Send>) {
        let mut load = self.load.lock();
        load.computations += 1;
        let time = self.time + load.extra;
        let passing = self.clock.sleep(if kind == Computation::Preview { time / 8 } else { time });
        executor::spawn(async move {
            passing.await;
            work();
        });
    }
}

/// Reports a node's events.
struct ObservedProbe {
    machine: Machine,
    is_measured: bool,
}

impl Probe for ObservedProbe {
    /// Passes the event to the observer. If the node reports a batch as persisted, first checks that the whole WAL is
    /// durable, because the next start reads every segment that exists. Files that the process has removed do not
    /// matter.
    fn note(&self, event: NodeEvent) {
        let Machine { number, disk, observer, .. } = &self.machine;
        if let NodeEvent::Persisted { persist } = event
            && let Some(unsynced) = disk.first_unsynced(|path| path.ends_with(".wal"))
        {
            observer.persisted_unsynced(*number, persist.0, unsynced);
        }
        observer.node_event(*number, event);
    }

    fn process_stats(&self) -> Option<ProcessStats> {
        self.is_measured.then_some(PROCESS_STATS)
    }
}

/// Discards the events of a process, and notes only whether there were any. A node reports no events before it has a
/// cluster.
#[derive(Debug, Clone, Default)]
pub struct Unobserved {
    has_cluster: Arc<AtomicBool>,
}

impl Unobserved {
    /// Whether the process takes part in a cluster.
    pub(crate) fn has_cluster(&self) -> bool {
        self.has_cluster.load(Relaxed)
    }

    /// Creates the probe for a process on this machine.
    pub fn probe(self, machine: &Machine) -> Arc<dyn Probe> {
        Arc::new(UnobservedProcess { unobserved: self, machine: machine.clone() })
    }
}

struct UnobservedProcess {
    unobserved: Unobserved,
    machine: Machine,
}

impl Probe for UnobservedProcess {
    fn note(&self, event: NodeEvent) {
        self.unobserved.has_cluster.store(true, Relaxed);
        if matches!(event, NodeEvent::Recovered { .. }) {
            self.machine.observer.own_cluster_opened(self.machine.number);
        }
    }
}

/// The machine's clock. Reports each value that a process reads.
struct ObservedClock {
    machine: Machine,
    is_measured: bool,
}

impl Clock for ObservedClock {
    fn now(&self) -> Duration {
        let now = self.machine.clock.now();
        self.machine.observer.clock_read(self.machine.number, now.as_nanos() as u64);
        now
    }

    fn wall(&self) -> Duration {
        let now = self.machine.clock.wall();
        self.machine.observer.clock_read(self.machine.number, now.as_nanos() as u64);
        now
    }

    fn sleep(&self, time: Duration) -> Sleep {
        self.machine.clock.sleep(time)
    }

    /// Reports the CPU time of a thread that gets half of a CPU.
    fn thread_time(&self) -> Option<Duration> {
        self.is_measured.then(|| self.now() / 2)
    }
}
