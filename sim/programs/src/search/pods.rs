//! The faults that a search tries on pods. Each pod is killed, evicted and cut off, and loses power.
use std::collections::BTreeSet;

use detcd_sim_core::{monitor::target::Role, scenario::Scenario};

use super::chosen::{Action, Fault, On, Start};
use crate::oracle::{Places, PodPlace};

/// The time for which a pod stays down.
const DOWN_MS: u64 = 1_000;
/// The duration of a partition, and the time for which an eviction is tried.
const OUTAGE_MS: u64 = 10_000;
/// A new pod is hit this long after its start, when it is still joining its peers.
const YOUNG_MS: u64 = 1_000;

/// A pod is hit halfway through the writes of all programs, because the operator is then in the middle of its work. A
/// pod that does not run at that time is hit soon after its start.
pub(super) fn list(scenario: &Scenario, places: &Places) -> Vec<Fault> {
    let writes = places.0.values().flat_map(|places| &places.writes).map(|write| write.at_ms);
    let busy_ms =
        writes.clone().min().zip(writes.max()).map_or(scenario.run_ms / 2, |(first, last)| first.midpoint(last));
    let at = |action, on, at_ms, duration_ms: u64| {
        Fault::new(action, on, Start::At(at_ms), duration_ms.min(scenario.run_ms.saturating_sub(at_ms)))
    };
    let mut faults = Vec::new();
    for program in scenario.programs.search.iter().flat_map(|search| &search.on) {
        let pods = places.0.get(program).into_iter().flat_map(|places| &places.pods);
        let moments = Vec::from_iter(pods.filter_map(|pod| Some((&pod.target, moment(pod, busy_ms)?))));
        for (target, at_ms) in BTreeSet::from_iter(&moments) {
            let partition = Action::Partition { is_total: true };
            let actions = [
                (Action::PowerLoss, DOWN_MS),
                (Action::Kill, DOWN_MS),
                (Action::Evict, OUTAGE_MS),
                (partition, OUTAGE_MS),
            ];
            faults.extend(actions.map(|(action, duration_ms)| at(action, On::named(target), *at_ms, duration_ms)));
        }
        if moments.iter().filter(|(_, at_ms)| *at_ms == busy_ms).count() > 1 {
            faults.push(at(Action::PowerLoss, On::Program(program.clone(), Role::All), busy_ms, DOWN_MS));
        }
    }
    faults
}

/// Returns `None` for a pod that has ended during the set-up.
fn moment(pod: &PodPlace, busy_ms: u64) -> Option<u64> {
    let life = pod.started_ms..pod.ended_ms.unwrap_or(u64::MAX);
    let young_ms = (life.start + YOUNG_MS).min(life.start.midpoint(life.end));
    [busy_ms, young_ms].into_iter().find(|at_ms| life.contains(at_ms))
}
