//! A timerfd.

pub struct Timer {
    pub clock: i32,
    /// On the monotonic clock. `None` if it is not armed.
    pub next_ns: Option<u64>,
    /// 0 if it expires once.
    pub interval_ns: u64,
    /// Since the last read.
    pub expirations: u64,
    pub edges: u64,
}

impl Timer {
    pub fn new(clock: i32) -> Timer {
        Timer { clock, next_ns: None, interval_ns: 0, expirations: 0, edges: 0 }
    }

    /// Returns whether it has expired.
    pub fn refresh(&mut self, now_ns: u64) -> bool {
        let Some(due_ns) = self.next_ns.take_if(|next_ns| *next_ns <= now_ns) else { return false };
        let times = 1 + (now_ns - due_ns).checked_div(self.interval_ns).unwrap_or(0);
        self.next_ns = (self.interval_ns > 0).then(|| due_ns.saturating_add(times * self.interval_ns));
        self.expirations += times;
        self.edges += 1;
        true
    }
}
