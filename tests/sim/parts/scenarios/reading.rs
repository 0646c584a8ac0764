//! Valid scenarios are read as they were written, and all scenario files are valid.
use detcd_sim_core::{
    fields::Span,
    scenario::{Bounds, Link, Scenario, Timing},
};

use super::{STANDARD, all_scenarios};

#[test]
fn only_the_claim_is_required() {
    let scenario = Scenario::parse("x.toml", "claim = \"It holds.\"").unwrap();
    assert_eq!(scenario.network.clients, scenario.network.nodes);
    assert_eq!((scenario.expect.acknowledged_min, scenario.expect.under_fault_min), (2_000, 0));
    assert_eq!(
        scenario.bounds,
        Bounds { recovery_ms: scenario.recovery_phase_ms, latency_ms: 500, failed_calls: None, is_exact: false }
    );
}

#[test]
fn numbers_ranges_and_names_are_read() {
    let text = r#"
        claim = "It holds."
        network = { loss_percent = 0.25, clients = { latency_us_min = 5 } }
        faults = [
            { kind = "kill", every_ms = 9_000, duration_ms = [10, 20] },
            { kind = "loss", name = "half", on = "n2", at_ms = [5], duration_ms = 1, percent = [0, 50.5], links = "all" },
        ]
        expect.must_take_effect = ["half"]
    "#;
    let scenario = Scenario::parse("x.toml", text).unwrap();
    assert_eq!(scenario.network.nodes.loss_ppm, 2_500);
    assert_eq!(scenario.network.clients, Link { latency_us_min: 5, ..scenario.network.nodes });
    assert_eq!((scenario.expect.under_fault_min, scenario.expect.must_take_effect), (100, vec!["half".to_owned()]));
    let [kill, loss] = &scenario.faults[..] else { panic!("there are two") };
    assert_eq!((kill.name.as_str(), kill.duration_ms, kill.keep_quorum), ("kill", Span { min: 10, max: 20 }, true));
    assert_eq!(loss.timing, Timing::At(vec![5]));
    insta::assert_debug_snapshot!(loss.fault, @r"
    Loss {
        links: All,
        ppm: Span {
            min: 0,
            max: 505000,
        },
    }
    ");
}

#[test]
fn the_claim_of_each_of_our_scenarios_is_one_sentence() {
    for (name, Scenario { claim, .. }) in all_scenarios() {
        assert!(claim.ends_with('.') && !claim.contains(['!', '?']) && !claim.contains(". "), "{name}: {claim}");
    }
}

#[test]
fn all_scenario_files_are_valid() {
    let names: Vec<_> = all_scenarios().into_iter().map(|(name, _)| name).collect();
    for name in STANDARD {
        assert!(names.iter().any(|other| other == name), "{name} is missing");
    }
}
