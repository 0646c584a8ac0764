//! Nothing is applied twice.
use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::world::World;

/// Orders, payments or messages, each of which may take effect once. Clones share their state.
#[derive(Clone)]
pub struct Applied {
    world: World,
    name: Arc<str>,
    /// For each, the program that applied it and the time.
    done: Arc<Mutex<BTreeMap<String, (String, Duration)>>>,
}

impl World {
    /// Things of which none may be applied twice.
    pub fn applied(&self, name: impl Display) -> Applied {
        Applied { world: self.clone(), name: name.to_string().into(), done: Arc::default() }
    }
}

impl Applied {
    /// Call it where the thing takes effect. Fails the run if it has taken effect before.
    pub fn apply(&self, who: impl Display, what: impl Display) {
        let who = who.to_string();
        let what = what.to_string();
        let now = self.world.now();
        self.world.note(&who, format_args!("applies {} {what}", self.name));
        let before = self.done.lock().insert(what.clone(), (who.clone(), now));
        if let Some((other, at)) = before {
            let name = &self.name;
            self.world.fail(format_args!("{name}: {who} applies {what} again, which {other} applied at {at:.3?}"));
        }
    }

    /// How many were applied.
    pub fn count(&self) -> usize {
        self.done.lock().len()
    }
}
