//! What every way to run a scenario shares: the settings that follow from the scenario, and the results.
//!
//! This module may use every other module.
pub mod earlier_release;
mod ops;
pub mod options;

use std::{path::PathBuf, time::Duration};

use detcd_history::Stamped;
use detcd_oracle::checkers::Verdict;

pub use self::ops::Ops;
use crate::{
    injector::FaultStats,
    monitor::{coverage::Coverage, recorder::guest_calls::GuestCalls, watchdog::Abort},
    scenario::programs::MachineSpin,
};

/// The results of a run.
pub struct Run {
    /// The hash of the run. Two runs with equal hashes behaved identically.
    pub hash: u64,
    /// The number of events in the hash.
    pub events: u64,
    pub simulated: Duration,
    pub history: Vec<Stamped>,
    pub faults: Vec<FaultStats>,
    pub checkers: Vec<(&'static str, Verdict)>,
    pub ops: Ops,
    pub coverage: Coverage,
    /// The reason why the run was aborted. A violation that a checker reports does not count as an abort.
    pub abort: Option<Abort>,
    pub guest_calls: GuestCalls,
    /// If the run has failed after a power loss under the rules of POSIX, whether it also fails under those of ext4.
    pub fails_on_ext4: Option<bool>,
    /// See [`HostFiles`](detcd_guest::HostFiles).
    pub host_files: Vec<PathBuf>,
    /// The loops of guests that this attempt has known in advance, and the one that it has found, if any.
    pub spins: Vec<MachineSpin>,
}

impl Run {
    /// Returns the reason why this checker was undecided, or `None` if it was not undecided.
    pub fn undecided(&self, checker: &str) -> Option<String> {
        self.checkers.iter().find_map(|(name, verdict)| match verdict {
            Verdict::Undecided { why } if *name == checker => Some(why.clone()),
            _ => None,
        })
    }

    /// Whether a checker has found a violation.
    pub fn has_violation(&self) -> bool {
        self.checkers.iter().any(|(_, verdict)| matches!(verdict, Verdict::Violated(_)))
    }

    /// Whether the simulation's thread still runs. If it does, it can be stopped only by exiting the process.
    pub fn is_thread_lost(&self) -> bool {
        self.abort.as_ref().is_some_and(Abort::is_thread_lost)
    }
}
