//! Decides when to abort a simulation because simulated time has stopped advancing.
//!
//! A guest is judged by its CPU time, because a busy host must not make a correct program fail.
use std::time::Duration;

use super::{Abort, AbortKind};

/// A run counts as hung if simulated time does not advance for this long. This is measured in real time while the
/// simulator runs, and in CPU time while a guest runs.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);
/// The real time after which the run is aborted if a guest makes no progress, but gets too little CPU time to count as
/// hung.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// The real time and the CPU time that have been spent since simulated time last advanced.
#[derive(Default)]
pub struct Standstill {
    in_simulator: Duration,
    in_guest: Duration,
    guest_cpu: Duration,
    /// The latest reading of the guest's CPU time.
    reading: Option<Duration>,
}

impl Standstill {
    /// Adds real time in which no guest ran. Returns an abort if the run now counts as hung. `place` is the prefix of
    /// the abort's message.
    pub fn add_simulator(&mut self, real: Duration, place: &str) -> Option<Abort> {
        self.in_simulator += real;
        (self.in_simulator >= HANG_TIMEOUT).then(|| Abort {
            kind: AbortKind::Hang,
            text: format!("{place}simulated time stood still for {} seconds", HANG_TIMEOUT.as_secs()),
        })
    }

    /// Adds real time in which this guest ran, and returns an abort if a time limit has been reached. `reading` is the
    /// total CPU time of the guest's processes. That total decreases when a process exits.
    pub fn add_guest(&mut self, real: Duration, guest: &str, reading: Duration) -> Option<Abort> {
        self.in_guest += real;
        self.guest_cpu += reading.saturating_sub(self.reading.replace(reading).unwrap_or(reading));
        if self.guest_cpu >= HANG_TIMEOUT {
            let text = format!(
                "{guest} has finished no system call for {} seconds of CPU time. It loops for ever, or spins for \
                 another thread, which runs only after a call; let such a loop sleep or yield",
                HANG_TIMEOUT.as_secs()
            );
            return Some(Abort { kind: AbortKind::Hang, text });
        }
        (self.in_guest >= STALL_TIMEOUT).then(|| {
            let text = format!(
                "the simulator has waited {} real seconds for {guest}, which got only {} seconds of CPU time. Run it \
                 again on a less busy computer. If that does not help, the simulator is stuck; please report that",
                STALL_TIMEOUT.as_secs(),
                self.guest_cpu.as_secs()
            );
            Abort { kind: AbortKind::Stall, text }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a guest that makes no progress and gets `cpu_ms` of CPU time per second. Returns the number of real
    /// seconds until the run is aborted, and the kind of the abort.
    fn end(cpu_ms: u64) -> Option<(u64, AbortKind)> {
        let mut standstill = Standstill::default();
        (1..1_000).find_map(|second| {
            let reading = Duration::from_millis(99_000 + second * cpu_ms);
            Some((second, standstill.add_guest(Duration::from_secs(1), "a", reading)?.kind))
        })
    }

    #[test]
    fn a_guest_is_blamed_only_for_the_cpu_time_that_it_got() {
        assert_eq!(end(1_000), Some((31, AbortKind::Hang)));
        assert_eq!(end(100), Some((301, AbortKind::Hang)));
        assert_eq!(end(10), Some((600, AbortKind::Stall)));
    }
}
