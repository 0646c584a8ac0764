//! This check verifies fencing: a program that has lost a lock must not write any more.
use std::fmt::Display;

use detcd_programs::checks;

use crate::{
    coverage::{Check, Kind},
    world::World,
};

/// `Fenced` stands for a resource outside the cluster that the holder of a lock writes to, such as a file or a database
/// table.
///
/// Each write carries a fencing token, which grows whenever the lock changes hands. The revision at which the holder's
/// key was created is such a token. The run fails if two writers have the same token. Clones refer to the same
/// resource.
#[derive(Clone)]
pub struct Fenced {
    check: Check,
    state: checks::Check,
}

impl World {
    /// Creates a resource that only the newest holder of a lock may write to.
    #[track_caller]
    pub fn fenced(&self, name: impl Display) -> Fenced {
        let check = self.check(Kind::Fenced, name);
        Fenced { state: self.inside().programs.checks().claim(checks::Kind::Fenced, &check.name), check }
    }
}

impl Fenced {
    /// Writes as if the resource accepted every write. The run fails if a newer token has already written.
    pub fn write(&self, who: impl Display, token: i64) {
        self.check.mark_run();
        self.state.write(&who.to_string(), token);
    }

    /// Writes as if the resource compared the tokens itself, as in `UPDATE ... WHERE token <= $1`. Returns whether it
    /// accepted the write.
    #[must_use = "a refused write means that the lock is lost"]
    pub fn write_if_newest(&self, who: impl Display, token: i64) -> bool {
        self.check.mark_run();
        self.state.write_if_newest(&who.to_string(), token)
    }

    /// Returns the newest token that has written. A test that calls this is expected to assert on the result itself, so
    /// it may pass even if nothing was written.
    pub fn newest(&self) -> Option<i64> {
        self.check.mark_read();
        self.state.newest()
    }
}
