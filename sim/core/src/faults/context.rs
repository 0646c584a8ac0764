//! What a fault may use while it is injected, and what the faults that are on share.
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    history::{NodeNumber, Text},
    monitor::{recorder::Recorder, target::Order},
    programs::Guest,
    workload::Operator,
    world::{cluster::Cluster, disk::SimDisk, executor::SimTime, seed::Seed},
};

/// How often a fault looks whether it was told to end.
const LOOK: Duration = Duration::from_millis(5);

pub struct Context {
    pub cluster: Cluster,
    pub recorder: Recorder,
    pub time: SimTime,
    pub operator: Operator,
    pub seed: Seed,
    /// How many members the cluster was bootstrapped with. The other machines are spare.
    pub initial_members: usize,
    /// Addresses of clients, for faults on their links.
    pub clients: Vec<IpAddr>,
    /// The machines of the scenario's programs.
    pub guests: Vec<Guest>,
    /// The cluster's election timeout. All waiting times are multiples of it.
    pub election: Duration,
    /// When all faults end.
    pub end: Duration,
    pub state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    /// Names of the faults that are on.
    pub active: BTreeSet<Text>,
    /// Nodes that do nothing for the cluster, each with the number of faults that are the reason.
    pub disabled: BTreeMap<NodeNumber, u32>,
    /// Nodes that a fault affects in any way, each with the number of such faults. Those that are only divided by a
    /// partition are not among them.
    pub affected: BTreeMap<NodeNumber, u32>,
    /// Links between nodes that a partition cuts, each with the number of partitions that do.
    pub divided: BTreeMap<(NodeNumber, NodeNumber), u32>,
    /// The number of faults in which an operator changes the cluster.
    pub reconfigurations: u32,
    /// Links that are cut, each (from, to) with the number of faults that cut it.
    pub cuts: BTreeMap<(IpAddr, IpAddr), u32>,
    /// Machines whose members a fault adds, removes or replaces. No other fault does so meanwhile.
    pub moving: BTreeSet<NodeNumber>,
    /// Machines whose disk no member can use any more. A new member on an empty disk is to replace the old one.
    pub unusable: BTreeSet<NodeNumber>,
    /// Machines whose disk was damaged, but whose member has not noticed so far.
    pub undetected: BTreeSet<NodeNumber>,
    /// The machine for which the operator has last asked to add a member.
    pub last_added: Option<NodeNumber>,
    /// A fault `downgrade` is on, or has not come to its end.
    pub may_be_downgrading: bool,
    /// Every fault that was injected, by its id.
    pub injected: BTreeMap<String, Injected>,
    /// Faults that were told to end before their time. `None` if nothing tells them, so that they need not look.
    pub early_ends: Option<EarlyEnds>,
}

/// What became of a fault that was injected.
#[derive(Debug, Clone)]
pub struct Injected {
    pub name: Text,
    pub targets: Vec<NodeNumber>,
    pub began_at: Duration,
    /// When it ended, and how many effects it had.
    pub ended: Option<(Duration, u64)>,
}

#[derive(Debug, Default)]
pub struct EarlyEnds {
    /// All faults end, and no other one begins.
    pub all: bool,
    /// The ids of others. One that has not begun is not injected.
    pub ids: BTreeSet<String>,
}

impl State {
    pub fn is_told_to_end(&self, id: &str) -> bool {
        self.early_ends.as_ref().is_some_and(|ends| ends.all || ends.ids.contains(id))
    }
}

/// One fault while it is on.
pub struct Injection<'a> {
    pub context: &'a Context,
    /// See [`PlannedId`](crate::scenario::schedule::PlannedId).
    pub id: &'a str,
    /// Empty if the target is a guest.
    pub targets: &'a [NodeNumber],
    pub guest: Option<&'a Guest>,
    /// When the fault ends.
    pub end: Duration,
    /// If this is earlier, the fault stops then, as far as it can. What happens before does not depend on it.
    pub dropped_at: Duration,
    /// Decides the sides of a partition, and which members are asked first.
    pub order: Order,
    /// For everything else that is random while the fault is on, such as the sectors that a power loss keeps.
    pub seed: Seed,
}

impl Context {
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

    /// Stops these processes. No other fault starts them before [`Context::start`], nor injects a fault that would cost the
    /// quorum without them.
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

    /// Waits until the process has ended by itself, at the latest until this time. Returns whether it has.
    pub async fn wait_for_exit(&self, number: NodeNumber, until: Duration) -> bool {
        while self.time.now() < until && self.cluster.exit(number).is_none() {
            self.time.sleep_until((self.time.now() + Duration::from_millis(20)).min(until)).await;
        }
        self.cluster.exit(number).is_some()
    }

    /// Waits until a process has ended because of an error, or has run for an election timeout after it. The process may
    /// be paused, or busy with the turn before.
    pub async fn wait_for_reaction(&self, number: NodeNumber) {
        while !self.wait_for_exit(number, self.time.now() + self.election).await && self.cluster.is_paused(number) {}
    }
}

impl Injection<'_> {
    /// The target of a fault that is injected into one machine at a time.
    pub fn target(&self) -> NodeNumber {
        self.targets[0]
    }

    pub async fn wait_for_end(&self) {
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

    pub fn is_told_to_end(&self) -> bool {
        self.context.state.lock().is_told_to_end(self.id)
    }

    pub fn time_left(&self) -> Duration {
        let now = self.context.time.now();
        if now < self.dropped_at && !self.is_told_to_end() { self.end.saturating_sub(now) } else { Duration::ZERO }
    }
}

/// Counts one more (1) or one fewer (-1) for this key. A key without a count is removed.
pub fn change_count<K: Ord + Copy>(counts: &mut BTreeMap<K, u32>, key: K, change: i32) {
    let count = counts.entry(key).or_default();
    *count = count.saturating_add_signed(change);
    if *count == 0 {
        counts.remove(&key);
    }
}
