//! Limits the rate of one kind of log line, so that clients cannot fill the log.
use std::time::Duration;

/// The minimum average interval between two lines.
pub const PAUSE: Duration = Duration::from_secs(1);
/// The most lines that may come at once.
pub const BURST: u32 = 20;

#[derive(Default)]
pub struct LogBudget {
    /// The time at which a full burst of lines may be logged again. Each line moves it later by [`PAUSE`].
    used_until: Duration,
    /// The number of lines that were left out since the last one.
    suppressed: u64,
}

impl LogBudget {
    /// Decides whether to log a line. Returns how many were left out before it, or `None` if it is left out too.
    pub fn take(&mut self, now: Duration) -> Option<u64> {
        if self.used_until >= now + PAUSE * BURST {
            return self.suppress();
        }
        self.used_until = self.used_until.max(now) + PAUSE;
        Some(std::mem::take(&mut self.suppressed))
    }

    /// Counts a line that is left out, and returns `None`.
    pub fn suppress(&mut self) -> Option<u64> {
        self.suppressed += 1;
        None
    }
}
