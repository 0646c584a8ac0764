//! Waits for things that happen in the background. The timeout is long, because on a busy machine any process may
//! stall.
use std::{
    thread::sleep,
    time::{Duration, Instant},
};

/// The timeout of a wait, which only a failing test reaches.
pub const BOUND: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// Repeats `check` until it succeeds.
///
/// # Panics
/// Panics with the last error of `check` if it has not succeeded after [`BOUND`].
#[track_caller]
pub fn until_ok(mut check: impl FnMut() -> Result<(), String>) {
    let begun = Instant::now();
    while let Err(why) = check() {
        assert!(begun.elapsed() < BOUND, "after {BOUND:?}: {why}");
        sleep(POLL);
    }
}

/// Waits until a condition holds, like [`until_ok`]. `what` describes the condition for the panic message.
#[track_caller]
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    until_ok(|| if holds() { Ok(()) } else { Err(format!("expected that {what}")) });
}
