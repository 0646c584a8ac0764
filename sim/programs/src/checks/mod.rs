//! The checks that programs feed, through the methods of `detcd-test` or through printed lines. A failed check ends the
//! run at once.
//!
//! `output.rs` feeds printed lines to the checks, and `assertions.rs` reads the assertions of Antithesis's SDK.
//! `operations.rs` reads a printed history. `comparison.rs` compares a run with the runs without faults.
pub(super) mod assertions;
pub(super) mod comparison;
mod operations;
pub(super) mod output;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use detcd_history::{ProgramEvent, Text};
use detcd_oracle::checkers::Verdict;
use detcd_world::executor::SimTime;
use parking_lot::Mutex;

use super::log::Log;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// There is at most one holder at a time.
    Exclusive,
    /// No write has an older token than an earlier write, and no two writers have the same token.
    Fenced,
    /// Nothing is applied twice.
    Applied,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Exclusive => "exclusive",
            Kind::Fenced => "fenced",
            Kind::Applied => "applied",
        }
    }
}

/// A registry in which checks are looked up by kind and name. Clones share their state.
#[derive(Clone)]
pub struct Checks {
    log: Log,
    all: Arc<Mutex<BTreeMap<(Kind, Text), Check>>>,
}

/// One check. Its kind says which of the methods apply to it. Clones share their state.
#[derive(Clone)]
pub struct Check {
    name: Text,
    log: Log,
    time: SimTime,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The number of times that the check has been evaluated.
    runs: usize,
    is_claimed: bool,
    /// The programs that are inside the exclusive section, keyed by the number that each got when it entered.
    inside: BTreeMap<usize, Occurrence>,
    /// For each program that has entered by printing a mark, the thread or the holder that it has entered as.
    holders: BTreeMap<Text, String>,
    /// The newest fencing token, and which program wrote with it.
    newest: Option<(i64, Occurrence)>,
    applied: BTreeMap<String, Occurrence>,
}

/// The program that did something, and the time at which it did so.
#[derive(Clone)]
struct Occurrence {
    program: Text,
    at: Duration,
}

/// Identifies one visit of a program to an exclusive section, from entering to leaving.
#[derive(Debug, Clone, Copy)]
pub struct Entry(usize);

impl Checks {
    pub fn new(log: Log) -> Checks {
        Checks { log, all: Arc::default() }
    }

    /// Returns a check for a test that creates one by name. The first call with a name reuses any existing check,
    /// because printed lines may already have fed it. Each later call creates a new check, which takes over the name.
    pub fn claim(&self, kind: Kind, name: &str) -> Check {
        let known = self.find(kind, name);
        let check = if known.state.lock().is_claimed { self.create(kind, name) } else { known };
        check.state.lock().is_claimed = true;
        check
    }

    fn create(&self, kind: Kind, name: &str) -> Check {
        let check = Check { name: name.into(), log: self.log.clone(), time: SimTime::current(), state: Arc::default() };
        self.all.lock().insert((kind, name.into()), check.clone());
        check
    }

    /// Returns the check with this kind and name, and creates it if there is none.
    pub fn find(&self, kind: Kind, name: &str) -> Check {
        let known = self.all.lock().get(&(kind, name.into())).cloned();
        known.unwrap_or_else(|| self.create(kind, name))
    }

    /// Returns `(kind, name, number of evaluations)` for each check.
    pub fn runs(&self) -> Vec<(Kind, Text, usize)> {
        self.all.lock().iter().map(|((kind, name), check)| (*kind, name.clone(), check.runs())).collect()
    }

    /// Makes this program leave all exclusive sections, because its process has ended.
    pub fn leave_all(&self, program: &str) {
        let all: Vec<_> = self.all.lock().values().cloned().collect();
        all.iter().for_each(|check| check.leave_as(program));
    }

    /// Returns a report row for each kind of check. A row is undecided if one of its checks never ran. `why_idle`
    /// supplies the explanation for such a check.
    pub fn verdicts(&self, why_idle: impl Fn(Kind, &str) -> String) -> Vec<(&'static str, Verdict)> {
        let mut rows = BTreeMap::new();
        for (kind, name, runs) in self.runs() {
            match rows.entry(kind).or_insert(Verdict::Holds { checked: 0, undecided: 0 }) {
                Verdict::Holds { checked, .. } if runs > 0 => *checked += runs as u64,
                row @ Verdict::Holds { .. } => {
                    *row = Verdict::Undecided { why: format!("{name} never ran, because {}", why_idle(kind, &name)) };
                }
                _ => {}
            }
        }
        rows.into_iter().map(|(kind, verdict)| (kind.name(), verdict)).collect()
    }
}

impl Check {
    pub fn runs(&self) -> usize {
        self.state.lock().runs
    }

    fn occurrence(&self, program: &str) -> Occurrence {
        Occurrence { program: program.into(), at: self.time.now() }
    }

    /// Enters the exclusive section. Fails the run if another program is inside.
    pub fn enter(&self, program: &str) -> Entry {
        self.log.record(program, ProgramEvent::Entered { check: self.name.clone() });
        let mut state = self.state.lock();
        if let Some(Occurrence { program: other, at }) = state.inside.values().next() {
            let why = format!("{}: {program} enters while {other} is inside, which entered at {at:.3?}", self.name);
            self.log.fail(program, why);
        }
        state.runs += 1;
        let entry = state.runs;
        state.inside.insert(entry, self.occurrence(program));
        Entry(entry)
    }

    pub fn leave(&self, Entry(entry): Entry) {
        if let Some(Occurrence { program, .. }) = self.state.lock().inside.remove(&entry) {
            self.log.record(&program, ProgramEvent::Left { check: self.name.clone() });
        }
    }

    fn entry_of(&self, program: &str) -> Option<Entry> {
        self.state
            .lock()
            .inside
            .iter()
            .find(|(_, occurrence)| *occurrence.program == *program)
            .map(|(entry, _)| Entry(*entry))
    }

    /// Enters the exclusive section, unless the program is already inside. This is for log lines, because a program may
    /// log repeatedly that it is the leader.
    pub fn enter_once(&self, program: &str) {
        if self.entry_of(program).is_none() {
            self.enter(program);
        }
    }

    /// Enters the exclusive section as one of the program's holders, such as a thread. Fails the run if another holder
    /// is inside, even if it belongs to the same program.
    pub fn enter_as(&self, program: &str, holder: &str) {
        let other = self.state.lock().holders.insert(program.into(), holder.into());
        if other.is_some_and(|other| other != holder) {
            self.log.record(program, ProgramEvent::Entered { check: self.name.clone() });
            let why = format!("{}: {program} enters while another of its threads or holders is inside", self.name);
            self.log.fail(program, why);
        }
        self.enter_once(program);
    }

    /// Makes the program leave the section, if it is inside.
    pub fn leave_as(&self, program: &str) {
        self.state.lock().holders.remove(program);
        if let Some(entry) = self.entry_of(program) {
            self.leave(entry);
        }
    }

    /// Records a write with a fencing token. Fails the run if there has been a write with a newer token.
    pub fn write(&self, program: &str, token: i64) {
        if let Err((newest, other)) = self.take(program, token) {
            self.log.record(program, ProgramEvent::Wrote { check: self.name.clone(), token });
            let name = &self.name;
            let why =
                format!("{name}: {program} writes with token {token}, after {other} has written with token {newest}");
            self.log.fail(program, why);
        }
    }

    /// Refuses the write if there has been one with a newer token. Returns whether it accepted the write.
    pub fn write_if_newest(&self, program: &str, token: i64) -> bool {
        let result = self.take(program, token);
        if let Err((newest, _)) = &result {
            self.log.note(program, &format!("is refused by {}: token {token} is older than {newest}", self.name));
        }
        result.is_ok()
    }

    pub fn newest(&self) -> Option<i64> {
        self.state.lock().newest.as_ref().map(|(token, _)| *token)
    }

    /// Accepts the token unless a newer one has been seen. The error holds that newer token and its program. Fails the
    /// run if another program has the same token, because such a token cannot keep the two apart.
    fn take(&self, program: &str, token: i64) -> Result<(), (i64, Text)> {
        let mut state = self.state.lock();
        state.runs += 1;
        match &state.newest {
            Some((newest, other)) if *newest > token => return Err((*newest, other.program.clone())),
            Some((newest, other)) if *newest == token => {
                if *other.program != *program {
                    self.log.record(program, ProgramEvent::Wrote { check: self.name.clone(), token });
                    let why =
                        format!("{}: {program} writes with token {token}, which {} has too", self.name, other.program);
                    self.log.fail(program, why);
                }
                return Ok(());
            }
            _ => state.newest = Some((token, self.occurrence(program))),
        }
        self.log.record(program, ProgramEvent::Wrote { check: self.name.clone(), token });
        Ok(())
    }

    /// Records that `what` is applied. Fails the run if it has been applied before.
    pub fn apply(&self, program: &str, what: &str) {
        self.log.record(program, ProgramEvent::Applied { check: self.name.clone(), what: what.into() });
        let mut state = self.state.lock();
        state.runs += 1;
        if let Some(Occurrence { program: other, at }) = state.applied.insert(what.to_owned(), self.occurrence(program))
        {
            let why = format!("{}: {program} applies {what} again, which {other} applied at {at:.3?}", self.name);
            self.log.fail(program, why);
        }
    }

    /// Returns the number of different things that were applied.
    pub fn applied(&self) -> usize {
        self.state.lock().applied.len()
    }
}
