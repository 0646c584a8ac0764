//! Records each change of the store in a run with programs, tells which program has made it, and feeds it to the
//! scenario's checks of keys.
//!
//! A member does not know which connection a log entry came from. So a change is attributed to a machine by its key: it
//! belongs to the machine that has a write of that key in progress.
mod fields;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use detcd_core::mvcc::Record;
use detcd_history::{Access, Change, ChangeKind, Event, NodeNumber, ProgramEvent, Text, without_random_words};
use detcd_kubernetes::{Cache, Object};
use detcd_oracle::checkers::Verdict;
use detcd_sim_core::{monitor::store_observer::Listener, scenario::programs::KeyCheck, workload::COMPACTION_KEY};
use detcd_world::executor::SimTime;
use parking_lot::Mutex;

use super::log::Log;
use crate::oracle::KeyState;

/// A write that has got no answer can be the cause of a change for this long.
const UNANSWERED_TIME: Duration = Duration::from_secs(30);

/// The history of the store in one run. Clones share their state.
#[derive(Clone)]
pub struct StoreLog {
    log: Log,
    time: SimTime,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The latest change of each key that exists.
    live: BTreeMap<Text, Arc<Change>>,
    writes: Vec<Write>,
    /// The machine that has first attached a key to each lease.
    owners: BTreeMap<i64, Text>,
    checks: Vec<KeyState>,
    /// Set if the store holds the objects of Kubernetes.
    objects: Option<Cache>,
}

/// A call that may still change the store.
struct Write {
    machine: Text,
    number: u64,
    keys: Box<[Text]>,
    sent: Duration,
    has_failed: bool,
    /// The revision that the write has created, once it is known.
    revision: Option<i64>,
}

impl StoreLog {
    pub fn new(log: Log, checks: &[KeyCheck]) -> StoreLog {
        let state = State { checks: checks.iter().cloned().map(KeyState::new).collect(), ..State::default() };
        StoreLog { log, time: SimTime::current(), state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn log(&self) -> &Log {
        &self.log
    }

    /// From now on, reads the keys as objects of Kubernetes, and shows them to the cache.
    pub(super) fn read_objects(&self, objects: Cache) {
        self.state.lock().objects = Some(objects);
    }

    pub(super) fn observe_call(&self, machine: &Text, event: &ProgramEvent) {
        let writes = &mut self.state.lock().writes;
        let is_it = |write: &Write, number: &u64| write.number == *number && write.machine == *machine;
        match event {
            ProgramEvent::Call { number, access: Access::Write(keys), .. } => {
                let sent = self.time.now();
                writes.retain(|write| write.sent + UNANSWERED_TIME > sent);
                let machine = machine.clone();
                writes.push(Write {
                    machine,
                    number: *number,
                    keys: keys.clone(),
                    sent,
                    has_failed: false,
                    revision: None,
                });
            }
            ProgramEvent::Answer { number, .. } => writes.retain(|write| !is_it(write, number)),
            ProgramEvent::CallFailed { number, .. } => {
                writes.iter_mut().filter(|write| is_it(write, number)).for_each(|write| write.has_failed = true);
            }
            _ => {}
        }
    }

    /// Records that a call has never reached the store, so that no change is attributed to it.
    pub(super) fn withdraw_call(&self, machine: &Text, number: u64) {
        self.state.lock().writes.retain(|write| write.number != number || write.machine != *machine);
    }

    /// Records that the machine's process has ended, so that its writes will get no answer.
    pub(super) fn process_ended(&self, machine: &str) {
        let writes = &mut self.state.lock().writes;
        writes.iter_mut().filter(|write| *write.machine == *machine).for_each(|write| write.has_failed = true);
    }

    /// Called when the run is over. Fails the run if a check of keys does not hold.
    pub(super) fn finish(&self) {
        for check in &mut self.state.lock().checks {
            if let Err((change, why)) = check.finish() {
                self.fail(change.as_deref(), why);
            }
        }
    }

    /// The report row for the checks of keys, if there are any.
    pub(super) fn verdict(&self) -> Option<(&'static str, Verdict)> {
        let checks = &self.state.lock().checks;
        let verdict = match checks.iter().find(|check| check.runs == 0) {
            Some(idle) => Verdict::Undecided { why: format!("no key begins with {}", idle.pattern()) },
            None => Verdict::Holds { checked: checks.iter().map(|check| check.runs).sum(), undecided: 0 },
        };
        (!checks.is_empty()).then_some(("keys", verdict))
    }

    fn fail(&self, change: Option<&Change>, why: String) {
        let writer = change.and_then(|change| change.writer.as_ref()).map_or("check", |(machine, _)| machine);
        self.log.fail_about(change.map(|change| change.name.clone()), writer, why);
    }
}

impl Listener for StoreLog {
    fn changed(&self, node: NodeNumber, records: &[&Record]) {
        let mut state = self.state.lock();
        let changes: Vec<_> = records.iter().filter_map(|record| state.change(record)).collect();
        for change in &changes {
            self.log.recorder().record(Event::Changed { node, change: change.clone() });
        }
        for check in &mut state.checks {
            if let Err((change, why)) = check.observe(&changes) {
                self.fail(Some(&change), why);
            }
        }
    }

    fn lease_expired(&self, lease: i64) {
        let owner = self.state.lock().owners.remove(&lease);
        owner.into_iter().for_each(|machine| self.log.record(&machine, ProgramEvent::LeaseExpired { lease }));
    }
}

impl State {
    /// Returns `None` for a key that only the API server itself needs.
    fn change(&mut self, record: &Record) -> Option<Arc<Change>> {
        let key = String::from_utf8_lossy(record.key());
        let value = (!record.is_tombstone()).then(|| record.value_bytes());
        let value = value.as_deref();
        let is_read_whole = self.checks.iter().any(|check| check.reads_value_of(&key));
        let (key, name, fields, is_volatile): (Text, _, _, _) = match &self.objects {
            Some(objects) if Object::is_key(&key) => {
                let object = Object::read(&key, value)?;
                objects.observe(&object);
                (
                    object.key.as_str().into(),
                    objects.name_of(&object),
                    fields::of_json(&object.stable_fields()),
                    object.is_volatile(),
                )
            }
            _ => (
                key.as_ref().into(),
                without_random_words(&key),
                fields::of(value, is_read_whole),
                key == COMPACTION_KEY,
            ),
        };
        let before = self.live.remove(&key);
        let kind = match (value, &before) {
            (None, _) => ChangeKind::Deleted,
            (Some(_), None) => ChangeKind::Created,
            (Some(_), Some(_)) => ChangeKind::Updated,
        };
        let difference = match &before {
            Some(before) if kind == ChangeKind::Updated => fields::difference(&before.fields, &fields),
            _ if self.objects.is_some() => String::new(),
            _ => fields::summary(&fields),
        };
        let writer = self.writer_of(&key, record.modified().0);
        let lease = record.lease().0;
        if let Some((machine, _)) = writer.as_ref().filter(|_| lease != 0) {
            self.owners.entry(lease).or_insert(machine.clone());
        }
        let name = before.as_ref().map_or(name.into(), |before| before.name.clone());
        let revision = record.modified().0;
        let difference = difference.into();
        let change = Arc::new(Change { revision, key, name, kind, fields, difference, lease, writer, is_volatile });
        if kind != ChangeKind::Deleted {
            self.live.insert(change.key.clone(), change.clone());
        }
        Some(change)
    }

    /// Finds the write that has changed this key. A write in progress is more likely than one that has failed, and a
    /// write of the key itself is more likely than a write of its prefix.
    fn writer_of(&mut self, key: &str, revision: i64) -> Option<(Text, u64)> {
        let likelihood = |write: &Write| {
            let longest = write.keys.iter().filter(|own| key.starts_with(&***own)).map(|own| own.len()).max()?;
            let is_possible = !write.has_failed || write.revision.is_none_or(|own| own == revision);
            is_possible.then_some((!write.has_failed, longest))
        };
        let highest = self.writes.iter().filter_map(likelihood).max()?;
        let mut candidates = self.writes.iter_mut().rev().filter(|write| likelihood(write) == Some(highest));
        let write = candidates.next()?;
        if candidates.any(|other| other.machine != write.machine) {
            return None;
        }
        write.revision = Some(revision);
        Some((write.machine.clone(), write.number))
    }
}
