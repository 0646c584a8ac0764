//! One holder at a time.
use std::fmt::Display;

use detcd_sim_core::programs::checks;

use crate::{
    runtime::in_order,
    tally::{Check, Kind},
    world::World,
};

/// Something that only one program may do at a time, such as to lead. Clones share their state.
#[derive(Clone)]
pub struct Exclusive {
    check: Check,
    state: checks::Check,
}

/// The program that entered is inside until it drops this. The end of its process drops it, too.
#[must_use = "the program leaves when this is dropped"]
pub struct Inside {
    state: checks::Check,
    entry: checks::Entry,
    /// Orders what ends together.
    text: String,
}

impl World {
    /// Something that only one program may do at a time.
    ///
    /// A paused program is still inside. No lock keeps another program out then, so with pauses check the writes instead:
    /// [`World::fenced`].
    #[track_caller]
    pub fn exclusive(&self, name: impl Display) -> Exclusive {
        let check = self.check(Kind::Exclusive, name);
        Exclusive { state: self.inside().programs.checks().claim(checks::Kind::Exclusive, &check.name), check }
    }
}

impl Exclusive {
    /// Fails the run if another program is inside.
    pub fn enter(&self, who: impl Display) -> Inside {
        self.check.mark_run();
        let who = who.to_string();
        Inside {
            state: self.state.clone(),
            entry: self.state.enter(&who),
            text: format!("{who} leaves {}", self.check.name),
        }
    }

    /// How many times a program has entered. A test that asks judges the number itself, so it may also be 0.
    pub fn entered(&self) -> usize {
        self.check.mark_read();
        self.state.runs()
    }
}

impl Drop for Inside {
    fn drop(&mut self) {
        let state = self.state.clone();
        let entry = self.entry;
        in_order(std::mem::take(&mut self.text), move || state.leave(entry));
    }
}
