//! This module records which checks of a test have run. A check that never runs cannot fail, so its test would pass
//! whatever the service does.
//!
//! All seeds of a test count together, because the faults of a single seed may well keep a service from doing any work.
use std::{
    collections::{BTreeMap, BTreeSet},
    panic::Location,
    sync::Arc,
};

use parking_lot::Mutex;

/// The report lists at most this many checks that never ran.
const SHOWN: usize = 10;

/// The kinds of checks. Each is named after the method of `World` that creates the check.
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
    /// Returns two texts: the name of the `World` method that creates this kind of check, and an explanation to print
    /// if such a check never ran.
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

/// Two checks with the same kind and identity count as one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    Name(Arc<str>),
    /// Identifies a check by the place of its call in the source code. `holds` and `in_time` use this, because they
    /// create a new check at each call. If they were identified by name, a check with a new name could be created just
    /// before the end of a run, and would be reported as never having run.
    Place(&'static Location<'static>),
}

/// `Coverage` records the checks of all runs of a test. Clones share their state.
#[derive(Clone, Default)]
pub struct Coverage(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Whether a run is in progress, so that checks are recorded. Programs keep running for a moment after the test has
    /// ended, but their checks can no longer fail the test and so do not count.
    is_counting: bool,
    /// All checks that have been created. The value is the check's name and the source location of its first use.
    made: BTreeMap<(Kind, Identity), (Arc<str>, &'static Location<'static>)>,
    ran: BTreeSet<(Kind, Identity)>,
    names_that_ran: BTreeSet<Arc<str>>,
    obstacle: Option<String>,
}

/// The handle that a check uses to record in [`Coverage`] that it has run.
#[derive(Clone)]
pub struct Check {
    coverage: Coverage,
    key: (Kind, Identity),
    pub name: Arc<str>,
}

/// The names of the checks that a test requires to run, and of the checks that it allows not to run.
#[derive(Debug, Clone, Default)]
pub struct Expected {
    pub must_run: BTreeSet<String>,
    pub need_not_run: BTreeSet<String>,
}

impl Coverage {
    pub fn begin_run(&self) {
        self.0.lock().is_counting = true;
    }

    /// Records why the simulator cannot continue the run. This does not count as a failure of the service under test.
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
        Check { coverage: self.clone(), key, name }
    }

    /// Returns a line for each check that should have run and never did.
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
    /// Records that the test has read the check's counter. The check then counts as having run, because the test may be
    /// asserting that nothing happened. This does not satisfy `must_run`.
    pub fn mark_read(&self) {
        self.coverage.0.lock().ran.insert(self.key.clone());
    }

    /// Records that the check has examined something.
    pub fn mark_run(&self) {
        let mut state = self.coverage.0.lock();
        if state.is_counting {
            state.ran.insert(self.key.clone());
            state.names_that_ran.insert(self.name.clone());
        }
    }
}
