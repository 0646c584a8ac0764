//! Which checks of a test have run. A check that never runs cannot fail, so its test would pass whatever the service does.
//!
//! All seeds of a test count together, because the faults of one seed may well keep a service from its work.
use std::{
    collections::{BTreeMap, BTreeSet},
    panic::Location,
    sync::Arc,
};

use parking_lot::Mutex;

/// How many idle checks are reported.
const SHOWN: usize = 10;

/// The method of `World` that makes a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Exclusive,
    Fenced,
    Applied,
    EqualsStore,
    Holds,
    InTime,
}

impl Kind {
    /// The method, and what is missing if its check never ran.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Kind::Exclusive => ("exclusive", "no program called `enter`"),
            Kind::Fenced => ("fenced", "no program called `write` or `write_if_newest`"),
            Kind::Applied => ("applied", "no program called `apply`"),
            Kind::EqualsStore => ("equals_store", "it was not awaited to its end, or nothing was ever written"),
            Kind::Holds => ("holds", "each claim ended before the store had answered"),
            Kind::InTime => ("in_time", "no call was awaited to its end or to its limit"),
        }
    }
}

/// What counts as one check.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    Name(Arc<str>),
    /// For checks that are made anew for each call or claim. The end of the run may cut the last one short, whatever its name.
    Place(&'static Location<'static>),
}

/// The checks of all runs of a test. Clones are the same tally.
#[derive(Clone, Default)]
pub struct Tally(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Programs go on for a moment after the end of the test, when no check can fail it any more.
    is_counting: bool,
    /// Each with its first name and place.
    made: BTreeMap<(Kind, Identity), (Arc<str>, &'static Location<'static>)>,
    ran: BTreeSet<(Kind, Identity)>,
    names_that_ran: BTreeSet<Arc<str>>,
    obstacle: Option<String>,
}

/// The entry of one check.
#[derive(Clone)]
pub struct Check {
    tally: Tally,
    key: (Kind, Identity),
    pub name: Arc<str>,
}

/// What a test says of its checks, by their names.
#[derive(Debug, Clone, Default)]
pub struct Expected {
    pub must_run: BTreeSet<String>,
    pub need_not_run: BTreeSet<String>,
}

impl Tally {
    pub fn begin_run(&self) {
        self.0.lock().is_counting = true;
    }

    /// The simulator cannot go on. That is no failure of the service.
    pub fn give_up(&self, why: String) {
        self.0.lock().obstacle = Some(why);
    }

    pub fn obstacle(&self) -> Option<String> {
        self.0.lock().obstacle.clone()
    }

    pub fn end_run(&self) {
        self.0.lock().is_counting = false;
    }

    #[track_caller]
    pub fn add(&self, kind: Kind, name: String) -> Check {
        let name: Arc<str> = name.into();
        let place = Location::caller();
        let key = match kind {
            Kind::Holds | Kind::InTime => (kind, Identity::Place(place)),
            Kind::Exclusive | Kind::Fenced | Kind::Applied | Kind::EqualsStore => (kind, Identity::Name(name.clone())),
        };
        let mut state = self.0.lock();
        if state.is_counting {
            state.made.entry(key.clone()).or_insert_with(|| (name.clone(), place));
        }
        Check { tally: self.clone(), key, name }
    }

    /// A line for each check that never ran although it should have.
    pub fn idle(&self, expected: &Expected) -> Vec<String> {
        let state = self.0.lock();
        let idle = state.made.iter().filter(|(key, _)| !state.ran.contains(key));
        let idle: Vec<_> = idle.filter(|(_, (name, _))| !expected.need_not_run.contains(&**name)).collect();
        let is_told = |name: &str| idle.iter().any(|(_, (other, _))| **other == *name);
        let missing = expected.must_run.iter().filter(|name| !state.names_that_ran.contains(name.as_str()));
        let missing = missing.filter(|name| !is_told(name));
        let mut lines: Vec<_> =
            missing.map(|name| format!("must_run({name:?}): no check with this name ran")).collect();
        lines.extend(idle.iter().take(SHOWN).map(|((kind, _), (name, place))| {
            let (method, why) = kind.describe();
            format!("{method}({name:?}) at {}:{}: {why}", place.file(), place.line())
        }));
        if idle.len() > SHOWN {
            lines.push(format!("and {} more", idle.len() - SHOWN));
        }
        lines
    }
}

impl Check {
    /// The test has read the check's count, and may expect that nothing happened. Only `must_run` still asks for more.
    pub fn mark_read(&self) {
        self.tally.0.lock().ran.insert(self.key.clone());
    }

    /// The check has judged something.
    pub fn mark_run(&self) {
        let mut state = self.tally.0.lock();
        if state.is_counting {
            state.ran.insert(self.key.clone());
            state.names_that_ran.insert(self.name.clone());
        }
    }
}
