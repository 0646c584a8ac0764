//! One holder at a time.
use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::{
    tally::{Check, Kind},
    world::World,
};

/// Something that only one program may do at a time, such as to lead. Clones share their state.
#[derive(Clone)]
pub struct Exclusive {
    world: World,
    check: Check,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The programs that are inside, by the number of their entry, and since when.
    inside: BTreeMap<usize, (String, Duration)>,
    entered: usize,
}

/// The program that entered is inside until it drops this. The end of its process drops it, too.
#[must_use = "the program leaves when this is dropped"]
pub struct Inside {
    thing: Exclusive,
    number: usize,
}

impl World {
    /// Something that only one program may do at a time.
    ///
    /// A paused program is still inside. No lock keeps another program out then, so with pauses check the writes instead:
    /// [`World::fenced`].
    #[track_caller]
    pub fn exclusive(&self, name: impl Display) -> Exclusive {
        Exclusive { world: self.clone(), check: self.check(Kind::Exclusive, name), state: Arc::default() }
    }
}

impl Exclusive {
    /// Fails the run if another program is inside.
    pub fn enter(&self, who: impl Display) -> Inside {
        self.check.mark_run();
        let who = who.to_string();
        let now = self.world.now();
        self.world.note(&who, format_args!("enters {}", self.check.name));
        let mut state = self.state.lock();
        if let Some((other, since)) = state.inside.values().next() {
            let name = &self.check.name;
            let why = format!("{name}: {who} enters while {other} is inside, which entered at {since:.3?}");
            self.world.fail(why);
        }
        state.entered += 1;
        let number = state.entered;
        state.inside.insert(number, (who, now));
        Inside { thing: self.clone(), number }
    }

    /// How many times a program has entered. A test that asks judges the number itself, so it may also be 0.
    pub fn entered(&self) -> usize {
        self.check.mark_read();
        self.state.lock().entered
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        let Exclusive { world, check, state } = &self.thing;
        let left = state.lock().inside.remove(&self.number);
        if let Some((who, _)) = left {
            world.note(who, format_args!("leaves {}", check.name));
        }
    }
}
