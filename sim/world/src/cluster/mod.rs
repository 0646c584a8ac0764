//! The machines of a cluster and the processes on them: start, stop, kill, power loss, pause.
//!
//! A process that ended by itself is treated like one that was killed: none of its pending operations takes effect
//! later.
mod busy;
mod exits;
mod flags;

use std::{sync::Arc, time::Duration};

use detcd_core::{limits::Limits, replica::Replica, state_machine::membership::Member};
use detcd_history::{ExitKind, NodeNumber, Peer};
use detcd_node::{
    Stop,
    config::{ClusterState, Config, CorruptionChecks, InitialMember, Retention},
    driver::Step,
    error::ExitReason,
    runtime::host::Host,
};
use futures::{FutureExt, channel::oneshot, future::LocalBoxFuture};
use parking_lot::Mutex;

pub use self::flags::BCRYPT_COST;
use self::flags::{config, initial_member};
use super::{
    addresses::node_ip,
    clock::{Delay, SimClock, drift},
    disk::{DiskTiming, SimDisk},
    executor::{Process, SimTime},
    host::{EPOCH, Machine, Unobserved},
    net::{NetParams, SimNet},
    observer::WorldObserver,
    seed::{Rng, Seed},
};

/// The settings from which a cluster is built.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    pub nodes: usize,
    /// The number of machines on which no member runs at first.
    pub spares: usize,
    pub net: NetParams,
    pub disk: DiskTiming,
    pub heartbeat_ms: u64,
    pub election_ms: u64,
    pub segment_bytes: u64,
    pub checkpoint_bytes: u64,
    pub limits: Limits,
    pub request_bytes_max: usize,
    pub files_kept: usize,
    pub long_reads: usize,
    pub watch_progress_ms: u64,
    pub upkeep: Upkeep,
    /// Whether members serve additional metrics on a separate port, limit what browsers may do, and trigger checkpoints
    /// by the number of entries.
    pub is_monitored: bool,
    /// Whether tokens are JWTs.
    pub signs_tokens: bool,
    pub pre_vote: bool,
    pub learners_max: usize,
    /// Whether some flags are randomized separately for each process. See `flags::vary`.
    pub varies_flags: bool,
    pub drift_ppm_max: u32,
    /// The time for which a process is busy with each turn of its event loop. The process does nothing else meanwhile.
    pub turn: Delay,
    /// The duration of a computation that the node runs in a background thread.
    pub computation: Duration,
    /// For each machine, a client URL that its member advertises instead of the URL on which it listens.
    pub advertised: Vec<String>,
}

/// The settings for the maintenance that members do on their store by themselves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Upkeep {
    pub retention: Option<Retention>,
    pub corruption_checks: CorruptionChecks,
    pub auto_repair: bool,
    /// The space quota. `None` means the default, which no run reaches.
    pub quota_bytes: Option<u64>,
}

/// Wraps a node's replica, so that a caller can observe or change what each step does.
pub type Wrap = Arc<dyn Fn(NodeNumber, Replica) -> Box<dyn Step> + Send + Sync>;

/// A function that runs a different version of the node. It returns the kind of the node's exit, and the reason.
pub type OtherVersion =
    Arc<dyn Fn(NodeNumber, Config, Host, Stop) -> LocalBoxFuture<'static, (ExitKind, String)> + Send + Sync>;

#[derive(Clone)]
pub struct Cluster {
    pub nodes: Arc<Vec<Node>>,
    pub net: SimNet,
    pub time: SimTime,
    observer: Arc<dyn WorldObserver>,
}

/// One machine, and the process on it.
#[derive(Clone)]
pub struct Node {
    pub machine: Machine,
    /// The latest process. It may have ended.
    process: Arc<Mutex<Process>>,
    state: Arc<Mutex<ProcessState>>,
    turn: Delay,
    varies_flags: bool,
    wrap: Wrap,
}

struct ProcessState {
    /// The configuration of the next process.
    config: Config,
    /// The id of the member on this machine, or 0.
    member: u64,
    /// Set if the process has the flags of a new cluster, although a cluster exists already. See
    /// [`Cluster::start_new_cluster`].
    apart: Option<Unobserved>,
    /// See [`Cluster::never_ask_others`].
    asks_nobody: bool,
    /// See [`Cluster::alternate_with`].
    other_version: Option<OtherVersion>,
    /// The number of the current process among all processes of this machine.
    incarnation: u64,
    running: bool,
    /// Asks the process to stop. `None` before the process has started, and after it has been asked.
    stop: Option<oneshot::Sender<()>>,
    /// The pauses that are in force. The process continues when the last one ends.
    pauses: Vec<PauseId>,
    last_pause: PauseId,
    /// The number of the event loop turn that the process is currently busy with.
    turn: Option<u64>,
    /// The number of faults that prevent a start of the process.
    start_blocks: u32,
    /// The exit of the process, if it ended by itself.
    exit: Option<Exit>,
    /// The kinds of exit that the active faults may cause. Each fault that may cause an exit adds one list.
    allowed_exits: Vec<&'static [ExitKind]>,
}

/// Identifies one pause of one process.
pub type PauseId = u64;

/// A process that ended by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exit {
    pub kind: ExitKind,
    pub reason: String,
    /// Whether a fault that was active at the time explains this exit.
    pub allowed: bool,
}

impl Cluster {
    /// Creates the machines, and starts a process on each one that is not a spare. Must be called within the
    /// simulation.
    pub fn start(options: &ClusterOptions, seed: Seed, observer: Arc<dyn WorldObserver>, wrap: Wrap) -> Cluster {
        let time = SimTime::current();
        let net = SimNet::new(time.clone(), options.net, seed.child("net", 0), observer.clone());
        let initial_cluster: Vec<_> = (1..=options.nodes).map(NodeNumber).map(initial_member).collect();
        let nodes = (1..=options.nodes + options.spares).map(NodeNumber).map(|number| {
            let seed = seed.child("node", number.0 as u64);
            let disk =
                SimDisk::new(number.0 as u64, time.clone(), options.disk, seed.child("disk", 0), observer.clone());
            let clock = SimClock::new(time.clone(), EPOCH, drift(seed, options.drift_ppm_max));
            let ip = node_ip(number.0);
            let machine = Machine {
                number,
                ip,
                disk,
                clock,
                net: net.clone(),
                observer: observer.clone(),
                seed,
                computation: options.computation,
                threads: Arc::default(),
            };
            Node::build(machine, config(number, options, &initial_cluster), options, wrap.clone())
        });
        let cluster = Cluster { nodes: Arc::new(nodes.collect()), net, time, observer };
        for node in &cluster.nodes[..options.nodes] {
            cluster.report_start(node);
        }
        cluster
    }

    pub fn node(&self, number: NodeNumber) -> &Node {
        &self.nodes[number.0 - 1]
    }

    pub fn numbers(&self) -> impl Iterator<Item = NodeNumber> + use<> {
        (1..=self.nodes.len()).map(NodeNumber)
    }

    pub fn is_running(&self, number: NodeNumber) -> bool {
        let state = self.node(number).state.lock();
        state.running && state.exit.is_none()
    }

    /// The id of the member that runs on this machine, or ran there last.
    pub fn member(&self, number: NodeNumber) -> u64 {
        self.node(number).state.lock().member
    }

    /// The configuration of the next process on this machine.
    pub fn config(&self, number: NodeNumber) -> Config {
        self.node(number).state.lock().config.clone()
    }

    pub fn is_paused(&self, number: NodeNumber) -> bool {
        !self.node(number).state.lock().pauses.is_empty()
    }

    /// Returns each node whose process has exited unexpectedly, together with the error. Exits that a fault explains
    /// are left out.
    pub fn exits(&self) -> Vec<(NodeNumber, String)> {
        let exits = self.nodes.iter().filter_map(|node| {
            let exit = node.state.lock().exit.clone().filter(|exit| !exit.allowed)?;
            Some((node.machine.number, exit.reason))
        });
        exits.collect()
    }

    /// Returns the exit of the process if it ended by itself.
    pub fn exit(&self, number: NodeNumber) -> Option<Exit> {
        self.node(number).state.lock().exit.clone()
    }

    /// Marks these kinds of exit as expected from now on, because a fault may cause them. Each call must be paired with
    /// a call of [`Cluster::forbid_exit`].
    pub fn allow_exit(&self, number: NodeNumber, kinds: &'static [ExitKind]) {
        self.node(number).state.lock().allowed_exits.push(kinds);
    }

    pub fn forbid_exit(&self, number: NodeNumber, kinds: &'static [ExitKind]) {
        let mut state = self.node(number).state.lock();
        let at = state
            .allowed_exits
            .iter()
            .position(|allowed| *allowed == kinds)
            .expect("each call follows one of allow_exit");
        state.allowed_exits.remove(at);
    }

    /// Cancels all calls of [`Cluster::allow_exit`] for this machine, so that no fault explains an exit any more.
    pub fn forbid_exits(&self, number: NodeNumber) {
        self.node(number).state.lock().allowed_exits.clear();
    }

    /// Starts the process again if it ended by itself and a fault explains that.
    pub fn restart_exited(&self, number: NodeNumber) {
        {
            let mut state = self.node(number).state.lock();
            if state.exit.take_if(|exit| exit.allowed).is_none() {
                return;
            }
            state.running = false;
        }
        self.restart(number);
    }

    /// Replaces the disk by an empty one. The process must not be running.
    pub fn wipe(&self, number: NodeNumber) {
        let node = self.node(number);
        let mut state = node.state.lock();
        let ended = state.exit.is_some();
        assert!(ended || !state.running, "{number}: a process still uses the disk");
        // An exit that no fault explains must still be reported at the end of the run.
        state.exit.take_if(|exit| exit.allowed);
        (state.running, state.member) = (false, 0);
        node.machine.disk.wipe();
        create_root(&node.machine);
    }

    /// Returns whether this machine's member is configured with `--initial-cluster-state=new`.
    pub fn has_initial_flags(&self, number: NodeNumber) -> bool {
        self.node(number).state.lock().config.initial_cluster_state == ClusterState::New
    }

    /// Erases the disk. The next process on it has the same flags as before. No process may be running.
    pub fn erase_disk(&self, number: NodeNumber) {
        let node = self.node(number);
        assert!(!node.state.lock().running, "{number}: a process still uses the disk");
        node.machine.disk.wipe();
        create_root(&node.machine);
    }

    /// Starts a process that joins the cluster as this member. The process gets the names and URLs of all `members`, as
    /// it would from an operator.
    pub fn join(&self, number: NodeNumber, member: u64, members: &[Peer]) {
        self.start_with(number, member, members, ClusterState::Existing);
    }

    /// Like [`Cluster::join`], but with the flags of a new cluster. If the process cannot reach the other members, it
    /// creates a separate cluster. Checkers would mistake its entries for those of this cluster, so they do not see
    /// what the process does.
    pub fn start_new_cluster(&self, number: NodeNumber, member: u64, members: &[Peer]) {
        self.start_with(number, member, members, ClusterState::New);
    }

    /// Whether this machine's process, which was started with the flags of a new cluster, has created a separate
    /// cluster.
    pub fn has_created_cluster(&self, number: NodeNumber) -> bool {
        self.node(number).state.lock().apart.as_ref().is_some_and(Unobserved::has_cluster)
    }

    /// From now on, a process with `--initial-cluster-state=new` skips asking its peers whether the cluster already
    /// exists.
    pub fn never_ask_others(&self) {
        self.nodes.iter().for_each(|node| node.state.lock().asks_nobody = true);
    }

    /// From now on every second process of each machine runs this other version.
    pub fn alternate_with(&self, other: OtherVersion) {
        self.nodes.iter().for_each(|node| node.state.lock().other_version = Some(other.clone()));
    }

    /// The number of tasks of this machine's process.
    pub fn tasks(&self, number: NodeNumber) -> usize {
        self.node(number).process.lock().tasks()
    }

    /// Identifies the process on this machine among all that have run there.
    pub fn incarnation(&self, number: NodeNumber) -> u64 {
        self.node(number).state.lock().incarnation
    }

    fn start_with(&self, number: NodeNumber, member: u64, members: &[Peer], cluster_state: ClusterState) {
        let node = self.node(number);
        {
            let mut state = node.state.lock();
            let name = |peer: &Peer| if peer.member == member { number.to_string() } else { peer.name.to_string() };
            let to_config = |peer: &Peer| InitialMember {
                name: name(peer),
                peer_urls: peer.urls.iter().map(|url| url.to_string()).collect(),
            };
            let is_apart = cluster_state == ClusterState::New;
            let is_known = |peer: &&Peer| !is_apart || !state.asks_nobody || peer.member == member;
            state.config.initial_cluster = members.iter().filter(is_known).map(to_config).collect();
            state.apart = is_apart.then(Unobserved::default);
            state.config.initial_cluster_state = cluster_state;
            state.member = member;
        }
        self.restart(number);
    }

    /// Sets the only peer URL on which the next process on this machine listens.
    pub fn set_peer_url(&self, number: NodeNumber, url: &str) {
        let mut state = self.node(number).state.lock();
        state.config.listen_peer_urls = vec![url.to_owned()];
        state.config.advertise_peer_urls = vec![url.to_owned()];
    }

    /// Asks the process to stop, as SIGTERM does. It ends by itself, with [`ExitKind::Stopped`].
    pub fn ask_to_stop(&self, number: NodeNumber) {
        let stop = self.node(number).state.lock().stop.take();
        // Sending fails if the process has ended.
        if stop.is_some_and(|stop| stop.send(()).is_ok()) {
            self.observer.process_asked_to_stop(number);
        }
    }

    /// Kills the process. The machine keeps running, and keeps what was written. Returns false if there was no process.
    pub fn kill(&self, number: NodeNumber, seed: Seed) -> bool {
        self.stop(number, false, |machine| {
            machine.net.kill(machine.ip);
            machine.disk.kill(&mut seed.rng());
        })
    }

    /// Cuts the machine's power. `rng` decides which of the writes that were not synced are lost. Returns false if
    /// there was no process.
    pub fn power_off(&self, number: NodeNumber, rng: &mut impl Rng) -> bool {
        self.stop(number, true, |machine| {
            machine.net.power_off(machine.ip);
            machine.disk.power_loss(rng);
        })
    }

    fn stop(&self, number: NodeNumber, power_loss: bool, cut_off: impl FnOnce(&Machine)) -> bool {
        let node = self.node(number);
        {
            let mut state = node.state.lock();
            if !state.running || state.exit.is_some() {
                return false;
            }
            state.running = false;
            state.pauses.clear();
            state.turn = None;
        }
        // First cut off the network and the disk, so that destructors of the process's tasks can run without any
        // effect.
        cut_off(&node.machine);
        let process = node.process.lock().clone();
        process.resume();
        process.kill();
        self.observer.process_killed(number, power_loss);
        true
    }

    /// Prevents each start of a process on this machine. Each call must be paired with a call of
    /// [`Cluster::unblock_start`].
    pub fn block_start(&self, number: NodeNumber) {
        self.node(number).state.lock().start_blocks += 1;
    }

    pub fn unblock_start(&self, number: NodeNumber) {
        self.node(number).state.lock().start_blocks -= 1;
    }

    pub fn restart(&self, number: NodeNumber) {
        let node = self.node(number);
        {
            let mut state = node.state.lock();
            // There is no member on a spare machine.
            if state.running || state.member == 0 || state.start_blocks > 0 {
                return;
            }
            state.running = true;
        }
        self.report_start(node);
        node.start_process();
    }

    fn report_start(&self, node: &Node) {
        let member = node.state.lock().member;
        self.observer.process_started(node.machine.number, member);
    }

    /// Pauses the process until [`Cluster::resume`] is called with the returned id. Returns `None` if there is no
    /// process.
    pub fn pause(&self, number: NodeNumber) -> Option<PauseId> {
        let node = self.node(number);
        let mut state = node.state.lock();
        if !state.running || state.exit.is_some() {
            return None;
        }
        state.last_pause += 1;
        let id = state.last_pause;
        state.pauses.push(id);
        if state.pauses.len() == 1 {
            node.process.lock().pause();
        }
        Some(id)
    }

    /// Ends a pause. Returns false if the process was killed during the pause.
    pub fn resume(&self, number: NodeNumber, pause: PauseId) -> bool {
        let node = self.node(number);
        let mut state = node.state.lock();
        let Some(at) = state.pauses.iter().position(|id| *id == pause) else { return false };
        state.pauses.remove(at);
        if state.pauses.is_empty() && state.turn.is_none() {
            node.process.lock().resume();
        }
        true
    }
}

/// Creates the root directory on the machine's empty disk.
fn create_root(machine: &Machine) {
    machine.disk.prepare_dir(std::path::Path::new("/")).expect("an empty disk has space");
}

impl Node {
    /// Creates the node for a machine. If its member belongs to the initial cluster, also starts its process.
    fn build(machine: Machine, config: Config, options: &ClusterOptions, wrap: Wrap) -> Node {
        let own = config.initial_cluster.iter().find(|member| member.name == config.name);
        let first_member =
            |own: &InitialMember| Member::initial(&own.name, own.peer_urls.clone(), &config.initial_cluster_token);
        let member = own.map(first_member).map_or(0, |member| member.id.0);
        let state = ProcessState {
            config,
            member,
            apart: None,
            asks_nobody: false,
            other_version: None,
            incarnation: 0,
            running: member != 0,
            stop: None,
            pauses: Vec::new(),
            last_pause: 0,
            turn: None,
            start_blocks: 0,
            exit: None,
            allowed_exits: Vec::new(),
        };
        let state = Arc::new(Mutex::new(state));
        create_root(&machine);
        let process = Arc::new(Mutex::new(Process::current()));
        let node = Node { machine, process, state, turn: options.turn, varies_flags: options.varies_flags, wrap };
        node.start_process();
        node
    }

    fn start_process(&self) {
        *self.process.lock() = Process::start(run_process(self.clone()));
    }
}

/// Runs a process until it ends by itself, then cleans up after it.
async fn run_process(node: Node) {
    let Node { machine, state, turn, wrap, .. } = node.clone();
    let (stop, stopped) = oneshot::channel();
    let (incarnation, mut config, apart, other_version) = {
        let mut state = state.lock();
        if !state.running {
            return;
        }
        state.incarnation += 1;
        state.stop = Some(stop);
        (state.incarnation, state.config.clone(), state.apart.clone(), state.other_version.clone())
    };
    if node.varies_flags {
        let is_first_process = incarnation == 1 && config.initial_cluster_state == ClusterState::New;
        flags::vary(&mut config, is_first_process, &mut machine.seed.child("flags", incarnation).draws());
    }
    let mut host = machine.host(incarnation, &config);
    if let Some(unobserved) = apart {
        host.probe = unobserved.probe(&machine);
    }
    let number = machine.number;
    let turns = busy::Turns::new(&machine, incarnation, &state, turn);
    let wrap = move |replica| turns.wrap(wrap(number, replica));
    let stop = Box::pin(stopped.map(drop));
    let aborting = node.clone();
    Process::current()
        .on_abort(move |failure| exited(&aborting, incarnation, exits::describe(ExitReason::Failed(failure))));
    let exit = match other_version.filter(|_| incarnation % 2 == machine.seed.child("version", 0).0 % 2) {
        Some(run) => run(number, config, host, stop).await,
        None => exits::describe(detcd_node::run_with(config, host, stop, Box::new(wrap)).await),
    };
    exited(&node, incarnation, exit);
}

/// Records the end of a process, with its kind and its reason.
fn exited(node: &Node, incarnation: u64, (kind, reason): (ExitKind, String)) {
    let Node { machine, state, .. } = node;
    let number = machine.number;
    // Cut off the network and the disk, so that neither pending writes nor the process's remaining tasks have an
    // effect.
    machine.net.kill(machine.ip);
    machine.disk.kill(&mut machine.seed.child("exit", incarnation).rng());
    machine.observer.process_exited(number, kind);
    let mut state = state.lock();
    if kind != ExitKind::Repair {
        let allowed = state.allowed_exits.iter().any(|kinds| kinds.contains(&kind));
        state.exit = Some(Exit { kind, reason, allowed });
    } else if state.running {
        // A process that exits for a repair is restarted at once, like the daemon, which replaces its process with a
        // new one.
        let member = state.member;
        state.turn = None;
        drop(state);
        machine.observer.process_started(number, member);
        node.start_process();
    }
}
