//! The fields of faults, and the rules that say which nodes are healthy and whether a quorum remains.
use detcd_history::NodeNumber;
use detcd_sim_core::{
    faults::{Targets, health::healthy, kinds, quorum::quorum_remains},
    monitor::target::numbers,
    scenario::Scenario,
};
use detcd_world::seed::Seed;
use toml::Value;

/// The fields that have no default, each with a valid value.
const REQUIRED_FIELDS: [(&str, &str); 7] = [
    ("down_ms", "[5, 500]"),
    ("up_ms", "70"),
    ("period_ms", "[30, 40]"),
    ("extra_ms", "[1, 60_000]"),
    ("percent", "[0.5, 33.3333]"),
    ("ppm", "[-7, 7]"),
    ("ms", "-3_000"),
];

#[test]
fn what_a_fault_lists_reads_back_as_the_same_fault() {
    let read = |text: &str| {
        let outcome = if text.contains("on = 'a'") { "" } else { "expect.outcome = 'refuses'" };
        let world = if text.contains("random_operators") { "fast" } else { "full" };
        let text = format!(
            "claim = 'It holds.'\nworld = '{world}'\ncluster = {{ nodes = 3, spares = 1 }}\n\
             faults = [{{ duration_ms = 1, at_ms = [5], keep_quorum = false, {text} }}]\n{outcome}"
        );
        let text = if world == "full" {
            text + "\nkubernetes = {}\nprograms = [{ name = 'a', command = ['a'], for_image = 'a' }]"
        } else {
            text
        };
        let scenario = Scenario::parse("x.toml", &text).unwrap_or_else(|error| panic!("{error}\n{text}"));
        scenario.faults[0].fault.clone()
    };
    let to_text = |fields: Vec<(&str, Value)>| -> String {
        fields.iter().map(|(name, value)| format!(", {name} = {value}")).collect()
    };
    for template in kinds() {
        let kind = template.kind();
        let on =
            if matches!(template.properties().targets, Targets::Program | Targets::Pods) { ", on = 'a'" } else { "" };
        let names: Vec<_> = template.to_toml().into_iter().map(|(name, _)| name).collect();
        let required = REQUIRED_FIELDS.iter().filter(|(name, _)| names.contains(name) && kind != "slow_fsync");
        let required: String = required.map(|(name, value)| format!(", {name} = {value}")).collect();
        let ranges = read(&format!("kind = '{kind}'{on}{required}"));
        for fault in [ranges.clone(), ranges.draw(Seed(7))] {
            let again = read(&format!("kind = '{kind}'{on}{}", to_text(fault.to_toml())));
            assert_eq!(format!("{fault:?}"), format!("{again:?}"));
        }
    }
    for (on, files) in [("on = 'a'", ""), ("on = 'any'", ", files = 'snapshots'")] {
        let fault = read(&format!("kind = 'slow_fsync', {on}{files}"));
        let again = read(&format!("kind = 'slow_fsync', {on}{}", to_text(fault.to_toml())));
        assert_eq!(format!("{fault:?}"), format!("{again:?}"));
    }
}

#[test]
fn healthy_nodes_can_all_talk_to_each_other() {
    let check = |unaffected: &[usize], divided: &[(usize, usize)], expected: &[usize]| {
        let unaffected: Vec<_> = unaffected.iter().copied().map(NodeNumber).collect();
        let is_divided = |a: NodeNumber, b: NodeNumber| divided.contains(&(a.0, b.0)) || divided.contains(&(b.0, a.0));
        let healthy: Vec<_> = healthy(&numbers(5), &unaffected, is_divided).iter().map(|node| node.0).collect();
        assert_eq!(healthy, expected);
    };
    check(&[1, 2, 3, 4, 5], &[], &[1, 2, 3, 4, 5]);
    check(&[1, 3, 5], &[], &[1, 3, 5]);
    check(&[1, 3], &[], &[]);
    check(&[1, 2, 3, 4, 5], &[(1, 2), (1, 3), (1, 4), (1, 5)], &[2, 3, 4, 5]);
    check(&[1, 2, 3, 4], &[(1, 2), (3, 4)], &[]);
}

#[test]
fn a_quorum_needs_a_majority_connected_to_one_node() {
    let all = |_| true;
    assert!(quorum_remains(&numbers(3), |node| node.0 != 2, |_, _| false));
    assert!(!quorum_remains(&numbers(3), |node| node.0 == 2, |_, _| false));
    assert!(!quorum_remains(&numbers(4), |node| node.0 > 2, |_, _| false));
    // The nodes are connected in one direction only.
    assert!(!quorum_remains(&numbers(3), all, |from, _| from.0 != 1));
    assert!(quorum_remains(&numbers(1), all, |_, _| true));
    assert!(!quorum_remains(&numbers(1), |_| false, |_, _| false));
}
