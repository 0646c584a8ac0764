//! Lets the two phases of a run pass: the one with faults, and the recovery phase.
use std::time::Duration;

use detcd_history::{Event, NodeNumber, Phase};
use detcd_programs::Programs;
use detcd_sim_core::{
    injector::{DormantFaults, Injector, Variants},
    monitor::recorder::Recorder,
    scenario::{Recovers, Scenario},
    workload::End,
};
use detcd_world::{cluster::Cluster, seed::Seed};

use super::plan::Plan;

/// A run that may end early looks whether it can after this time, or after an eighth of the time for which its phase
/// has lasted. A look compares all keys, which can take as long as simulating a second.
const LOOK: Duration = Duration::from_millis(500);

pub struct Phases<'a> {
    /// The plan of each variant.
    pub plans: &'a [Plan],
    pub variants: Variants,
    pub cluster: &'a Cluster,
    pub injector: &'a Injector,
    /// Set if the run has guests.
    pub dormant: Option<DormantFaults>,
    pub programs: &'a Programs,
}

/// The simulator's own clients, the checks of the last state and lasting faults go by the scenario's times.
fn may_end_early(scenario: &Scenario) -> bool {
    let list = &scenario.programs;
    let has_final_checks = list.key_checks.iter().any(|check| !check.is_always);
    list.ends_early && !list.has_clients && !has_final_checks && scenario.recovers == Recovers::All
}

impl Phases<'_> {
    /// `healed` gets the machines on which a change of the membership was not completed.
    pub async fn pass(
        self,
        faults_end: Duration,
        recorder: &Recorder,
        end: &End,
        healed: impl FnOnce(Vec<NodeNumber>),
    ) {
        let scenario = &self.plans[0].scenario;
        let time = &self.cluster.time;
        let mut fork_at = self.plans[0].fork.as_ref().filter(|fork| fork.latencies > 0).map(|fork| fork.at);
        self.wait(faults_end, &mut fork_at, || self.has_nothing_pending()).await;
        healed(self.injector.heal().await);
        let recovery_ends = time.now() + Duration::from_millis(scenario.recovery_phase_ms);
        // Calls and log entries that are in progress get some time to complete.
        let over = recovery_ends + Duration::from_millis(scenario.workload.timeout_ms);
        self.injector.inject_lasting(over + Duration::from_millis(1));
        recorder.record(Event::Phase(Phase::Recovery));
        end.set(recovery_ends);
        end.set_late(time.now() + Duration::from_millis(scenario.recovery_phase_ms / 3));
        if scenario.recovers == Recovers::Quorum {
            end.spread_clients();
        }
        // A run whose recovery phase has begun early still has its whole time, if it needs that.
        let whole = faults_end + Duration::from_millis(scenario.recovery_phase_ms + scenario.workload.timeout_ms);
        let has_recovered = || self.programs.have_recovered(time.now() >= recovery_ends) && self.has_nothing_pending();
        self.wait(over.max(whole), &mut fork_at, has_recovered).await;
    }

    /// Whether the faults are over, and the programs have done their work. If only some variants have no faults left,
    /// the simulation branches.
    fn has_nothing_pending(&self) -> bool {
        let are_over = |variant| self.dormant.as_ref().is_some_and(|dormant| dormant.are_over(variant));
        self.variants.remaining().into_iter().any(are_over)
            && self.programs.have_nothing_pending()
            && self.variants.split(are_over)
    }

    /// Waits until this time, or until `is_done` if the run may end early.
    async fn wait(&self, until: Duration, fork_at: &mut Option<Duration>, is_done: impl Fn() -> bool) {
        let time = &self.cluster.time;
        let began = time.now();
        let next_look = || time.now() + LOOK.max((time.now() - began) / 8);
        while may_end_early(&self.plans[0].scenario) && next_look() < until {
            self.sleep_until(next_look(), fork_at).await;
            if is_done() {
                return;
            }
        }
        self.sleep_until(until, fork_at).await;
    }

    /// Sleeps until this time. If the run's fork comes earlier, switches to the fork's message latencies at the time of
    /// the fork.
    async fn sleep_until(&self, until: Duration, fork_at: &mut Option<Duration>) {
        let time = &self.cluster.time;
        if let Some(at) = fork_at.take_if(|at| *at < until) {
            time.sleep_until(at).await;
            let fork = self.plans[self.variants.separate()].fork.as_ref().expect("all variants have this fork");
            self.cluster.net.draw_latencies(Seed(fork.latencies).child("fork", 0));
        }
        time.sleep_until(until).await;
    }
}
