//! Fencing: a program that has lost a lock must not write any more.
use std::{fmt::Display, sync::Arc};

use parking_lot::Mutex;

use crate::{
    tally::{Check, Kind},
    world::World,
};

/// Stands for something outside of the cluster that a holder of a lock writes to, such as a file or a table. Each write has a token
/// that grows whenever the lock changes hands: the revision at which the holder's key was created. Clones are the same resource.
#[derive(Clone)]
pub struct Fenced {
    world: World,
    check: Check,
    /// The newest token, and who wrote with it.
    newest: Arc<Mutex<Option<(i64, String)>>>,
}

impl World {
    /// A resource that only the newest holder of a lock may write to.
    #[track_caller]
    pub fn fenced(&self, name: impl Display) -> Fenced {
        Fenced { world: self.clone(), check: self.check(Kind::Fenced, name), newest: Arc::default() }
    }
}

impl Fenced {
    /// A resource that takes every write. The run fails if a newer token has written before.
    pub fn write(&self, who: impl Display, token: i64) {
        let name = &self.check.name;
        if let Err((newest, other)) = self.take(&who, token) {
            let why = format!("{name}: {who} writes with token {token}, after {other} has written with token {newest}");
            self.world.fail(why);
        }
    }

    /// A resource that compares tokens itself, as in `UPDATE ... WHERE token <= $1`. Returns whether it took the write.
    #[must_use = "a refused write means that the lock is lost"]
    pub fn write_if_newest(&self, who: impl Display, token: i64) -> bool {
        let result = self.take(&who, token);
        if let Err((newest, _)) = &result {
            let name = &self.check.name;
            self.world.note(name, format_args!("refuses a write of {who}: token {token} is older than {newest}"));
        }
        result.is_ok()
    }

    /// The newest token that has written. A test that asks judges the answer itself, so there may also be none.
    pub fn newest(&self) -> Option<i64> {
        self.check.mark_read();
        self.newest.lock().as_ref().map(|(token, _)| *token)
    }

    /// Only the first write with a token is noted, because there may be thousands.
    fn take(&self, who: &impl Display, token: i64) -> Result<(), (i64, String)> {
        self.check.mark_run();
        let mut newest = self.newest.lock();
        match &*newest {
            Some(other) if other.0 > token => return Err(other.clone()),
            Some(other) if other.0 == token => return Ok(()),
            _ => *newest = Some((token, who.to_string())),
        }
        self.world.note(who, format_args!("writes to {} with token {token}", self.check.name));
        Ok(())
    }
}
