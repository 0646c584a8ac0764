//! Nothing is applied twice.
use std::fmt::Display;

use detcd_sim_core::programs::checks;

use crate::{
    tally::{Check, Kind},
    world::World,
};

/// Orders, payments or messages, each of which may take effect once. Clones share their state.
#[derive(Clone)]
pub struct Applied {
    check: Check,
    state: checks::Check,
}

impl World {
    /// Things of which none may be applied twice.
    #[track_caller]
    pub fn applied(&self, name: impl Display) -> Applied {
        let check = self.check(Kind::Applied, name);
        Applied { state: self.inside().programs.checks().claim(checks::Kind::Applied, &check.name), check }
    }
}

impl Applied {
    /// Call it where the thing takes effect. Fails the run if it has taken effect before.
    pub fn apply(&self, who: impl Display, what: impl Display) {
        self.check.mark_run();
        self.state.apply(&who.to_string(), &what.to_string());
    }

    /// How many were applied. A test that asks judges the number itself, so it may also be 0.
    pub fn count(&self) -> usize {
        self.check.mark_read();
        self.state.applied()
    }
}
