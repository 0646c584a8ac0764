//! This check verifies that nothing is applied twice.
use std::fmt::Display;

use detcd_programs::checks;

use crate::{
    coverage::{Check, Kind},
    world::World,
};

/// `Applied` tracks orders, payments or messages that may each take effect only once. Clones share their state.
#[derive(Clone)]
pub struct Applied {
    check: Check,
    state: checks::Check,
}

impl World {
    /// Creates a check that fails the run if anything is applied twice.
    #[track_caller]
    pub fn applied(&self, name: impl Display) -> Applied {
        let check = self.check(Kind::Applied, name);
        Applied { state: self.inside().programs.checks().claim(checks::Kind::Applied, &check.name), check }
    }
}

impl Applied {
    /// Records that `who` has applied `what`, and fails the run if it had been applied before. Call this at the place
    /// where the effect happens.
    pub fn apply(&self, who: impl Display, what: impl Display) {
        self.check.mark_run();
        self.state.apply(&who.to_string(), &what.to_string());
    }

    /// Returns how many different things were applied. A test that calls this is expected to assert on the number
    /// itself, so it may pass even if nothing was applied.
    pub fn count(&self) -> usize {
        self.check.mark_read();
        self.state.applied()
    }
}
