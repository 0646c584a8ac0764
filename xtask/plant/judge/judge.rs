//! Checks whether the simulator finds a bug that `cargo xtask plant` has switched on.
use std::{env, path::Path, time::Duration};

use detcd_engine::{
    report::{RunResult, Summary},
    runner::{self, Plan},
};
use detcd_sim_core::scenario::Scenario;

/// `DETCD_RUNS` names the runs, such as `mixed/swarm#1 drill/recovery#2`. The test ends at the first violation.
#[test]
#[ignore = "it is for cargo xtask plant; without a planted bug, the sweeps show more"]
fn no_run_has_a_violation() {
    for run in env::var("DETCD_RUNS").unwrap_or_default().split_whitespace() {
        let (name, seed) = run.split_once('#').expect("a scenario and a seed");
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../../scenarios/{name}.toml"));
        let plan = Plan::new(Scenario::load(&file).expect("it is valid"), seed.parse().expect("a number"));
        let summary = Summary::new(name, &plan, &runner::run(&plan, &|_| {}), Duration::ZERO);
        assert_ne!(summary.result, RunResult::Violated, "{name}, seed {seed}: {:#?}", summary.why);
    }
}
