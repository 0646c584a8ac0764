//! Delta debugging removes all that a failure does not need.
use std::time::{Duration, Instant};

use detcd_engine::report::delta_debugging::minimise;

#[test]
fn only_what_is_needed_is_left() {
    let mut runs = 0;
    let ends = Instant::now() + Duration::from_secs(60);
    let left = minimise((0..100).collect(), ends, |candidates| {
        let fails = |candidate: &Vec<i32>| [17, 18, 70].iter().all(|needed| candidate.contains(needed));
        runs += candidates.len();
        candidates.iter().position(fails)
    });
    assert_eq!(left, [17, 18, 70]);
    assert!(runs < 400, "{runs}");
}
