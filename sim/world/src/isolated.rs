//! Machines on a separate network, outside the cluster under test. No checker observes their processes, so these may
//! start from any data, such as a copy of a member's disk or a directory that etcd wrote.
use std::{net::IpAddr, sync::Arc, time::Duration};

use detcd_history::NodeNumber;
use detcd_node::{
    config::Config,
    error::ExitReason,
    event::NodeEvent,
    runtime::host::{Host, Memory, Net, Probe},
};
use futures::{FutureExt, channel::oneshot};
use parking_lot::Mutex;

use super::{
    addresses::client_ip,
    clock::SimClock,
    disk::{DiskTiming, SimDisk},
    executor::{Process, SimTime},
    host::{EPOCH, Machine},
    net::{NetParams, SimNet},
    preview_check::PreviewCheck,
    seed::Seed,
};

/// The interval at which a waiting caller polls a process.
const LOOK: Duration = Duration::from_millis(1);

pub struct IsolatedNet {
    net: SimNet,
    seed: Seed,
    /// The network handle of the only client on the isolated network.
    pub client: Arc<dyn Net>,
}

/// A machine on the isolated network. Its process is killed when the machine is dropped.
pub struct IsolatedMachine {
    machine: Machine,
    starts: u64,
    process: Process,
    stop: Option<oneshot::Sender<()>>,
    progress: Arc<Mutex<Progress>>,
    /// The memory figures that are reported to the next process.
    pub memory: Option<Memory>,
}

/// The progress of the latest process.
#[derive(Debug, Clone, Default)]
pub struct Progress {
    /// The process's [`NodeEvent::Recovered`] event, once it has reported one.
    pub recovered: Option<NodeEvent>,
    pub serves: bool,
    /// The result of the process, once it has ended: `Ok` if it was asked to stop, and otherwise its error.
    pub end: Option<Result<(), String>>,
    /// Whether the process has exited in order to be repaired at its next start.
    pub awaits_repair: bool,
}

struct ProgressProbe {
    progress: Arc<Mutex<Progress>>,
    memory: Option<Memory>,
}

impl IsolatedNet {
    /// Creates the network. It must be called within the simulation.
    pub fn new(seed: Seed) -> IsolatedNet {
        let net = SimNet::new(SimTime::current(), NetParams::default(), seed.child("net", 0), Arc::new(()));
        IsolatedNet { client: net.host(client_ip(0)), net, seed }
    }

    /// A machine with an empty disk, on which nothing runs.
    pub fn machine(&self, number: NodeNumber, ip: IpAddr) -> IsolatedMachine {
        let time = SimTime::current();
        let seed = self.seed.child("machine", number.0 as u64);
        let disk = SimDisk::new(0, time.clone(), DiskTiming::default(), seed.child("disk", 0), Arc::new(()));
        let machine = Machine {
            number,
            ip,
            disk,
            clock: SimClock::new(time, EPOCH, 0),
            net: self.net.clone(),
            observer: Arc::new(()),
            seed,
            computation: Duration::ZERO,
            threads: Arc::default(),
        };
        let progress = Arc::default();
        IsolatedMachine { machine, starts: 0, process: Process::empty(), stop: None, progress, memory: None }
    }
}

impl IsolatedMachine {
    pub fn disk(&self) -> &SimDisk {
        &self.machine.disk
    }

    /// Creates the host for a new process. An earlier process is killed.
    pub fn new_host(&mut self, config: &Config) -> Host {
        self.kill();
        self.starts += 1;
        self.progress = Arc::default();
        let probe = Arc::new(ProgressProbe { progress: self.progress.clone(), memory: self.memory.clone() });
        Host { probe, ..self.machine.host(self.starts, config) }
    }

    pub fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Starts a process. An earlier one is killed.
    pub fn start(&mut self, config: &Config) {
        let host = self.new_host(config);
        let progress = self.progress.clone();
        let (stop, stopped) = oneshot::channel();
        self.stop = Some(stop);
        let config = config.clone();
        let machine = self.machine.clone();
        let seed = self.seed("exit");
        let exited = move |reason| {
            machine.net.kill(machine.ip);
            machine.disk.kill(&mut seed.rng());
            let mut progress = progress.lock();
            progress.awaits_repair = matches!(reason, ExitReason::Repair);
            progress.end = Some(match reason {
                ExitReason::Stopped | ExitReason::Repair => Ok(()),
                ExitReason::Failed(failure) => Err(failure.to_string()),
            });
        };
        self.process = Process::start(async move {
            let stop = Box::pin(stopped.map(drop));
            let aborted = exited.clone();
            Process::current().on_abort(move |failure| aborted(ExitReason::Failed(failure)));
            let wrap = Box::new(|replica| Box::new(PreviewCheck::new(replica)) as _);
            exited(detcd_node::run_with(config, host, stop, wrap).await);
        });
    }

    /// Waits for up to `time` until `is_far_enough` returns true or the process ends, and returns its progress.
    pub async fn wait(&self, time: Duration, is_far_enough: impl Fn(&Progress) -> bool) -> Progress {
        let clock = SimTime::current();
        let until = clock.now() + time;
        let is_over = || {
            let progress = self.progress.lock();
            progress.end.is_some() || is_far_enough(&progress) || clock.now() >= until
        };
        while !is_over() {
            clock.sleep_until(until.min(clock.now() + LOOK)).await;
        }
        self.progress()
    }

    /// Asks the process to stop, as SIGTERM does.
    pub fn ask_to_stop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(()); // The process may have ended.
        }
    }

    pub fn kill(&mut self) {
        self.machine.net.kill(self.machine.ip);
        self.machine.disk.kill(&mut self.seed("kill").rng());
        self.process.kill();
    }

    pub fn power_off(&mut self) {
        self.machine.net.power_off(self.machine.ip);
        self.machine.disk.power_loss(&mut self.seed("power").rng());
        self.process.kill();
    }

    fn seed(&self, what: &str) -> Seed {
        self.machine.seed.child(what, self.starts)
    }
}

impl Drop for IsolatedMachine {
    fn drop(&mut self) {
        self.process.kill();
    }
}

impl Probe for ProgressProbe {
    fn note(&self, event: NodeEvent) {
        match event {
            NodeEvent::Recovered { .. } => self.progress.lock().recovered = Some(event),
            NodeEvent::Serving => self.progress.lock().serves = true,
            _ => {}
        }
    }

    fn memory(&self) -> Option<Memory> {
        self.memory.clone()
    }
}
