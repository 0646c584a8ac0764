//! Tells whether a run with faults has caught up with the runs without faults, so that it can end early.
//!
//! These tests are stricter than the comparison at the end. A run that fails them only goes on for its whole time.
use super::{outcome::Outcome, reference::Reference};

/// The recovery phase lasts at least this long, so that each half of its late phase sees a lease renewed.
pub const RECOVERY_NS_MIN: u64 = 10_000_000_000;

impl Reference {
    /// Whether the runs without faults change no key any more after this time, up to their recovery phase.
    pub fn is_settled_at(&self, at_ns: u64) -> bool {
        !self.0.iter().any(|outcome| {
            let keys = outcome.keys.values();
            let mut times = keys.flat_map(|key| key.changed.values().chain(&key.creations).chain(&key.deletions));
            times.any(|at| at_ns < *at && Some(*at) < outcome.recovery)
        })
    }

    /// Whether the keys are as they end without faults.
    pub fn has_same_keys(&self, run: &Outcome, ignored: &[String]) -> bool {
        self.compare(run, ignored).1.iter().all(|difference| difference.is_of_work)
    }

    /// Whether the programs work as they do without faults, although the recovery phase is not over yet.
    pub fn has_recovered(&self, run: &Outcome, ignored: &[String]) -> bool {
        // A lease that is no longer renewed may take the whole phase to expire.
        if run.recovery_ns() < RECOVERY_NS_MIN || run.keys.values().any(|key| key.is_leased) {
            return false;
        }
        // A program that has restarted opens its watches only when it leads again, and may then still do harm.
        let has_watches = self.0[0].programs.iter().all(|(program, work)| {
            let mut lasting = work.lasting_watches.iter();
            lasting.all(|key| run.programs.get(program).is_some_and(|own| own.lasting_watches.contains(key)))
        });
        let mut whole = run.clone();
        whole
            .programs
            .values_mut()
            .for_each(|work| work.calls.multiply(self.0[0].recovery_ns().div_ceil(run.recovery_ns())));
        has_watches && self.compare(&whole, ignored).1.is_empty()
    }
}
