//! The summary of a run says why the run proves nothing.
use std::time::Duration;

use detcd_engine::{
    report::{RunResult, Summary},
    runner::Plan,
};
use detcd_sim_core::{
    injector::FaultStats,
    monitor::coverage::Coverage,
    run::{Ops, Run},
    scenario::Scenario,
};

#[test]
fn a_run_in_which_no_fault_takes_effect_is_undecided() {
    let text = "claim = 'Nothing.'\nrun_ms = 60_000\nrecovery_phase_ms = 5_000\ncluster = { nodes = 1 }\n\
                expect = { acknowledged_min = 1, under_fault_min = 0, must_take_effect = [] }";
    let plan = Plan::new(Scenario::parse("test", text).unwrap(), 1);
    let stats = |effective| FaultStats {
        name: "kill".into(),
        kind: "kill".into(),
        planned: 3,
        injected: 2,
        effective,
        effects: effective,
        obstacles: [("no quorum would have remained".to_owned(), 1)].into(),
    };
    let run = |faults| Run {
        hash: 0,
        events: 0,
        simulated: Duration::ZERO,
        history: Vec::new(),
        faults,
        checkers: Vec::new(),
        ops: Ops { acknowledged: 1, ..Ops::default() },
        coverage: Coverage::default(),
        abort: None,
        guest_calls: Default::default(),
        fails_on_ext4: None,
        host_files: Vec::new(),
        spins: Vec::new(),
    };
    let verdict = |faults| {
        let summary = Summary::new("test", &plan, &run(faults), Duration::ZERO);
        (summary.result, summary.why)
    };
    assert_eq!(verdict(vec![]), (RunResult::Holds, vec![]));
    assert_eq!(verdict(vec![stats(0), stats(1)]), (RunResult::Holds, vec![]));
    let why = "(3 planned; 1 not injected, because no quorum would have remained; 2 injected without an effect)";
    assert_eq!(verdict(vec![stats(0)]), (RunResult::Undecided, vec![format!("no fault took effect: kill {why}")]));
}
