//! The context that a fault may use while it is injected, and the state that active faults share.
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
    sync::Arc,
    time::Duration,
};

use detcd_history::{NodeNumber, Text};
use detcd_world::{cluster::Cluster, disk::SimDisk, executor::SimTime, seed::Seed};
use parking_lot::Mutex;

use super::{
    PlayTrial,
    programs::{ProgramCalls, ProgramMachine, ProgramMachines},
};
use crate::{
    monitor::{recorder::Recorder, target::Order},
    workload::Operator,
};

/// The directory of a member's WAL.
pub const LOG: &str = "/data/member/wal";
/// The interval at which a fault checks whether it was told to end.
const LOOK: Duration = Duration::from_millis(5);

pub struct Context {
    pub cluster: Cluster,
    pub recorder: Recorder,
    pub time: SimTime,
    pub operator: Operator,
    pub seed: Seed,
    /// The number of members with which the cluster was bootstrapped. The other machines are spare.
    pub initial_members: usize,
    /// Addresses of clients, for faults on their links.
    pub clients: Vec<IpAddr>,
    /// The machines of the scenario's programs.
    pub guests: ProgramMachines,
    /// The calls of the programs. `None` in a run that cannot have programs.
    pub calls: Option<Arc<dyn ProgramCalls>>,
    pub play_trial: PlayTrial,
    /// The cluster's election timeout. All waiting times are multiples of it.
    pub election: Duration,
    /// The time at which all faults end.
    pub end: Duration,
    pub state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    /// The names of the active faults.
    pub active: BTreeSet<Text>,
    /// For each disabled node, the number of active faults that disable it. A disabled node contributes nothing to the
    /// cluster.
    pub disabled: BTreeMap<NodeNumber, u32>,
    /// For each node, the number of active faults that affect it in any way. Partitions that only separate nodes from
    /// each other are counted in `divided` instead.
    pub affected: BTreeMap<NodeNumber, u32>,
    /// The nodes that listen at a URL which the cluster does not know. This counts once in `affected`, but their links
    /// work.
    pub misplaced: BTreeSet<NodeNumber>,
    /// For each cut link between two nodes, the number of active partitions that cut it.
    pub divided: BTreeMap<(NodeNumber, NodeNumber), u32>,
    /// The number of active faults in which an operator changes the membership or the leader.
    pub reconfigurations: u32,
    /// For each cut link `(from, to)`, the number of faults that cut it.
    pub cuts: BTreeMap<(IpAddr, IpAddr), u32>,
    /// The machines on which a fault is currently adding, removing or replacing the member. No other fault may change
    /// the member on such a machine.
    pub moving: BTreeSet<NodeNumber>,
    /// Machines whose disk has become unusable. The member on such a machine must be replaced by a new member with an
    /// empty disk.
    pub unusable: BTreeSet<NodeNumber>,
    /// Machines whose disk was damaged, but whose member has not noticed so far.
    pub undetected: BTreeSet<NodeNumber>,
    /// The machine for which the operator has last asked to add a member.
    pub last_added: Option<NodeNumber>,
    /// Whether a `downgrade` fault is active, or has stopped before it finished.
    pub may_be_downgrading: bool,
    /// Every fault that was injected, by its id.
    pub injected: BTreeMap<String, Injected>,
    /// The faults that were told to end early. `None` if this run does not allow ending faults early. In that case the
    /// faults need not poll this field.
    pub early_ends: Option<EarlyEnds>,
}

/// The record of a fault that was injected.
#[derive(Debug, Clone)]
pub struct Injected {
    pub name: Text,
    pub targets: Vec<NodeNumber>,
    pub began_at: Duration,
    /// Once the fault has ended, `(end time, number of effects)`.
    pub ended: Option<(Duration, u64)>,
}

#[derive(Debug, Default)]
pub struct EarlyEnds {
    /// Whether all faults must end. No further fault begins then.
    pub all: bool,
    /// The ids of individual faults that must end. Such a fault is not injected if it has not begun.
    pub ids: BTreeSet<String>,
}

impl State {
    pub(crate) fn is_told_to_end(&self, id: &str) -> bool {
        self.early_ends.as_ref().is_some_and(|ends| ends.all || ends.ids.contains(id))
    }
}

/// One fault while it is active.
pub struct Injection<'a> {
    pub context: &'a Context,
    /// See [`PlannedId`](crate::scenario::schedule::PlannedId).
    pub id: &'a str,
    /// The target nodes. Empty if the target is a guest.
    pub targets: &'a [NodeNumber],
    pub guest: Option<&'a dyn ProgramMachine>,
    /// For a fault that hits calls, the name of their program or machine.
    pub program: Option<&'a str>,
    /// The time at which the fault ends.
    pub end: Duration,
    /// The time at which a fork of the run drops this fault. If that is before `end`, the fault stops early, as far as
    /// it can. Until that time, the fault behaves exactly as it does in the original run.
    pub dropped_at: Duration,
    /// A random order of the nodes. It decides the sides of a partition, and which members the operator asks first.
    pub order: Order,
    /// The seed for all other random choices of the fault, such as the sectors that a power loss keeps.
    pub seed: Seed,
}

impl Context {
    /// The calls of the programs, for a fault that names a program.
    pub(crate) fn calls(&self) -> &dyn ProgramCalls {
        self.calls.as_deref().expect("a fault can name a program only in a run with programs")
    }

    pub fn works(&self, number: NodeNumber) -> bool {
        self.cluster.is_running(number) && !self.cluster.is_paused(number)
    }

    /// Whether a fault has damaged or replaced this machine's disk, or may do so now.
    pub fn may_have_other_data(&self, number: NodeNumber) -> bool {
        let state = self.state.lock();
        [&state.moving, &state.undetected, &state.unusable].iter().any(|machines| machines.contains(&number))
    }

    pub fn disk(&self, number: NodeNumber) -> &SimDisk {
        &self.cluster.node(number).machine.disk
    }

    pub async fn sleep(&self, duration: Duration) {
        self.time.sleep_until(self.time.now() + duration).await;
    }

    /// Stops these processes. No other fault restarts them until [`Context::start`] is called. While they are down, no
    /// fault is injected that would leave the cluster without a quorum.
    pub fn stop(&self, numbers: &[NodeNumber]) {
        for number in numbers {
            self.cluster.block_start(*number);
            self.cluster.kill(*number, self.seed.child("stop", number.0 as u64));
            change_count(&mut self.state.lock().disabled, *number, 1);
        }
        self.record_healthy();
    }

    pub fn start(&self, numbers: &[NodeNumber]) {
        for number in numbers {
            change_count(&mut self.state.lock().disabled, *number, -1);
            self.cluster.unblock_start(*number);
            self.cluster.restart(*number);
        }
        self.record_healthy();
    }

    /// Waits until the process exits by itself or the deadline `until` passes. Returns whether the process has exited.
    pub(crate) async fn wait_for_exit(&self, number: NodeNumber, until: Duration) -> bool {
        while self.time.now() < until && self.cluster.exit(number).is_none() {
            self.time.sleep_until((self.time.now() + Duration::from_millis(20)).min(until)).await;
        }
        self.cluster.exit(number).is_some()
    }

    /// Gives a process time to exit after an injected disk error, since it may be paused or busy. Returns when the
    /// process has exited. If it keeps running, returns after an election timeout, but not while the process is paused.
    pub(crate) async fn wait_for_reaction(&self, number: NodeNumber) {
        while !self.wait_for_exit(number, self.time.now() + self.election).await && self.cluster.is_paused(number) {}
    }
}

impl Injection<'_> {
    /// The target of a fault that is injected into one machine at a time.
    pub fn target(&self) -> NodeNumber {
        self.targets[0]
    }

    pub(crate) async fn wait_for_end(&self) {
        self.sleep_until(self.end.min(self.dropped_at)).await;
    }

    /// Sleeps until this time, or until the fault is told to end.
    pub async fn sleep_until(&self, at: Duration) {
        let Context { time, state, .. } = self.context;
        while state.lock().early_ends.is_some() && time.now() < at {
            if self.is_told_to_end() {
                return;
            }
            time.sleep_until(at.min(time.now() + LOOK)).await;
        }
        time.sleep_until(at).await;
    }

    /// Waits until the target's member has created its data directory and its log, or at most until the fault ends.
    /// Returns whether it has.
    pub(super) async fn wait_for_data(&self) -> bool {
        let disk = self.context.disk(self.target());
        let has_log = || disk.names(Path::new(LOG)).is_ok_and(|names| names.iter().any(|name| name.ends_with(".wal")));
        while disk.contents(Path::new("/data/member/directory.json")).is_err() || !has_log() {
            if self.time_left().is_zero() {
                return false;
            }
            self.context.wait_before_retry().await;
        }
        true
    }

    pub(crate) fn is_told_to_end(&self) -> bool {
        self.context.state.lock().is_told_to_end(self.id)
    }

    pub fn time_left(&self) -> Duration {
        let now = self.context.time.now();
        if now < self.dropped_at && !self.is_told_to_end() { self.end.saturating_sub(now) } else { Duration::ZERO }
    }
}

/// Adds `change`, which is 1 or -1, to this key's count. A key whose count reaches 0 is removed.
pub fn change_count<K: Ord + Copy>(counts: &mut BTreeMap<K, u32>, key: K, change: i32) {
    let count = counts.entry(key).or_default();
    *count = count.saturating_add_signed(change);
    if *count == 0 {
        counts.remove(&key);
    }
}
