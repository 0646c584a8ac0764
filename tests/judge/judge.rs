//! The simulator as the judge of a bug that `tests/plant` has switched on.
use std::{path::Path, time::Duration};

use detcd_sim::{
    report::{RunResult, Summary},
    runner::{self, Plan},
    scenario::Scenario,
};

const SWARM_SEEDS: u64 = 24;
/// Scenarios for code that the swarm runs seldom or never. The others would triple the time for each bug that is not found.
const SCENARIOS: [&str; 5] =
    ["drill/recovery", "drill/takeover", "api/odd-requests", "mixed/overload", "mixed/large-store"];

/// The seeds never change, so that two measurements can be compared.
#[test]
#[ignore = "it is for tests/plant; without a planted bug, the sweeps show more"]
fn no_run_has_a_violation() {
    // A few seeds of the swarm come first, because they find most bugs, and the test ends at the first violation.
    let swarm = |seed| ("mixed/swarm", seed);
    let first = (1..=SWARM_SEEDS / 4).map(swarm);
    let rest = (SWARM_SEEDS / 4 + 1..=SWARM_SEEDS).map(swarm);
    for (name, seed) in first.chain(SCENARIOS.map(|name| (name, 1))).chain(rest) {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../scenarios/{name}.toml"));
        let plan = Plan::new(Scenario::load(&file).expect("it is valid"), seed);
        let summary = Summary::new(name, &plan, &runner::run(&plan, &|_| {}), Duration::ZERO);
        assert_ne!(summary.result, RunResult::Violated, "{name}, seed {seed}: {:#?}", summary.why);
    }
}
