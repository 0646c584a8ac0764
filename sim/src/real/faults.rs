//! Injects the faults of a schedule into real processes. Each fault's [`Effect`] defines what it does to them.
use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use detcd_history::{Event, NodeNumber, Text};
use detcd_sim_core::{
    faults::{Effect, quorum::quorum_remains},
    injector::{self, FaultStats, FaultStatsMap, RETRY},
    monitor::{
        recorder::Recorder,
        target::{Candidates, numbers},
    },
    scenario::schedule::{PlannedFault, Schedule},
};
use detcd_world::{
    executor::{self, SimTime},
    seed::Seed,
};
use futures::future::try_join_all;
use parking_lot::Mutex;

use super::members::{Members, PowerLoss};

pub struct Injector {
    pub machines: Arc<Mutex<dyn Members>>,
    pub recorder: Recorder,
    pub stats: FaultStatsMap,
    /// The effect of each active fault, by the fault's name.
    pub on: Mutex<BTreeMap<Text, Harm>>,
    pub nodes: usize,
}

#[derive(Clone)]
pub struct Harm {
    disabled: Vec<NodeNumber>,
    cuts: Vec<(NodeNumber, NodeNumber)>,
}

impl Injector {
    /// Injects all faults of the schedule, and returns when the last one is over.
    pub async fn inject_all(&self, schedule: &Schedule, end: Duration) -> io::Result<()> {
        *self.stats.lock() = injector::count_planned(schedule);
        try_join_all(schedule.faults.iter().map(|planned| self.inject(planned, end))).await.map(drop)
    }

    async fn inject(&self, planned: &PlannedFault, end: Duration) -> io::Result<()> {
        let (time, end) = (SimTime::current(), end.min(planned.start.earliest() + planned.lasts));
        time.sleep_until(planned.start.earliest()).await;
        let (targets, harm) = loop {
            match self.choose(planned) {
                Ok(chosen) => break chosen,
                Err(_) if time.now() + RETRY < end => executor::sleep(RETRY).await,
                Err(obstacle) => {
                    self.count(planned, |stats| *stats.obstacles.entry(obstacle).or_default() += 1);
                    return Ok(());
                }
            }
        };
        let (name, effect): (Text, _) = (injector::name(planned, &targets).into(), planned.fault.effect());
        self.on.lock().insert(name.clone(), harm.clone());
        self.recorder.record(Event::Fault { fault: name.clone(), on: true, is_harmless: false });
        self.machines.lock().cut(&harm.cuts, true)?;
        targets.iter().try_for_each(|target| begin(effect, *target, planned.seed, &mut *self.machines.lock()))?;
        time.sleep_until(end).await;
        self.machines.lock().cut(&harm.cuts, false)?;
        targets.iter().try_for_each(|target| finish(effect, *target, &mut *self.machines.lock()))?;
        self.on.lock().remove(&name);
        self.recorder.record(Event::Fault { fault: name, on: false, is_harmless: false });
        self.count(planned, |stats| {
            stats.injected += 1;
            stats.effective += 1;
            stats.effects += targets.len() as u64;
        });
        Ok(())
    }

    /// Chooses the targets of a fault, and returns them with the fault's effect on them. The error says why the fault
    /// cannot be injected now.
    fn choose(&self, planned: &PlannedFault) -> Result<(Vec<NodeNumber>, Harm), String> {
        let (on, all) = (self.on.lock(), numbers(self.nodes));
        let works =
            |node: &NodeNumber| self.machines.lock().runs(*node) && !on.values().any(|it| it.disabled.contains(node));
        let running = all.iter().copied().filter(works).collect();
        let candidates = Candidates { running, leader: self.recorder.leader(), ..Candidates::default() };
        let targets = planned.target.choose(&candidates, planned.order);
        if targets.is_empty() {
            return Err(format!("there was no target (on = {})", planned.target));
        }
        let harm = match planned.fault.cut() {
            Some(cut) => Harm { disabled: Vec::new(), cuts: cut.between_nodes(&targets, self.nodes, planned.order) },
            None => Harm { disabled: targets.clone(), cuts: Vec::new() },
        };
        let is_cut = |from, to| on.values().chain([&harm]).any(|it| it.cuts.contains(&(from, to)));
        if planned.keep_quorum && !quorum_remains(&all, |node| works(&node) && !harm.disabled.contains(&node), is_cut) {
            return Err("no quorum would have remained".into());
        }
        Ok((targets, harm))
    }

    fn count(&self, planned: &PlannedFault, count: impl FnOnce(&mut FaultStats)) {
        count(self.stats.lock().get_mut(&planned.id.name).expect("every planned fault is counted"));
    }
}

fn begin(effect: Option<Effect>, node: NodeNumber, seed: Seed, machines: &mut dyn Members) -> io::Result<()> {
    match effect {
        Some(Effect::Crash { power_loss, is_torn }) => {
            machines.kill(node, power_loss.then_some(PowerLoss { is_torn, seed: seed.child("torn", node.0 as u64) }));
        }
        Some(Effect::FailedWrites) => return machines.fail_writes(node),
        Some(Effect::Stop) => machines.ask_to_stop(node),
        Some(Effect::Pause) => machines.set_paused(node, true),
        _ => {}
    }
    Ok(())
}

fn finish(effect: Option<Effect>, node: NodeNumber, machines: &mut dyn Members) -> io::Result<()> {
    match effect {
        Some(Effect::Crash { .. } | Effect::FailedWrites | Effect::Stop) => {
            machines.kill(node, None);
            return machines.start_member(node);
        }
        Some(Effect::Pause) => machines.set_paused(node, false),
        _ => {}
    }
    Ok(())
}
