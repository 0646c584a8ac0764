//! A timer. It is the object of `timerfd_create(2)`, and also drives the timers that send signals.
use std::cell::Cell;

use super::Object;
use crate::linux::{
    abi::{Answer, bits_if, ensure},
    clock::{Clock, ClockKind, Deadline},
    wait::{Events, READABLE, WaitQueue},
};

pub struct Timer {
    pub clock: ClockKind,
    /// The next expiration, if the timer is armed.
    pub next: Cell<Option<Deadline>>,
    /// The period of the timer, or 0 if it expires only once.
    pub interval_ns: Cell<u64>,
    /// The number of expirations that have not been reported.
    pub expirations: Cell<u64>,
    queue: WaitQueue,
}

impl Timer {
    pub fn new(clock: ClockKind) -> Timer {
        Timer { clock, next: None.into(), interval_ns: 0.into(), expirations: 0.into(), queue: WaitQueue::default() }
    }

    /// Counts the expirations that are due, and returns whether there were any. `cpu_ns` is the current value of the
    /// process's CPU clock.
    pub fn advance(&self, clock: &Clock, cpu_ns: u64) -> bool {
        let Some(due) = self.next.get() else { return false };
        let Some(late_ns) = clock.read(due.clock, cpu_ns).checked_sub(due.ns) else { return false };
        let interval_ns = self.interval_ns.get();
        let times = 1 + late_ns.checked_div(interval_ns).unwrap_or(0);
        self.next.set((interval_ns > 0).then(|| Deadline { ns: due.ns.saturating_add(times * interval_ns), ..due }));
        self.expirations.update(|expirations| expirations + times);
        self.queue.wake(READABLE);
        true
    }
}

impl Object for Timer {
    fn read(&self, len: usize) -> Answer<Vec<u8>> {
        ensure(len >= size_of::<u64>(), libc::EINVAL)?;
        ensure(self.expirations.get() > 0, libc::EAGAIN)?;
        Ok(self.expirations.take().to_le_bytes().into())
    }

    fn events(&self) -> Events {
        bits_if(self.expirations.get() > 0, READABLE)
    }

    fn queue(&self) -> Option<&WaitQueue> {
        Some(&self.queue)
    }
}
