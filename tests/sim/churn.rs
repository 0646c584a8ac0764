//! Tests that a cluster's state does not grow while its members are replaced again and again for four simulated days.
//! (`cargo sim churn` simulates a month.)
use std::process::Command;

use detcd_tests::support::binaries::simulator;

#[test]
#[cfg_attr(quick, ignore = "takes long: run cargo xtask test")]
fn a_cluster_does_not_grow_when_its_members_are_replaced() {
    let output = Command::new(simulator()).args(["churn", "--days", "4"]).output();
    let output = output.expect("the simulator starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(text.lines().count(), 5, "a title and a line for each day: {text}");
}
