//! The faults that a search tries on programs that store data themselves.
//!
//! The power fails at each kind of operation on a file: first while the program serves, then during its first start,
//! and then while it recovers from an earlier power loss. In a scenario without members, each server is also killed,
//! paused and cut off.
use detcd_oracle::programs::{FilePlace, Places, ProgramPlaces};
use detcd_world::seed::{Draw, Seed};

use super::attack::{Attack, Entry, Start};
use crate::{programs::ProgramOptions, scenario::Scenario};

const POWER_LOSS: &str = "power_loss";
const FSYNC: &str = "fsync";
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

/// Returns the attacks with one fault at one place.
pub(super) fn list(scenario: &Scenario, places: &Places) -> Vec<Attack> {
    let stores = stores(scenario, places);
    let tiers = [Store::while_serving, Store::outages, Store::in_first_start, Store::in_recovery];
    tiers.into_iter().flat_map(|tier| stores.iter().flat_map(tier)).collect()
}

/// Returns random faults that follow each other for the whole run.
pub(super) fn series(scenario: &Scenario, places: &Places, seed: Seed) -> Attack {
    let stores = stores(scenario, places);
    let mut draws = seed.draws();
    let mut entries = Vec::new();
    let begin_ms = stores.iter().map(Store::started_ms).min().unwrap_or(scenario.run_ms);
    for from_ms in (begin_ms..scenario.run_ms).step_by(INTERVAL_MS as usize) {
        let store = &stores[draws.below(stores.len() as u64) as usize];
        let at_ms = from_ms + draws.below((INTERVAL_MS / 2).min(scenario.run_ms - from_ms));
        entries.push(store.random_fault(at_ms, &mut draws));
    }
    Attack(entries)
}

impl Store<'_> {
    fn syncs(&self) -> bool {
        self.places.files.iter().any(|place| place.operation == FSYNC)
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
    fn targets(&self) -> Vec<String> {
        let ProgramOptions { name, count, leader, .. } = self.program;
        let one = if leader.is_some() { format!("{name}/leader") } else { name.clone() };
        [one].into_iter().chain((*count > 1).then(|| format!("{name}/all"))).collect()
    }

    fn at(&self, kind: &'static str, on: &str, at_ms: u64, duration_ms: u64) -> Entry {
        Entry::new(kind, on, Start::At(at_ms), duration_ms.min(self.run_ms.saturating_sub(at_ms)))
    }

    /// Makes a power loss at a moment such as `before fsync of data/log`.
    fn when(&self, on: &str, cue: String, from_ms: u64) -> Entry {
        let duration_ms = if from_ms < self.run_ms { DOWN_MS } else { 0 };
        Entry::new(POWER_LOSS, on, Start::When { cue, from_ms }, duration_ms).with("by", self.program.name.as_str())
    }

    fn while_serving(&self) -> Vec<Attack> {
        let mut places: Vec<_> = self.places.files.iter().filter(|place| !self.later_times(place).is_empty()).collect();
        places.sort_by_key(|place| place.operation != FSYNC);
        let mut attacks = Vec::new();
        for place in places {
            let times = self.later_times(place);
            let from_ms = times[times.len() / 2].saturating_sub(LEAD_MS);
            for on in self.targets() {
                attacks.extend(moments(place).iter().map(|moment| self.when(&on, cue(moment, place, 1), from_ms)));
            }
        }
        attacks.into_iter().map(|entry| Attack(vec![entry])).collect()
    }

    fn outages(&self) -> Vec<Attack> {
        let at_ms = self.started_ms().max(self.run_ms / 2);
        let mut entries = Vec::new();
        for on in self.targets().iter().filter(|_| !self.has_members) {
            entries.extend([POWER_LOSS, "kill"].map(|kind| self.at(kind, on, at_ms, OUTAGE_MS)));
            entries.extend(self.network_faults().iter().map(|kind| self.at(kind, on, at_ms, OUTAGE_MS)));
        }
        entries.into_iter().map(|entry| Attack(vec![entry])).collect()
    }

    /// The faults that make a server silent for the others.
    fn network_faults(&self) -> &'static [&'static str] {
        match (self.places.listening_ms, self.program.count) {
            (None, _) => &[],
            (_, 1) => &["pause"],
            _ => &["pause", "partition"],
        }
    }

    fn in_first_start(&self) -> Vec<Attack> {
        let mut attacks = Vec::new();
        for place in &self.places.files {
            let early = (place.times_ms.len() - self.later_times(place).len()).div_ceil(self.program.count as usize);
            let counts = early.min(if place.operation == FSYNC { FIRST_SYNCS } else { 1 });
            let cues = (1..=counts as u64).map(|count| cue(moments(place)[0], place, count));
            attacks.extend(cues.map(|cue| Attack(vec![self.when(&self.program.name, cue, 0)])));
        }
        attacks
    }

    /// A run without faults shows no recovery, so these attacks count the operations on any file.
    fn in_recovery(&self) -> Vec<Attack> {
        let machine = self.program.instance(1);
        let at_ms = self.started_ms().max(self.run_ms / 2);
        let syncs = (1..=FIRST_SYNCS).filter(|_| self.syncs()).map(|count| format!("before {FSYNC} {count}"));
        let cues = syncs.chain(["after write_file".into()]).filter(|_| !self.places.files.is_empty());
        let attack = |cue| {
            let second = Entry::new(POWER_LOSS, &machine, Start::When { cue, from_ms: at_ms + 1 }, DOWN_MS);
            Attack(vec![self.at(POWER_LOSS, &machine, at_ms, DOWN_MS), second.with("by", machine.as_str())])
        };
        cues.filter(|_| at_ms + DOWN_MS < self.run_ms).map(attack).collect()
    }

    fn random_fault(&self, at_ms: u64, draws: &mut Draw) -> Entry {
        const POWER_LOSS_PERCENT: u64 = 75;
        let on = draws.one_of(&[self.targets(), vec![self.program.name.clone()]].concat());
        let recurs = |place: &&FilePlace| place.times_ms.last().is_some_and(|last_ms| *last_ms >= at_ms);
        let places: Vec<_> = self.places.files.iter().filter(recurs).collect();
        if places.is_empty() || !draws.chance(POWER_LOSS_PERCENT) {
            let kind = draws.one_of(&[&[POWER_LOSS, "kill"], self.network_faults()].concat());
            return self.at(kind, &on, at_ms, draws.between(DOWN_MS, OUTAGE_MS));
        }
        let place = draws.one_of(&places);
        let moment = draws.one_of(moments(place));
        self.when(&on, cue(moment, place, draws.between(1, 3)), at_ms)
    }
}

/// The most is at stake just before an fsync, and just after any other operation.
fn moments(place: &FilePlace) -> &'static [&'static str] {
    if place.operation == FSYNC { &["before", "after"] } else { &["after"] }
}

fn cue(moment: &str, FilePlace { operation, path, .. }: &FilePlace, count: u64) -> String {
    let count = if count > 1 { format!(" {count}") } else { String::new() };
    format!("{moment} {operation}{count} of {path}")
}
