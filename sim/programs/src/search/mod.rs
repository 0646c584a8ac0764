//! Completes a scenario with `[search]` or `[compare]`. Both need a *survey*, which is what two runs without faults
//! have shown. The caller makes these runs, so the search does not depend on the runner.
//!
//! The seed chooses the faults from the list in `faults.rs`, to which `stores.rs` adds the faults for programs that
//! store data themselves, and `pods.rs` those for pods. `chosen.rs` turns them into entries of the scenario, so the
//! run and its repro file are ordinary ones.
mod chosen;
mod faults;
mod pods;
mod stores;
mod survey;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use detcd_sim_core::scenario::{Scenario, programs::KubernetesOptions};
use detcd_world::seed::Seed;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

pub use self::survey::{COMMAND, CalmRun, Runner};
use self::{chosen::Faults, survey::Survey};
use crate::oracle::Reference;

/// The remainder of a seed by this number chooses the faults. It is the same for the seeds of every day.
const POSITIONS: u64 = 1_000_000;

/// What a search or a comparison contributes to the plan of a run.
pub struct Searched {
    /// The scenario, with the chosen faults in place of its search.
    pub scenario: Scenario,
    /// The runs without faults that the run is compared with, or the reason why there are none.
    pub reference: Result<Arc<Reference>, String>,
    /// Set if a search has chosen the faults.
    pub choice: Option<Choice>,
    /// The reason why the search cannot work, if it cannot.
    pub failure: Option<String>,
}

/// Says which of the faults of a search a run has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    /// The position in the search's list, counted from 1. A position after the list stands for a mixture, and 0 for no
    /// fault.
    pub position: u64,
    /// The length of the list.
    pub faults: u64,
}

impl Choice {
    /// Returns how far the run's seed lies above the seed of its world. The single faults of one list all have the
    /// world of its run without faults, so their runs can branch from one simulation. A mixture has a world of its own.
    pub fn offset(self) -> u64 {
        if self.position <= self.faults { self.position } else { 0 }
    }
}

/// Makes the survey, and chooses the faults of this seed. Returns `None` if the scenario needs no survey.
pub fn choose(scenario: &Scenario, seed: u64, run: Runner) -> Option<Searched> {
    if scenario.programs.compare.is_none() && scenario.programs.search.is_none() {
        return None;
    }
    Some(match Survey::of(scenario, run) {
        Ok(survey) => choose_by(scenario, survey, seed),
        Err(why) => {
            let scenario = with_faults(scenario, None);
            Searched { scenario, reference: Err(why.clone()), choice: None, failure: Some(why) }
        }
    })
}

fn choose_by(scenario: &Scenario, survey: Survey, seed: u64) -> Searched {
    if scenario.programs.search.is_none() {
        let reference = Ok(Arc::new(survey.reference));
        return Searched { scenario: scenario.clone(), reference, choice: None, failure: None };
    }
    let list = faults::list(scenario, &survey.places);
    let position = seed % POSITIONS;
    let faults = match position.checked_sub(1).map(|index| list.get(index as usize)) {
        None => Faults::default(),
        Some(Some(faults)) => faults.clone(),
        Some(None) => faults::mixture(scenario, &survey.places, &list, Seed(seed).child("mixture", 0)),
    };
    let failure = obstacle(scenario, &survey, &list);
    let choice = Choice { position, faults: list.len() as u64 };
    let mut scenario = scenario.clone();
    // Runs that share their world must not also share their luck, such as what a power loss takes.
    scenario.programs.fault_seed = Some(seed & i64::MAX as u64).filter(|_| choice.offset() > 0);
    Searched {
        scenario: with_faults(&scenario, Some(&faults)),
        reference: failure.clone().map_or(Ok(Arc::new(survey.reference)), Err),
        choice: Some(choice),
        failure,
    }
}

const NO_PLACES: &str = "the search has found no place for a fault, because without faults the programs make no call \
    to etcd, write no object of Kubernetes, and keep no data of their own. `run --seed 0 --log programs=info` shows \
    what they print";

const IDLE: &str = "the programs may not have done their work, because without faults they change only the objects \
    that the steps have applied. If that is all their work, add a check that confirms its result";

const IDLE_AFTER_SETUP: &str = "the faults would meet no work, because after the set-up the programs change only the \
    objects that the steps have applied. Give `at_ms` to the step that starts the work, which ends the set-up before it. \
    If the programs have no other work, add a check that confirms their result";

/// An operator whose handlers all fail may still write to the object that it handles, as kopf does to store the error.
fn is_idle(scenario: &Scenario, survey: &Survey) -> bool {
    let programs = &scenario.programs;
    let has_checks = !programs.key_checks.is_empty() || !programs.patterns.is_empty();
    let has_steps = programs.kubernetes.as_ref().is_some_and(|kubernetes| !kubernetes.steps.is_empty());
    let has_tests = programs.kubernetes.iter().any(KubernetesOptions::has_tests);
    has_steps && !survey.activity.has_own_keys && !survey.activity.has_history && !has_checks && !has_tests
}

fn with_activity(why: &str, Survey { activity, .. }: &Survey) -> String {
    if activity.is_empty() { why.into() } else { format!("{why}\n{activity}") }
}

/// Returns the reason why a search with this list of faults would prove nothing.
fn obstacle(scenario: &Scenario, survey: &Survey, list: &[Faults]) -> Option<String> {
    let is_searched = |name| scenario.programs.search.iter().any(|search| search.on.contains(name));
    let mut needs_leader = scenario.programs.all.iter().filter(|it| it.leader.is_some() && is_searched(&it.name));
    match needs_leader.find(|program| !survey.with_leader.contains(&program.name)) {
        Some(program) => Some(format!(
            "without faults, the pattern `leader` of {} finds no leader. It must match a printed line, and a group \
             in it must capture the host name or the address of a machine",
            program.name
        )),
        None if list.is_empty() => Some(with_activity(NO_PLACES, survey)),
        None if scenario.programs.has_setup_steps() => {
            is_idle(scenario, survey).then(|| with_activity(IDLE_AFTER_SETUP, survey))
        }
        None => is_idle(scenario, survey).then(|| with_activity(IDLE, survey)),
    }
}

/// Says what the programs do without faults. Returns `None` if there is nothing to say, or if those runs do not hold.
pub fn activity(scenario: &Scenario, run: Runner) -> Option<String> {
    Survey::of(scenario, run).ok().filter(|it| !it.activity.is_empty()).map(|survey| survey.activity.to_string())
}

/// Says what the programs do without faults, and lists the faults of a search, each with its seed.
///
/// # Errors
/// Fails if a run without faults does not hold, or shows no place for a fault or no leader.
pub fn describe(scenario: &Scenario, run: Runner) -> Result<String, String> {
    let survey = Survey::of(scenario, run)?;
    let list = faults::list(scenario, &survey.places);
    if let Some(why) = obstacle(scenario, &survey, &list) {
        return Err(why);
    }
    let lines = (1..).zip(&list).map(|(seed, faults)| format!("{seed:>4}  {faults}\n"));
    let activity = (!survey.activity.is_empty()).then(|| format!("{}\n", survey.activity));
    Ok(activity
        .into_iter()
        .chain(lines)
        .chain([
            format!("The seeds from {} on inject mixtures of these faults.\n", list.len() + 1),
            estimate(&survey, list.len()),
        ])
        .collect())
}

fn estimate(Survey { time, .. }: &Survey, faults: usize) -> String {
    /// The runs of a sweep share their start, and most of them end early. That leaves about this part of each.
    const SHARE: f64 = 0.25;
    let minutes = (time.as_secs_f64() * SHARE * faults as f64 / 60.0).ceil();
    format!("A sweep of the seeds 1..{faults} takes about {minutes} min with one job.\n")
}

/// Returns the scenario without its search, and with the `chosen` faults if there are any. Its text says the same.
fn with_faults(scenario: &Scenario, chosen: Option<&Faults>) -> Scenario {
    let mut changed = scenario.clone();
    let mut table: Table = scenario.text.parse().expect("a scenario is valid TOML");
    changed.programs.search = None;
    table.remove("search");
    table.extend(scenario.programs.fault_seed.map(|seed| ("fault_seed".to_owned(), Value::Integer(seed as i64))));
    table.insert("ends_early".into(), scenario.programs.ends_early.into());
    // A search turns the comparison on, so the text has to name it once the search is gone.
    if scenario.programs.compare.is_some() {
        table.entry("compare").or_insert(Table::new().into());
    }
    if let Some(faults) = chosen {
        changed.faults = faults.entries(scenario.run_ms);
        table.insert("faults".into(), faults.to_toml());
        // In a mixture, one fault may keep the program from reaching the place of another.
        changed.expect.must_take_effect.clear();
        if let Value::Table(expect) = table.entry("expect").or_insert(Table::new().into()) {
            expect.insert("must_take_effect".into(), Value::Array(Vec::new()));
        }
    }
    Scenario { text: table.to_string(), ..changed }
}
