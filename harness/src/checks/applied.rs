//! Nothing is applied twice.
use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::{
    tally::{Check, Kind},
    world::World,
};

/// Orders, payments or messages, each of which may take effect once. Clones share their state.
#[derive(Clone)]
pub struct Applied {
    world: World,
    check: Check,
    /// For each, the program that applied it and the time.
    done: Arc<Mutex<BTreeMap<String, (String, Duration)>>>,
}

impl World {
    /// Things of which none may be applied twice.
    #[track_caller]
    pub fn applied(&self, name: impl Display) -> Applied {
        Applied { world: self.clone(), check: self.check(Kind::Applied, name), done: Arc::default() }
    }
}

impl Applied {
    /// Call it where the thing takes effect. Fails the run if it has taken effect before.
    pub fn apply(&self, who: impl Display, what: impl Display) {
        self.check.mark_run();
        let who = who.to_string();
        let what = what.to_string();
        let now = self.world.now();
        self.world.note(&who, format_args!("applies {} {what}", self.check.name));
        let before = self.done.lock().insert(what.clone(), (who.clone(), now));
        if let Some((other, at)) = before {
            let name = &self.check.name;
            self.world.fail(format_args!("{name}: {who} applies {what} again, which {other} applied at {at:.3?}"));
        }
    }

    /// How many were applied. A test that asks judges the number itself, so it may also be 0.
    pub fn count(&self) -> usize {
        self.check.mark_read();
        self.done.lock().len()
    }
}
