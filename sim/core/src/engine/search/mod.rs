//! Makes the plan of a scenario with `[search]` or `[compare]`. Both need a *survey*, which is what two runs without
//! faults have shown.
//!
//! The seed chooses the faults from the list in `faults.rs`, to which `stores.rs` adds the faults for programs that
//! store data themselves. They are then written into the scenario, so the run and its repro file are ordinary ones.
mod attack;
mod faults;
mod stores;
mod survey;

use std::sync::Arc;

use detcd_world::seed::Seed;
use toml::{Table, Value};

use self::attack::Attack;
pub use self::survey::{CACHE, Survey};
use super::runner::{Choice, Plan};
use crate::scenario::Scenario;

/// The remainder of a seed by this number chooses the faults. It is the same for the seeds of every day.
const POSITIONS: u64 = 1_000_000;

/// Like [`Plan::new`], but first makes a survey if the scenario needs one.
pub fn plan(scenario: Scenario, seed: u64) -> Plan {
    if scenario.programs.compare.is_none() && scenario.programs.search.is_none() {
        return Plan::new(scenario, seed);
    }
    let survey = match Survey::of(&scenario) {
        Ok(survey) => survey,
        Err(why) => {
            let plan = Plan::new(with_faults(&scenario, None), seed);
            return Plan { search_failure: Some(why.clone()), reference: Err(why), ..plan };
        }
    };
    let list = scenario.programs.search.as_ref().map(|_| faults::list(&scenario, &survey.places));
    let search_failure = list.as_ref().and_then(|list| obstacle(&scenario, &survey, list));
    let reference = Ok(Arc::new(survey.reference));
    let Some(list) = list else { return Plan { reference, ..Plan::new(scenario, seed) } };
    let position = seed % POSITIONS;
    let attack = match position.checked_sub(1).map(|index| list.get(index as usize)) {
        None => Attack::default(),
        Some(Some(attack)) => attack.clone(),
        Some(None) => faults::mixture(&scenario, &survey.places, &list, Seed(seed).child("mixture", 0)),
    };
    let reference = search_failure.clone().map_or(reference, Err);
    let choice = Some(Choice { position, faults: list.len() as u64 });
    Plan { reference, choice, search_failure, ..Plan::new(with_faults(&scenario, Some(attack)), seed) }
}

const NO_PLACES: &str = "the search has found no place for a fault, because without faults the programs make no call \
    to etcd, write no object of Kubernetes, and keep no data of their own. `run --seed 0 --log programs=info` shows what they print";

/// Returns the reason why a search with this list of faults would prove nothing.
fn obstacle(scenario: &Scenario, survey: &Survey, list: &[Attack]) -> Option<String> {
    let is_searched = |name| scenario.programs.search.iter().any(|search| search.on.contains(name));
    let mut needs_leader = scenario.programs.all.iter().filter(|it| it.leader.is_some() && is_searched(&it.name));
    match needs_leader.find(|program| !survey.with_leader.contains(&program.name)) {
        Some(program) => Some(format!(
            "without faults, the pattern `leader` of {} finds no leader. It must match a printed line, and a group in it \
             must capture the host name or the address of a machine",
            program.name
        )),
        None => list.is_empty().then(|| NO_PLACES.into()),
    }
}

/// Lists the faults of a search, each with its seed.
///
/// # Errors
/// Fails if a run without faults does not hold, or shows no place for a fault or no leader.
pub fn describe(scenario: &Scenario) -> Result<String, String> {
    let survey = Survey::of(scenario)?;
    let list = faults::list(scenario, &survey.places);
    if let Some(why) = obstacle(scenario, &survey, &list) {
        return Err(why);
    }
    let lines = (1..).zip(&list).map(|(seed, attack)| format!("{seed:>4}  {attack}\n"));
    Ok(lines.chain([format!("The seeds from {} on inject mixtures of these faults.\n", list.len() + 1)]).collect())
}

/// Returns the scenario without its search, and with the faults of `attack` if there is one.
fn with_faults(scenario: &Scenario, attack: Option<Attack>) -> Scenario {
    let mut table: Table = scenario.text.parse().expect("a scenario is valid TOML");
    table.remove("search");
    if scenario.programs.compare.is_some() {
        table.entry("compare").or_insert(Table::new().into());
    }
    if let Some(attack) = attack {
        table.insert("faults".into(), attack.into_entries());
        // In a mixture, one fault may keep the program from reaching the place of another.
        if let Value::Table(expect) = table.entry("expect").or_insert(Table::new().into()) {
            expect.insert("must_take_effect".into(), Value::Array(Vec::new()));
        }
    }
    let mut changed = Scenario::parse("search", &table.to_string()).expect("a search chooses valid faults");
    changed.programs.own_folder.clone_from(&scenario.programs.own_folder);
    changed
}
