//! Waits for what happens in the background. On a busy machine any process may stall, so no short time is long enough.
use std::{
    thread::sleep,
    time::{Duration, Instant},
};

/// Only a test that fails waits so long.
pub const BOUND: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// Repeats `check` until it succeeds.
///
/// # Panics
/// With its last error, after [`BOUND`].
#[track_caller]
pub fn until_ok(mut check: impl FnMut() -> Result<(), String>) {
    let begun = Instant::now();
    while let Err(why) = check() {
        assert!(begun.elapsed() < BOUND, "after {BOUND:?}: {why}");
        sleep(POLL);
    }
}

/// The same for a condition, which `what` puts in words.
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    until_ok(|| if holds() { Ok(()) } else { Err(format!("expected that {what}")) });
}
