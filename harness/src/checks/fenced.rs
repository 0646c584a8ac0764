//! Fencing: a program that has lost a lock must not write any more.
use std::fmt::Display;

use detcd_sim_core::programs::checks;

use crate::{
    tally::{Check, Kind},
    world::World,
};

/// Stands for something outside of the cluster that a holder of a lock writes to, such as a file or a table. Each write has a token
/// that grows whenever the lock changes hands: the revision at which the holder's key was created. Clones are the same resource.
#[derive(Clone)]
pub struct Fenced {
    check: Check,
    state: checks::Check,
}

impl World {
    /// A resource that only the newest holder of a lock may write to.
    #[track_caller]
    pub fn fenced(&self, name: impl Display) -> Fenced {
        let check = self.check(Kind::Fenced, name);
        Fenced { state: self.inside().programs.checks().claim(checks::Kind::Fenced, &check.name), check }
    }
}

impl Fenced {
    /// A resource that takes every write. The run fails if a newer token has written before.
    pub fn write(&self, who: impl Display, token: i64) {
        self.check.mark_run();
        self.state.write(&who.to_string(), token);
    }

    /// A resource that compares tokens itself, as in `UPDATE ... WHERE token <= $1`. Returns whether it took the write.
    #[must_use = "a refused write means that the lock is lost"]
    pub fn write_if_newest(&self, who: impl Display, token: i64) -> bool {
        self.check.mark_run();
        self.state.write_if_newest(&who.to_string(), token)
    }

    /// The newest token that has written. A test that asks judges the answer itself, so there may also be none.
    pub fn newest(&self) -> Option<i64> {
        self.check.mark_read();
        self.state.newest()
    }
}
