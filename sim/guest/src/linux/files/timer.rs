//! A timerfd. See `timerfd_create(2)`.

pub struct Timer {
    pub clock: i32,
    /// The next expiration, on the monotonic clock. `None` if the timer is not armed.
    pub next_ns: Option<u64>,
    /// The period of the timer, or 0 if it expires only once.
    pub interval_ns: u64,
    /// The number of expirations since the last read.
    pub expirations: u64,
    pub edges: u64,
}

impl Timer {
    pub fn new(clock: i32) -> Timer {
        Timer { clock, next_ns: None, interval_ns: 0, expirations: 0, edges: 0 }
    }

    /// Advances the timer to this time, and returns whether it has expired.
    pub fn refresh(&mut self, now_ns: u64) -> bool {
        let Some(due_ns) = self.next_ns.take_if(|next_ns| *next_ns <= now_ns) else { return false };
        let times = 1 + (now_ns - due_ns).checked_div(self.interval_ns).unwrap_or(0);
        self.next_ns = (self.interval_ns > 0).then(|| due_ns.saturating_add(times * self.interval_ns));
        self.expirations += times;
        self.edges += 1;
        true
    }
}
