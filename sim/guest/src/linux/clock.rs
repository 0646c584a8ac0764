//! The clocks of a machine. See `clock_gettime(2)`.
use super::abi::{Answer, Errno};
use crate::Machine;

pub const SECOND_NS: u64 = 1_000_000_000;
/// The clock tick in which `times(2)` and `/proc` count.
pub const TICK_NS: u64 = 10_000_000;
/// The simulated time that one read of the clock, or one system call, takes. Computing takes no simulated time.
pub const STEP_NS: u64 = 1_000;
/// The value of the monotonic clock when a run begins. It is not 0, because programs use 0 to mean "never".
const UPTIME_NS: u64 = 1_000 * SECOND_NS;

#[derive(Default)]
pub struct Clock {
    /// The guest's monotonic time. It is ahead of the simulator's clock while the guest is busy.
    pub now_ns: u64,
    /// The wall time minus the monotonic time, modulo 2^64.
    pub wall_offset_ns: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockKind {
    Monotonic,
    Wall,
    /// The time for which a process was busy.
    Cpu,
}

/// A time on one of the clocks. A deadline on the wall clock follows that clock's jumps.
#[derive(Debug, Clone, Copy)]
pub struct Deadline {
    pub clock: ClockKind,
    pub ns: u64,
}

impl Clock {
    /// Updates the guest's clock from the simulator's clocks. Returns the simulator's monotonic time.
    pub fn follow(&mut self, machine: &dyn Machine) -> u64 {
        let clocks = machine.clocks();
        let monotonic_ns = UPTIME_NS + clocks.monotonic.as_nanos() as u64;
        self.now_ns = self.now_ns.max(monotonic_ns);
        self.wall_offset_ns = (clocks.wall.as_nanos() as u64).wrapping_sub(monotonic_ns);
        monotonic_ns
    }

    pub fn wall_ns(&self) -> u64 {
        self.now_ns.wrapping_add(self.wall_offset_ns)
    }

    /// Reads a clock. `cpu_ns` is the calling process's CPU time, which is the value of the CPU clock.
    pub fn read(&self, clock: ClockKind, cpu_ns: u64) -> u64 {
        match clock {
            ClockKind::Monotonic => self.now_ns,
            ClockKind::Wall => self.wall_ns(),
            ClockKind::Cpu => cpu_ns,
        }
    }

    /// Returns the time until `deadline`, or 0 if it has passed. `cpu_ns` is the current value of the CPU clock.
    pub fn left_ns(&self, deadline: Deadline, cpu_ns: u64) -> u64 {
        deadline.ns.saturating_sub(self.read(deadline.clock, cpu_ns))
    }
}

impl ClockKind {
    /// Returns the clock with this id. Negative ids stand for the CPU time of a particular thread or process.
    pub fn of(id: i32) -> Answer<ClockKind> {
        match id {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE | libc::CLOCK_TAI => Ok(ClockKind::Wall),
            libc::CLOCK_MONOTONIC | libc::CLOCK_MONOTONIC_RAW | libc::CLOCK_MONOTONIC_COARSE | libc::CLOCK_BOOTTIME => {
                Ok(ClockKind::Monotonic)
            }
            ..0 | libc::CLOCK_PROCESS_CPUTIME_ID | libc::CLOCK_THREAD_CPUTIME_ID => Ok(ClockKind::Cpu),
            _ => Err(Errno(libc::EINVAL)),
        }
    }
}

/// Selects `struct timespec` or `struct timeval`. The discriminant is the unit of the sub-second field, in nanoseconds.
#[derive(Debug, Clone, Copy)]
pub enum TimeFormat {
    Timespec = 1,
    Timeval = 1_000,
}

impl TimeFormat {
    pub fn encode(self, ns: u64) -> [i64; 2] {
        [ns / SECOND_NS, ns % SECOND_NS / self as u64].map(u64::cast_signed)
    }

    /// Returns the time in nanoseconds. The seconds are capped at 2^33, so that sums do not overflow.
    pub fn decode(self, [seconds, fraction]: [i64; 2]) -> Answer<u64> {
        if seconds < 0 || fraction as u64 >= SECOND_NS / self as u64 {
            return Err(Errno(libc::EINVAL));
        }
        Ok((seconds as u64).min(1 << 33) * SECOND_NS + fraction as u64 * self as u64)
    }
}
