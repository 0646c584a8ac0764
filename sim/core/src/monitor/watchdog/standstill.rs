//! Decides when to abort a simulation because simulated time has stopped advancing.
//!
//! A guest is never blamed here, because a busy host must not make a correct program fail. Its simulated kernel judges
//! it by its CPU time.
use std::{collections::BTreeMap, fs, path::PathBuf, time::Duration};

use super::{Abort, AbortKind};

/// A run counts as hung if simulated time does not advance for this much real time, while no guest runs. The time in
/// which the process waits for a core does not count.
const HANG_TIMEOUT: Duration = Duration::from_secs(30);
/// The real time after which the run is aborted if a guest makes no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(600);

/// The real time that has been spent since simulated time last advanced.
#[derive(Default)]
pub struct Standstill {
    in_simulator: Duration,
    in_guest: Duration,
    /// The result of [`waits_for_cores`] when the standstill began.
    first_waits: Option<BTreeMap<PathBuf, Duration>>,
}

/// Returns how long each thread of this process has waited for a core. See `sched-stats.rst` in Linux.
fn waits_for_cores() -> BTreeMap<PathBuf, Duration> {
    let wait = |thread: PathBuf| {
        let ns = fs::read_to_string(thread.join("schedstat")).ok()?.split(' ').nth(1)?.parse().ok()?;
        Some((thread, Duration::from_nanos(ns)))
    };
    fs::read_dir("/proc/self/task").into_iter().flatten().flatten().filter_map(|thread| wait(thread.path())).collect()
}

impl Standstill {
    /// Adds real time in which no guest ran. Returns an abort if the run now counts as hung. `place` is the prefix of
    /// the abort's message.
    pub fn add_simulator(&mut self, real: Duration, place: &str) -> Option<Abort> {
        self.in_simulator += real;
        let first_waits = self.first_waits.get_or_insert_with(waits_for_cores);
        let starved = || {
            let waits = waits_for_cores().into_iter();
            waits.filter_map(|(thread, wait)| wait.checked_sub(*first_waits.get(&thread)?)).max().unwrap_or_default()
        };
        (self.in_simulator >= HANG_TIMEOUT && self.in_simulator >= HANG_TIMEOUT + starved()).then(|| Abort {
            kind: AbortKind::Hang,
            text: format!("{place}simulated time stood still for {} seconds", HANG_TIMEOUT.as_secs()),
        })
    }

    /// Adds real time in which this guest ran, and returns an abort if the simulator has waited for too long.
    pub fn add_guest(&mut self, real: Duration, guest: &str) -> Option<Abort> {
        self.in_guest += real;
        (self.in_guest >= STALL_TIMEOUT).then(|| {
            let text = format!(
                "the simulator has waited {} real seconds for {guest}. Run it again on a less busy computer. If that \
                 does not help, the simulator is stuck; please report that",
                STALL_TIMEOUT.as_secs()
            );
            Abort { kind: AbortKind::Stall, text }
        })
    }
}
