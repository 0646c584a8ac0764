//! This check verifies that a lock has one holder at a time.
use std::fmt::Display;

use detcd_programs::checks;

use crate::{
    coverage::{Check, Kind},
    runtime::in_order,
    world::World,
};

/// `Exclusive` is a critical section, such as being the leader, that only one program may be in at a time. Clones share
/// their state.
#[derive(Clone)]
pub struct Exclusive {
    check: Check,
    state: checks::Check,
}

/// A program is inside the critical section until it drops this guard, or until its process ends.
#[must_use = "the program leaves when this is dropped"]
pub struct Inside {
    state: checks::Check,
    entry: checks::Entry,
    /// The text by which this guard is sorted. When a process ends, its guards are released in the order of these
    /// texts, so that the order is the same in every run of a seed.
    text: String,
}

impl World {
    /// Creates a check that fails the run if two programs are in a critical section at the same time.
    ///
    /// A paused program still counts as being inside, but once its lease has expired, no lock can keep other programs
    /// out. If your test pauses programs, use [`World::fenced`] instead.
    #[track_caller]
    pub fn exclusive(&self, name: impl Display) -> Exclusive {
        let check = self.check(Kind::Exclusive, name);
        Exclusive { state: self.inside().programs.checks().claim(checks::Kind::Exclusive, &check.name), check }
    }
}

impl Exclusive {
    /// Enters the critical section, and fails the run if another program is inside.
    pub fn enter(&self, who: impl Display) -> Inside {
        self.check.mark_run();
        let who = who.to_string();
        Inside {
            state: self.state.clone(),
            entry: self.state.enter(&who),
            text: format!("{who} leaves {}", self.check.name),
        }
    }

    /// Returns how many times a program has entered. A test that calls this is expected to assert on the number itself,
    /// so it may pass even if no program has entered.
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
