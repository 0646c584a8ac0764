//! Which panics abort a run.
use std::panic;

use detcd_sim_core::monitor::watchdog::{AbortKind, ignore_panics, simulate};

#[test]
fn a_panic_that_is_caught_fails_the_run() {
    let abort = |simulation: fn()| simulate(1, move || async move { simulation() }, &|_| {}).abort;
    let caught = abort(|| drop(panic::catch_unwind(|| panic!("it is caught"))));
    assert!(caught.is_some_and(|abort| abort.kind == AbortKind::Panic && abort.text.starts_with("it is caught")));
    assert_eq!(abort(|| ignore_panics(|| panic!("a destructor"))), None);
}
