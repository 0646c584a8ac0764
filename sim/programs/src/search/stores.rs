//! The faults that a search tries on programs that store data themselves.
//!
//! The power fails at each kind of operation on a file: first while the program serves, then during its first start,
//! and then while it recovers from an earlier power loss. In a scenario without members, each server is also killed,
//! paused and cut off, and its disk stalls, fails and fills up.
use std::cmp::Reverse;

use detcd_history::FileOperation;
use detcd_sim_core::{
    monitor::{
        target::Role,
        trigger::{FileTrigger, Moment},
    },
    scenario::{Cue, Scenario, programs::ProgramOptions},
};
use detcd_world::seed::{Draw, Seed};

use super::chosen::{Action, Fault, Faults, On, Start};
use crate::oracle::{FilePlace, Places, ProgramPlaces};

/// The time for which a machine stays down.
const DOWN_MS: u64 = 500;
/// The duration of a pause or a partition. Most stores elect a new leader in this time.
const OUTAGE_MS: u64 = 3_000;
/// A program counts as starting for this long after its first operation on a file.
const START_MS: u64 = 1_000;
/// The search waits for an operation from this long before its time, because times differ a little between seeds.
const LEAD_MS: u64 = 200;
/// The power fails at each of this many first fsyncs of a file, and of a recovery.
const FIRST_SYNCS: usize = 4;
/// The power fails this often before the fsync of a file. What that loss takes depends on the calls just before it, and
/// all runs of a search have the same calls up to their first fault.
const LOSSES_BEFORE_SYNC: u64 = 3;
/// A stalled disk loses its power this long after the fsync at which the stall is aimed.
const STALL_MS: u64 = 300;
/// The disk stalls at this many kinds of files. Most stores have a log and a file of data.
const STALLED_FILES: usize = 2;
/// The time from the start of a disk's errors to the restart of its machine.
const ERRORS_MS: u64 = 2_000;
/// In a series, one fault begins in each interval of this length.
const INTERVAL_MS: u64 = 2_000;

struct Store<'a> {
    program: &'a ProgramOptions,
    places: &'a ProgramPlaces,
    run_ms: u64,
    has_members: bool,
}

fn stores<'a>(scenario: &'a Scenario, places: &'a Places) -> Vec<Store<'a>> {
    let has_members = scenario.cluster.nodes > 0;
    let is_searched =
        |program: &&ProgramOptions| scenario.programs.search.iter().any(|it| it.on.contains(&program.name));
    let store = |program: &'a ProgramOptions| {
        let places = places.0.get(&program.name)?;
        // A client of etcd may write files that it can do without, unless it syncs them.
        let is_store = |store: &Store| match has_members {
            true => store.syncs(),
            false => !places.files.is_empty() || places.listening_ms.is_some(),
        };
        Some(Store { program, places, run_ms: scenario.run_ms, has_members }).filter(is_store)
    };
    scenario.programs.all.iter().filter(is_searched).filter_map(store).collect()
}

/// Returns the faults that each aim at one place, ordered by the bugs of `reports/known-bugs.md` that they have found.
/// A store is judged by the writes that it has acknowledged, so the power losses while it serves come first. They have
/// found etcd's bugs 14685 and 17780, and that of DuckDB. The stall finds etcd's bug 14370, and the first start its bug
/// 12578. The other faults have found none of these bugs.
pub(super) fn list(scenario: &Scenario, places: &Places) -> Vec<Faults> {
    let stores = stores(scenario, places);
    let tiers = [
        Store::while_serving,
        Store::in_stall,
        Store::in_first_start,
        Store::outages,
        Store::in_recovery,
        Store::disk_errors,
        Store::partial_partitions,
    ];
    tiers.into_iter().flat_map(|tier| stores.iter().flat_map(tier)).collect()
}

/// Returns random faults that follow each other for the whole run.
pub(super) fn series(scenario: &Scenario, places: &Places, seed: Seed) -> Faults {
    let stores = stores(scenario, places);
    let mut draws = seed.draws();
    let mut faults = Vec::new();
    let begin_ms = stores.iter().map(Store::started_ms).min().unwrap_or(scenario.run_ms);
    for from_ms in (begin_ms..scenario.run_ms).step_by(INTERVAL_MS as usize) {
        let store = &stores[draws.below(stores.len() as u64) as usize];
        let at_ms = from_ms + draws.below((INTERVAL_MS / 2).min(scenario.run_ms - from_ms));
        faults.push(store.random_fault(at_ms, &mut draws));
    }
    Faults(faults)
}

impl Store<'_> {
    fn syncs(&self) -> bool {
        self.places.files.iter().any(is_sync)
    }

    fn started_ms(&self) -> u64 {
        let first_times = self.places.files.iter().map(|place| place.times_ms[0]);
        first_times.chain(self.places.listening_ms).min().unwrap_or(0) + START_MS
    }

    /// Returns the times of a place that come after the program's start.
    fn later_times<'a>(&self, place: &'a FilePlace) -> &'a [u64] {
        &place.times_ms[place.times_ms.partition_point(|at_ms| *at_ms < self.started_ms())..]
    }

    /// The targets of faults: one machine, which is the leader if that is known, and then all machines.
    fn targets(&self) -> Vec<On> {
        let ProgramOptions { name, count, leader, .. } = self.program;
        let one = if leader.is_some() { Role::Leader } else { Role::Any };
        let roles = [one].into_iter().chain((*count > 1).then_some(Role::All));
        roles.map(|role| On::Program(name.clone(), role)).collect()
    }

    fn at(&self, action: Action, on: &On, at_ms: u64, duration_ms: u64) -> Fault {
        Fault::new(action, on.clone(), Start::At(at_ms), duration_ms.min(self.run_ms.saturating_sub(at_ms)))
    }

    /// Makes a power loss at a trigger such as `before fsync of data/log`.
    fn when(&self, on: &On, trigger: FileTrigger, from_ms: u64) -> Fault {
        let duration_ms = if from_ms < self.run_ms { DOWN_MS } else { 0 };
        let trigger = Cue::File { trigger, by: self.program.name.clone() };
        Fault::new(Action::PowerLoss, on.clone(), Start::When { trigger, from_ms }, duration_ms)
    }

    fn while_serving(&self) -> Vec<Faults> {
        let mut places: Vec<_> = self.places.files.iter().filter(|place| !self.later_times(place).is_empty()).collect();
        places.sort_by_key(|place| !is_sync(place));
        let mut faults = Vec::new();
        for place in places {
            let from_ms = self.middle_ms(place).saturating_sub(LEAD_MS);
            for on in self.targets() {
                faults.extend(moments(place).iter().map(|moment| Fault {
                    times: if *moment == Moment::Before { LOSSES_BEFORE_SYNC } else { 1 },
                    ..self.when(&on, trigger(*moment, place, 1), from_ms)
                }));
            }
        }
        faults.into_iter().map(Faults::from).collect()
    }

    /// Returns the files that are synced while the program serves.
    fn synced_files(&self) -> impl Iterator<Item = &FilePlace> {
        self.places
            .files
            .iter()
            .filter(|place| !self.has_members && is_sync(place) && !self.later_times(place).is_empty())
    }

    /// Returns the time of an operation in the middle of those that come after the program's start.
    fn middle_ms(&self, place: &FilePlace) -> u64 {
        let times = self.later_times(place);
        times[times.len() / 2]
    }

    /// The disk hangs at an fsync of one of the files that are synced most, and never gets to complete it. An fsync is
    /// short, so only this shows reliably that a store acknowledges a write before its fsync has returned.
    fn in_stall(&self) -> Vec<Faults> {
        let mut places: Vec<_> = self.synced_files().collect();
        places.sort_by_key(|place| Reverse(place.times_ms.len()));
        let on = self.targets().pop().expect("a store has a target");
        let faults = |place| {
            let at_ms = self.middle_ms(place);
            let stall = self.when(&on, trigger(Moment::Before, place, 1), at_ms.saturating_sub(LEAD_MS));
            let stall = Fault { action: Action::StallDisk, duration_ms: LEAD_MS + 2 * STALL_MS, ..stall };
            Faults(vec![stall, self.at(Action::CleanPowerLoss, &on, at_ms + STALL_MS, DOWN_MS)])
        };
        places.into_iter().take(STALLED_FILES).map(faults).collect()
    }

    /// A store may refuse all work after an error of its disk, until an operator restarts it. So each error is followed
    /// by a kill.
    fn disk_errors(&self) -> Vec<Faults> {
        let on = On::named(&self.program.instance(1));
        let then_kill = |action, at_ms| {
            Faults(vec![self.at(action, &on, at_ms, ERRORS_MS), self.at(Action::Kill, &on, at_ms + ERRORS_MS, DOWN_MS)])
        };
        let syncs = self.synced_files().map(|place| {
            then_kill(Action::FsyncError { path: place.path.clone() }, self.middle_ms(place).saturating_sub(LEAD_MS))
        });
        let at_ms = self.started_ms().max(self.run_ms / 2);
        let writes_later = !self.has_members && self.places.files.iter().any(|it| !self.later_times(it).is_empty());
        let others = [Action::DiskFull, Action::WriteErrors].into_iter().filter(|_| writes_later);
        syncs.chain(others.map(|action| then_kill(action, at_ms))).collect()
    }

    /// Returns the partitions besides those of `outages`: a follower is cut off, and the leader in only one direction.
    fn partial_partitions(&self) -> Vec<Faults> {
        if self.has_members || self.places.listening_ms.is_none() || self.program.count < 2 {
            return Vec::new();
        }
        let at_ms = self.started_ms().max(self.run_ms / 2);
        let follower = self.program.leader.as_ref().map(|_| On::Program(self.program.name.clone(), Role::Follower));
        let follower = follower.map(|on| self.at(Action::Partition { is_total: false }, &on, at_ms, OUTAGE_MS));
        let one_way = [true, false]
            .map(|is_inbound| self.at(Action::OneWayPartition { is_inbound }, &self.targets()[0], at_ms, OUTAGE_MS));
        follower.into_iter().chain(one_way).map(Faults::from).collect()
    }

    fn outages(&self) -> Vec<Faults> {
        let at_ms = self.started_ms().max(self.run_ms / 2);
        let mut faults = Vec::new();
        for on in self.targets().iter().filter(|_| !self.has_members) {
            faults.extend(self.outage_actions().into_iter().map(|action| self.at(action, on, at_ms, OUTAGE_MS)));
        }
        faults.into_iter().map(Faults::from).collect()
    }

    /// The ways to take a machine out. Only a server is missed while it is silent, and only peers can be cut apart.
    fn outage_actions(&self) -> Vec<Action> {
        let is_server = self.places.listening_ms.is_some();
        let mut actions = vec![Action::PowerLoss, Action::Kill];
        actions.extend(is_server.then_some(Action::Pause));
        actions.extend((is_server && self.program.count > 1).then_some(Action::Partition { is_total: false }));
        actions
    }

    fn in_first_start(&self) -> Vec<Faults> {
        let on = On::named(&self.program.name);
        let mut faults = Vec::new();
        for place in &self.places.files {
            let early = (place.times_ms.len() - self.later_times(place).len()).div_ceil(self.program.count as usize);
            let counts = early.min(if is_sync(place) { FIRST_SYNCS } else { 1 });
            let triggers = (1..=counts as u64).map(|count| trigger(moments(place)[0], place, count));
            faults.extend(triggers.map(|trigger| self.when(&on, trigger, 0)));
        }
        faults.into_iter().map(Faults::from).collect()
    }

    /// A run without faults shows no recovery, so these triggers count the operations on any file.
    fn in_recovery(&self) -> Vec<Faults> {
        let machine = self.program.instance(1);
        let on = On::named(&machine);
        let at_ms = self.started_ms().max(self.run_ms / 2);
        let counts = (1..=FIRST_SYNCS as u64).filter(|_| self.syncs());
        let syncs = counts.map(|count| FileTrigger::new(Moment::Before, FileOperation::Sync, count, ""));
        let write = FileTrigger::new(Moment::After, FileOperation::Write, 1, "");
        let triggers = syncs.chain([write]).filter(|_| !self.places.files.is_empty());
        let faults = |trigger| {
            let start = Start::When { trigger: Cue::File { trigger, by: machine.clone() }, from_ms: at_ms + 1 };
            let second = Fault::new(Action::PowerLoss, on.clone(), start, DOWN_MS);
            Faults(vec![self.at(Action::PowerLoss, &on, at_ms, DOWN_MS), second])
        };
        triggers.filter(|_| at_ms + DOWN_MS < self.run_ms).map(faults).collect()
    }

    fn random_fault(&self, at_ms: u64, draws: &mut Draw) -> Fault {
        const POWER_LOSS_PERCENT: u64 = 75;
        let on = draws.one_of(&[self.targets(), vec![On::named(&self.program.name)]].concat());
        let recurs = |place: &&FilePlace| place.times_ms.last().is_some_and(|last_ms| *last_ms >= at_ms);
        let places: Vec<_> = self.places.files.iter().filter(recurs).collect();
        if places.is_empty() || !draws.chance(POWER_LOSS_PERCENT) {
            let action = draws.one_of(&self.outage_actions());
            return self.at(action, &on, at_ms, draws.between(DOWN_MS, OUTAGE_MS));
        }
        let place = draws.one_of(&places);
        let moment = draws.one_of(moments(place));
        self.when(&on, trigger(moment, place, draws.between(1, 3)), at_ms)
    }
}

fn is_sync(place: &FilePlace) -> bool {
    place.operation == FileOperation::Sync
}

/// The most is at stake just before an fsync, and just after any other operation.
fn moments(place: &FilePlace) -> &'static [Moment] {
    if is_sync(place) { &[Moment::Before, Moment::After] } else { &[Moment::After] }
}

fn trigger(moment: Moment, place: &FilePlace, count: u64) -> FileTrigger {
    FileTrigger::new(moment, place.operation, count, &place.path)
}
