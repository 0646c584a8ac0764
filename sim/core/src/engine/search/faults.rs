//! Turns the places of a survey into the faults that a search tries.
//!
//! The list begins with the kinds that have found most bugs in other programs, so that a short sweep is worth the most:
//! a watch that lags, and a kill between two writes. A place that repeats an earlier one comes later.
use detcd_oracle::programs::{Places, ProgramPlaces, WatchPlace, WritePlace};
use detcd_world::seed::Seed;

use super::{
    attack::{Attack, Entry, Start},
    stores,
};
use crate::{
    programs::{
        API_SERVER,
        calls::{Moment, WriteTrigger},
    },
    scenario::Scenario,
};

const LAG_MS: u64 = 2_000;
const BATCH_MS: u64 = 3_000;
/// The time for which a killed program stays down.
const DOWN_MS: u64 = 1_000;
/// The duration of a fault that is not meant to outlast a lease.
const SHORT_MS: u64 = 3_000;
/// The time after which the connection of a lost answer is reset.
const LOST_MS: u64 = 100;
/// A fault begins this long before the event that it is aimed at, because times differ a little between seeds.
const LEAD_MS: u64 = 200;
/// The lease of controller-runtime's leader election lasts this long by default.
const KUBERNETES_TTL_S: u64 = 15;
const MIXED_MAX: u64 = 3;

/// Makes the attacks on one program.
struct Attacker<'a> {
    program: &'a str,
    places: &'a ProgramPlaces,
    run_ms: u64,
    /// The number of API servers. It is 0 without Kubernetes.
    api_servers: u64,
}

/// Returns the attacks with one fault at one place.
pub fn list(scenario: &Scenario, places: &Places) -> Vec<Attack> {
    let mut ranked: Vec<_> = attackers(scenario, places).flat_map(|attacker| attacker.all()).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    let all = ranked.into_iter().map(|(_, attack)| attack).chain(stores::list(scenario, places));
    all.filter(|attack| is_allowed(scenario, attack)).collect()
}

/// Returns a random mixture of the attacks in `list`. With several API servers, it may also restart a program on a
/// server that is behind.
pub fn mixture(scenario: &Scenario, places: &Places, list: &[Attack], seed: Seed) -> Attack {
    if scenario.cluster.nodes == 0 {
        let Attack(mut series) = stores::series(scenario, places, seed);
        series.retain(|entry| is_allowed(scenario, &Attack(vec![entry.clone()])));
        if !series.is_empty() {
            return Attack(series);
        }
    }
    let mut draws = seed.draws();
    let stale: Vec<_> = attackers(scenario, places).flat_map(|attacker| attacker.stale_servers()).collect();
    let stale: Vec<_> = stale.into_iter().filter(|attack| is_allowed(scenario, attack)).collect();
    if !stale.is_empty() && draws.below(2) == 0 {
        return draws.one_of(&stale);
    }
    let count = if list.is_empty() { 0 } else { draws.between(2, MIXED_MAX) };
    Attack((0..count).flat_map(|_| draws.one_of(list).0).collect())
}

fn attackers<'a>(scenario: &'a Scenario, places: &'a Places) -> impl Iterator<Item = Attacker<'a>> {
    let api_servers = scenario.programs.kubernetes.as_ref().map_or(0, |kubernetes| kubernetes.api_servers);
    let programs = scenario.programs.search.iter().flat_map(|search| &search.on);
    programs.filter(|_| scenario.cluster.nodes > 0).filter_map(move |program| {
        // An operator that only starts and renews its lease has done nothing that a fault could spoil.
        let places = places.0.get(program).filter(|places| api_servers == 0 || !places.writes.is_empty())?;
        Some(Attacker { program, places, run_ms: scenario.run_ms, api_servers })
    })
}

fn is_allowed(scenario: &Scenario, attack: &Attack) -> bool {
    let is_skipped = |kind: &str| scenario.programs.search.iter().flat_map(|it| &it.skip).any(|other| other == kind);
    attack.0.iter().all(|entry| entry.duration_ms > 0 && !is_skipped(entry.kind))
}

impl Attacker<'_> {
    /// Returns each attack with its rank in the list.
    fn all(&self) -> Vec<(usize, Attack)> {
        const TIERS: usize = 3;
        let mut all = Vec::new();
        let mut add = |round: usize, tiers: Vec<(usize, Vec<Entry>)>| {
            all.extend(tiers.into_iter().map(|(tier, entries)| (round * TIERS + tier, Attack(entries))));
        };
        self.places.watches.iter().for_each(|watch| add(0, self.at_watch(watch)));
        self.places.writes.iter().for_each(|write| add(write.round, self.at_write(write)));
        self.places.first_call_ms.iter().for_each(|at_ms| add(0, self.at_any_time(*at_ms)));
        all
    }

    /// The duration of a fault that makes the program's leases expire.
    fn long_ms(&self) -> u64 {
        // A client library may need another TTL to notice that a lease is gone.
        let ttl_s = if self.api_servers > 0 { KUBERNETES_TTL_S } else { self.places.ttl_s.saturating_mul(2) };
        ttl_s.saturating_mul(1_000).min(self.run_ms) + SHORT_MS
    }

    /// Makes an entry that hits the program at this time, and ends with the phase of faults at the latest.
    fn at(&self, kind: &'static str, at_ms: u64, duration_ms: u64) -> Entry {
        let duration_ms = duration_ms.min(self.run_ms.saturating_sub(at_ms));
        Entry::new(kind, self.program, Start::At(at_ms), duration_ms)
    }

    fn when(&self, kind: &'static str, cue: String, from_ms: u64, duration_ms: u64) -> Entry {
        let duration_ms = if from_ms < self.run_ms { duration_ms } else { 0 };
        Entry::new(kind, self.program, Start::When { cue, from_ms }, duration_ms)
    }

    fn at_watch(&self, WatchPlace { key, opened_ms, first_event_ms }: &WatchPlace) -> Vec<(usize, Vec<Entry>)> {
        let event_ms = first_event_ms.map_or(opened_ms + SHORT_MS, |at_ms| at_ms.saturating_sub(LEAD_MS));
        let entry = |kind, at_ms, duration_ms| self.at(kind, at_ms, duration_ms).with("key", key.as_str());
        let mut attacks = Vec::new();
        if first_event_ms.is_some() {
            attacks.extend([
                (0, vec![entry("hold_watch", 0, self.run_ms).with("lag_ms", LAG_MS as i64)]),
                (2, vec![entry("batch_watch", 0, self.run_ms).with("period_ms", BATCH_MS as i64)]),
                (2, vec![entry("hold_watch", event_ms, self.run_ms)]),
                (2, vec![entry("break_watch", event_ms, SHORT_MS)]),
            ]);
        }
        // An API server answers watches from its own cache, which no compaction touches.
        if self.api_servers == 0 {
            let compact = Entry { on: "any".into(), ..self.at("compact", event_ms + SHORT_MS / 2, DOWN_MS) };
            attacks.push((1, vec![entry("break_watch", event_ms, SHORT_MS), compact.with("writes", 1)]));
        }
        attacks
    }

    fn at_write(&self, write: &WritePlace) -> Vec<(usize, Vec<Entry>)> {
        let entry = |kind, moment, duration_ms| self.when(kind, cue(moment, write), 0, duration_ms);
        vec![
            (0, vec![entry("kill", Moment::After, DOWN_MS)]),
            (1, vec![entry("lose_answer", Moment::Before, LOST_MS).with("key", write.key.as_str())]),
            (2, vec![entry("pause", Moment::Before, self.long_ms())]),
            (3, vec![entry("pause", Moment::After, self.long_ms())]),
            (3, vec![entry("kill", Moment::Before, DOWN_MS)]),
        ]
    }

    /// Returns the attacks that need no particular write or watch.
    fn at_any_time(&self, first_call_ms: u64) -> Vec<(usize, Vec<Entry>)> {
        let at_ms = first_call_ms + SHORT_MS;
        let long = |kind| self.at(kind, at_ms, self.long_ms());
        let outage = match self.api_servers {
            0 => Entry { on: "all".into(), ..long("kill") }.with("keep_quorum", false),
            _ => Entry { on: API_SERVER.into(), ..self.at("kill", at_ms, DOWN_MS) },
        };
        let mut attacks =
            vec![(1, vec![outage]), (1, vec![long("partition").with("links", "all")]), (1, vec![long("pause")])];
        if self.places.first_renewal_ms.is_some() {
            // A program that has lost its lease usually writes its keys again, and that write may fail as well.
            let next_write = self.when("lose_answer", "before write".into(), at_ms, LOST_MS);
            attacks.extend([(1, vec![long("expire_lease")]), (1, vec![long("expire_lease"), next_write])]);
        }
        attacks
    }

    /// Returns attacks in which one API server stops learning of changes after a write, and the program is killed after
    /// a later write. If it restarts on that server, it sees the past again.
    fn stale_servers(&self) -> Vec<Attack> {
        let writes = &self.places.writes;
        let servers = (1..=self.api_servers).filter(|_| self.api_servers > 1);
        let pairs = writes.iter().flat_map(|first| writes.iter().map(move |later| (first, later)));
        let pairs = pairs.filter(|(first, later)| first.at_ms + LEAD_MS < later.at_ms);
        let attack = |server, first: &WritePlace, later: &WritePlace| {
            let stale = self.when("hold_watch", cue(Moment::Before, first), 0, self.run_ms).with("by", self.program);
            let stale = Entry { on: format!("{API_SERVER}-{server}"), ..stale };
            Attack(vec![stale, self.when("kill", cue(Moment::After, later), 0, DOWN_MS)])
        };
        servers.flat_map(|server| pairs.clone().map(move |(first, later)| attack(server, first, later))).collect()
    }
}

fn cue(moment: Moment, WritePlace { verb, key, count, .. }: &WritePlace) -> String {
    WriteTrigger { program: String::new(), moment, verb: *verb, count: *count, key: key.clone() }.to_string()
}
