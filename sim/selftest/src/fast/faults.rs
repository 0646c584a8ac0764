//! Injects the faults of the schedule into the fast world. Each fault's [`Effect`] defines what it does there.
use std::{collections::BTreeMap, time::Duration};

use detcd_core::{replica::Input, types::MemberId};
use detcd_history::{Event, NodeNumber, Text};
use detcd_sim_core::{
    faults::{Effect, context::change_count, health::healthy, quorum::quorum_remains},
    injector::{self, FaultStats, FaultStatsMap, RETRY},
    monitor::target::Candidates,
    scenario::schedule::{PlannedFault, Schedule},
};

use super::{Due, World};

pub struct Faults {
    planned: Vec<PlannedFault>,
    stats: FaultStatsMap,
    /// The active faults, by their positions in `planned`.
    active: BTreeMap<usize, Active>,
}

struct Active {
    name: Text,
    targets: Vec<NodeNumber>,
    /// The number of lost or delayed messages when the fault began, as `disturbed` counts them. The increase since then
    /// is the fault's effect.
    disturbed: u64,
}

impl Faults {
    pub fn new(schedule: Schedule, stats: FaultStatsMap) -> Faults {
        *stats.lock() = injector::count_planned(&schedule);
        Faults { planned: schedule.faults, stats, active: BTreeMap::new() }
    }

    fn count(&self, fault: usize, count: impl FnOnce(&mut FaultStats)) {
        count(self.stats.lock().get_mut(&self.planned[fault].id.name).expect("every planned fault is counted"));
    }

    /// Iterates over the active faults, each with its targets.
    fn on(&self) -> impl Iterator<Item = (&PlannedFault, &[NodeNumber])> {
        self.active.iter().map(|(fault, active)| (&self.planned[*fault], &active.targets[..]))
    }
}

fn effect(planned: &PlannedFault) -> Effect {
    planned.fault.effect().expect("the scenario has only faults of the fast world")
}

impl World {
    pub(super) fn plan_faults(&mut self) {
        for fault in 0..self.faults.planned.len() {
            self.after(self.faults.planned[fault].start.earliest(), Due::FaultBegins(fault));
        }
        self.record_healthy();
    }

    pub(super) fn begin_fault(&mut self, fault: usize) {
        let planned = self.faults.planned[fault].clone();
        let run = Duration::from_millis(self.scenario.run_ms);
        let end = (planned.start.earliest() + planned.lasts).min(run).min(planned.dropped_at);
        if self.now >= planned.dropped_at {
            return;
        }
        let targets = planned.target.choose(&self.candidates(), planned.order);
        if let Some(obstacle) = self.obstacle(&planned, &targets) {
            return match self.now + RETRY < end {
                true => self.after(RETRY, Due::FaultBegins(fault)),
                false => self.faults.count(fault, |stats| *stats.obstacles.entry(obstacle).or_default() += 1),
            };
        }
        let name: Text = injector::name(&planned, &targets).into();
        self.faults.count(fault, |stats| stats.injected += 1);
        self.recorder.record(Event::Fault { fault: name.clone(), on: true, is_harmless: false });
        let disturbed = self.disturbed(&planned, &targets);
        self.faults.active.insert(fault, Active { name, targets: targets.clone(), disturbed });
        self.record_healthy();
        match effect(&planned) {
            Effect::Transfer => self.begin_transfer(fault, targets[0]),
            Effect::Replace { is_learner } => self.begin_replacement(fault, targets[0], is_learner),
            Effect::RandomRequests { period } => {
                self.after(Duration::ZERO, Due::RandomRequest(Box::new((period, end))));
                self.queue.push(end.max(self.now), Due::FaultEnds(fault));
            }
            effect => {
                targets.iter().for_each(|target| self.apply(effect, *target, true));
                self.change_cuts(&planned, &targets, 1);
                self.queue.push(end.max(self.now), Due::FaultEnds(fault));
            }
        }
    }

    pub(super) fn end_fault(&mut self, fault: usize) {
        let planned = self.faults.planned[fault].clone();
        let Active { name, targets, disturbed } = self.faults.active.remove(&fault).expect("the fault is on");
        let effects = match effect(&planned) {
            Effect::Cut | Effect::Latency(_) | Effect::Loss { .. } => self.disturbed(&planned, &targets) - disturbed,
            Effect::RandomRequests { .. } => std::mem::take(&mut self.random_operators.changes),
            _ => targets.len() as u64,
        };
        self.change_cuts(&planned, &targets, -1);
        targets.iter().for_each(|target| self.apply(effect(&planned), *target, false));
        self.faults.count(fault, |stats| {
            stats.effective += u64::from(effects > 0);
            stats.effects += effects;
        });
        self.recorder.record(Event::Fault { fault: name, on: false, is_harmless: false });
        self.record_healthy();
    }

    /// Counts the lost or delayed messages from and to the targets. For a partition, the messages of all nodes count,
    /// because a partition may also cut links between nodes that are not targets.
    fn disturbed(&self, planned: &PlannedFault, targets: &[NodeNumber]) -> u64 {
        let is_divided = planned.fault.cut().is_some();
        self.nodes()
            .filter(|node| is_divided || targets.contains(node))
            .map(|node| self.network.disturbed[node.0])
            .sum()
    }

    fn cuts(&self, planned: &PlannedFault, targets: &[NodeNumber]) -> Vec<(NodeNumber, NodeNumber)> {
        let cut = planned.fault.cut();
        cut.map(|cut| cut.between_nodes(targets, self.machines.len(), planned.order)).unwrap_or_default()
    }

    fn change_cuts(&mut self, planned: &PlannedFault, targets: &[NodeNumber], change: i32) {
        self.cuts(planned, targets).into_iter().for_each(|link| change_count(&mut self.network.cuts, link, change));
    }

    /// Begins or ends an effect on a node.
    fn apply(&mut self, effect: Effect, node: NodeNumber, begins: bool) {
        let count = |count: &mut u32, by: u32| *count = if begins { *count + by } else { *count - by };
        let delay = |time: &mut Duration, by: Duration| *time = if begins { *time + by } else { *time - by };
        let (machine, network) = (&mut self.machines[node.0 - 1], &mut self.network);
        match effect {
            Effect::Crash { .. } | Effect::Stop => count(&mut machine.start_blocks, 1),
            Effect::Pause => count(&mut machine.pauses, 1),
            Effect::Stall => count(&mut machine.stalls, 1),
            Effect::SlowSync(extra) => delay(&mut machine.sync_delay, extra),
            Effect::Drift { ppm } => self.add_drift(node, if begins { ppm } else { -ppm }),
            Effect::Latency(extra) => delay(&mut network.latency[node.0], extra),
            Effect::Loss { ppm } => count(&mut network.loss_ppm[node.0], ppm),
            Effect::Cut
            | Effect::Transfer
            | Effect::Replace { .. }
            | Effect::RandomRequests { .. }
            | Effect::FailedWrites => {}
        }
        match (effect, begins, self.process(node)) {
            (Effect::Crash { power_loss, is_torn }, true, _) => self.kill(node, power_loss, is_torn),
            (Effect::Stop, true, Some(process)) => self.give(process, Input::Stop),
            (Effect::Crash { .. } | Effect::Stop, false, _) => {
                self.kill(node, false, true);
                self.start(node);
            }
            (Effect::Pause | Effect::Stall, false, Some(process)) => self.plan_turn(process),
            _ => {}
        }
    }

    fn works(&self, node: NodeNumber) -> bool {
        self.machines.get(node.0.wrapping_sub(1)).is_some_and(|machine| machine.works())
    }

    fn candidates(&self) -> Candidates {
        let running: Vec<_> = self.nodes().filter(|node| self.works(*node)).collect();
        let learners = running.iter().copied().filter(|node| self.recorder.is_learner(*node)).collect();
        Candidates { running, leader: self.recorder.leader(), learners, spares: Vec::new() }
    }

    /// The nodes of the voters. A voter without a machine appears as node 0.
    fn voters(&self) -> Vec<NodeNumber> {
        match self.recorder.members().voters {
            ids if ids.is_empty() => self.nodes().take(self.scenario.cluster.nodes).collect(),
            ids => ids.into_iter().map(|id| self.node_of(MemberId(id)).unwrap_or(NodeNumber(0))).collect(),
        }
    }

    /// Returns the reason why the fault cannot be injected now, or `None` if it can be injected.
    fn obstacle(&self, planned: &PlannedFault, targets: &[NodeNumber]) -> Option<String> {
        if targets.is_empty() {
            return Some(format!("there was no target (on = {})", planned.target));
        }
        if matches!(effect(planned), Effect::Transfer | Effect::Replace { .. }) && self.operator.target().is_some() {
            return Some("the operator was busy".into());
        }
        let all = || self.faults.on().chain([(planned, targets)]);
        let is_disabled =
            |node| all().any(|(it, targets)| it.fault.properties().disables_target && targets.contains(&node));
        let cuts = self.cuts(planned, targets);
        let is_cut = |from, to| cuts.contains(&(from, to)) || self.network.cuts.contains_key(&(from, to));
        let remains = quorum_remains(&self.voters(), |node| self.works(node) && !is_disabled(node), is_cut);
        (planned.keep_quorum && !remains).then(|| "no quorum would have remained".into())
    }

    pub(super) fn record_healthy(&self) {
        let divided: Vec<_> = self.faults.on().flat_map(|(planned, targets)| self.cuts(planned, targets)).collect();
        let is_affected =
            |node| self.faults.on().any(|(it, targets)| effect(it) != Effect::Cut && targets.contains(&node));
        let unaffected: Vec<_> = self.nodes().filter(|node| self.works(*node) && !is_affected(*node)).collect();
        let is_divided = |a, b| divided.contains(&(a, b)) || divided.contains(&(b, a));
        let nodes = healthy(&self.voters(), &unaffected, is_divided).into();
        let is_changing = self.faults.on().any(|(it, _)| it.fault.properties().reconfigures);
        self.recorder.record(Event::Healthy { nodes, unaffected: unaffected.into(), is_changing });
    }
}
