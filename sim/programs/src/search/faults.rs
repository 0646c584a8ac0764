//! Turns the places of a survey into the faults that a search tries.
//!
//! A short sweep tries only the start of the list, so [`Rank`] puts the faults first that are likeliest to find a bug.
use std::collections::BTreeSet;

use detcd_sim_core::{
    faults::programs::{CallError, CallKind, Failure},
    monitor::trigger::{Moment, Verb, WriteTrigger},
    scenario::{
        Cue, Scenario,
        programs::{API_SERVER, KubernetesOptions},
    },
};
use detcd_world::seed::Seed;

use super::{
    chosen::{Action, Fault, Faults, On, Start},
    pods, stores,
};
use crate::oracle::{CallPlace, Places, ProgramPlaces, WatchPlace};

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
/// The duration of a fault that fails one call. An error takes as long to arrive, so a retry succeeds.
const ONE_CALL_MS: u64 = 1;
/// The time that the other client of a conflict gets for its write.
const CONFLICT_MS: u64 = 50;
/// In a rolling restart, an API server is killed this long after SIGTERM, because open watches keep it from exiting.
const GRACE_MS: u64 = 2_000;
/// The time between the restarts of two API servers.
const ROLLING_MS: u64 = 5_000;
const MIXED_MAX: u64 = 3;

/// The position of a fault in the list. Faults of equal rank stay in the order of their programs and their places.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// See [`CallPlace::round`]. The round counts more than the tier, because a write that repeats an earlier one
    /// probably comes from the same code, which a fault has tested already.
    round: usize,
    tier: Tier,
}

/// The tiers are ordered by the bugs of `reports/known-bugs.md` that they have found, for the runs that they cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    /// A kill after a deletion. Programs delete seldom, and the deleted key is often their only reminder of the work
    /// that is left. This has found RabbitMQ's bug 782 and Dask's bug 975.
    Deletion,
    /// A watch that lags, and a kill after a creation or after a write to etcd. These have found Kubernetes' bug 130103
    /// and both bugs of the tutorial's operator.
    Proven,
    /// The creation of an object fails, so a sequence of creations stops halfway, and the operator lives on. This has
    /// found Dask's bug 976.
    FailedCreation,
    /// A pod fails. These faults are few, and only they test how an operator repairs its application.
    Pods,
    /// A kill after the update of an object. Updates are many, and the next reconciliation usually repeats them.
    Update,
    /// The program loses an answer, a lease, its place in a watch or the store. It then runs code for errors, which
    /// its own tests seldom reach. These have found the bugs of go-zero and of etcd3.
    Losses,
    /// Any other call fails. Client libraries retry many of these calls by themselves.
    Errors,
    /// The program loses nothing, and only learns or acts late. These faults mostly vary those of the other tiers.
    Delays,
}

impl Tier {
    fn in_round(self, round: usize) -> Rank {
        Rank { round, tier: self }
    }

    /// The rank at a place that repeats no other.
    fn first(self) -> Rank {
        self.in_round(0)
    }
}

/// A program that the search tests as a client of etcd or of Kubernetes.
struct Client<'a> {
    program: &'a str,
    places: &'a ProgramPlaces,
    run_ms: u64,
    /// The number of API servers. It is 0 without Kubernetes.
    api_servers: u64,
}

/// Returns the faults of the seeds from 1 on. Each item aims at one place.
pub(super) fn list(scenario: &Scenario, places: &Places) -> Vec<Faults> {
    let mut ranked: Vec<_> = clients(scenario, places).flat_map(|client| client.all()).collect();
    ranked.extend(pods::list(scenario, places).into_iter().map(|fault| (Tier::Pods.first(), vec![fault])));
    ranked.sort_by_key(|(rank, _)| *rank);
    let all = ranked.into_iter().map(|(_, faults)| Faults(faults)).chain(stores::list(scenario, places));
    // Several programs may ask for the same outage of their store.
    let mut seen = BTreeSet::new();
    all.filter(|faults| are_allowed(scenario, faults) && seen.insert(faults.to_toml().to_string())).collect()
}

/// Returns a random mixture of the items of `list`. With several API servers, it may also restart a program on a server
/// that is behind.
pub(super) fn mixture(scenario: &Scenario, places: &Places, list: &[Faults], seed: Seed) -> Faults {
    if scenario.cluster.nodes == 0 {
        let Faults(mut series) = stores::series(scenario, places, seed);
        series.retain(|fault| is_allowed(scenario, fault));
        if !series.is_empty() {
            return Faults(series);
        }
    }
    let mut draws = seed.draws();
    let stale = clients(scenario, places).flat_map(|client| client.stale_servers());
    let stale: Vec<_> = stale.filter(|faults| are_allowed(scenario, faults)).collect();
    if !stale.is_empty() && draws.below(2) == 0 {
        return draws.one_of(&stale);
    }
    let count = if list.is_empty() { 0 } else { draws.between(2, MIXED_MAX) };
    Faults((0..count).flat_map(|_| draws.one_of(list).0).collect())
}

fn clients<'a>(scenario: &'a Scenario, places: &'a Places) -> impl Iterator<Item = Client<'a>> {
    let api_servers = scenario.programs.kubernetes.as_ref().map_or(0, |kubernetes| kubernetes.api_servers);
    let programs = scenario.programs.search.iter().flat_map(|search| &search.on);
    programs.filter(|_| scenario.cluster.nodes > 0).filter_map(move |program| {
        // An operator that only starts and renews its lease has done nothing that a fault could spoil.
        let places = places.0.get(program).filter(|places| api_servers == 0 || !places.writes.is_empty())?;
        Some(Client { program, places, run_ms: scenario.run_ms, api_servers })
    })
}

/// A fault has no duration if it would begin after the phase of faults.
fn is_allowed(scenario: &Scenario, fault: &Fault) -> bool {
    let is_skipped = scenario.programs.search.iter().any(|search| search.skip.contains(&fault.action.kind()));
    // A test need not retry its calls, so it must always find a working API server.
    let has_tests = scenario.programs.kubernetes.iter().any(KubernetesOptions::has_tests);
    let hits_test = has_tests && matches!(&fault.on, On::Program(name, _) if name.starts_with(API_SERVER));
    fault.duration_ms > 0 && !is_skipped && !hits_test
}

fn are_allowed(scenario: &Scenario, faults: &Faults) -> bool {
    faults.0.iter().all(|fault| is_allowed(scenario, fault))
}

/// Items of the list, each with its rank.
type Ranked = Vec<(Rank, Vec<Fault>)>;

impl Client<'_> {
    fn all(&self) -> Ranked {
        let watches = self.places.watches.iter().flat_map(|watch| self.at_watch(watch));
        let writes = self.places.writes.iter().flat_map(|write| self.at_write(write));
        let others = self.places.first_call_ms.iter().flat_map(|at_ms| self.at_any_time(*at_ms));
        let reads = self.places.reads.iter().filter_map(|read| self.at_read(read));
        watches.chain(writes).chain(reads).chain(others).chain(self.of_api_servers()).collect()
    }

    /// The duration of a fault that makes the program's leases expire.
    fn long_ms(&self) -> u64 {
        // A client library may need another TTL to notice that a lease is gone.
        let ttl_s = if self.api_servers > 0 { KUBERNETES_TTL_S } else { self.places.ttl_s.saturating_mul(2) };
        ttl_s.saturating_mul(1_000).min(self.run_ms) + SHORT_MS
    }

    /// Makes a fault that hits the program at this time, and ends with the phase of faults at the latest.
    fn at(&self, action: Action, at_ms: u64, duration_ms: u64) -> Fault {
        let duration_ms = duration_ms.min(self.run_ms.saturating_sub(at_ms));
        Fault::new(action, On::named(self.program), Start::At(at_ms), duration_ms)
    }

    fn when(&self, action: Action, trigger: WriteTrigger, from_ms: u64, duration_ms: u64) -> Fault {
        let duration_ms = if from_ms < self.run_ms { duration_ms } else { 0 };
        Fault::new(action, On::named(self.program), Start::When { trigger: Cue::Write(trigger), from_ms }, duration_ms)
    }

    fn trigger(&self, moment: Moment, CallPlace { verb, key, count, .. }: &CallPlace) -> WriteTrigger {
        // A place has the count 0 if no call has its key, and a trigger counts from 1.
        WriteTrigger { program: self.program.to_owned(), moment, verb: *verb, count: (*count).max(1), key: key.clone() }
    }

    /// These faults begin just before the first event, because runs share all that comes before their faults.
    fn at_watch(&self, WatchPlace { key, opened_ms, first_event_ms }: &WatchPlace) -> Ranked {
        let event_ms = first_event_ms.map_or(opened_ms + SHORT_MS, |at_ms| at_ms.saturating_sub(LEAD_MS));
        let hold = |lag_ms| Action::HoldWatch { key: Some(key.clone()), lag_ms };
        let batch = Action::BatchWatch { key: key.clone(), period_ms: BATCH_MS };
        let broken = self.at(Action::BreakWatch { key: key.clone() }, event_ms, SHORT_MS);
        let mut ranked = Vec::new();
        if first_event_ms.is_some() {
            ranked.extend([
                (Tier::Proven.first(), vec![self.at(hold(Some(LAG_MS)), event_ms, self.run_ms)]),
                (Tier::Delays.first(), vec![self.at(batch, event_ms, self.run_ms)]),
                (Tier::Delays.first(), vec![self.at(hold(None), event_ms, self.run_ms)]),
                (Tier::Delays.first(), vec![broken.clone()]),
            ]);
        }
        // An API server answers watches from its own cache, which no compaction touches.
        if self.api_servers == 0 {
            let compact = self.at(Action::Compact { writes: 1 }, event_ms + SHORT_MS / 2, DOWN_MS);
            ranked.push((Tier::Losses.first(), vec![broken, Fault { on: On::AnyMember, ..compact }]));
        }
        ranked
    }

    /// Makes a fault that fails this call. Its error is neither 429 nor 503, which client-go retries by itself.
    fn fail(&self, call: &CallPlace, moment: Moment) -> Vec<Fault> {
        let is_executed = moment == Moment::After;
        let error = if is_executed { CallError::Timeout } else { CallError::Internal };
        let calls = if call.verb == Verb::Read { CallKind::Reads } else { CallKind::Writes };
        let action = Action::FailCall { key: call.key.clone(), failure: Failure { calls, error, is_executed } };
        vec![self.when(action, self.trigger(moment, call), 0, ONE_CALL_MS)]
    }

    /// A read has no effect, so it fails at only one moment. The list that fills an operator's cache is left out,
    /// because its library repeats it until it succeeds.
    fn at_read(&self, read: &CallPlace) -> Option<(Rank, Vec<Fault>)> {
        let fills_cache = self.api_servers > 0
            && self.places.watches.iter().any(|watch| watch.key == read.key && read.at_ms <= watch.opened_ms);
        (!fills_cache).then(|| (Tier::Errors.in_round(read.round), self.fail(read, Moment::Before)))
    }

    fn at_write(&self, write: &CallPlace) -> Ranked {
        let fault = |action, moment, duration_ms| vec![self.when(action, self.trigger(moment, write), 0, duration_ms)];
        let lose_answer = Action::LoseAnswer { key: Some(write.key.clone()) };
        let (kill_tier, error_tier) = match write.verb {
            Verb::Delete => (Tier::Deletion, Tier::Errors),
            Verb::Create => (Tier::Proven, Tier::FailedCreation),
            _ if self.api_servers > 0 => (Tier::Update, Tier::Errors),
            _ => (Tier::Proven, Tier::Errors),
        };
        // The moment after a write is much like the moment before the next one, and an error after a write is much like
        // a lost answer. So the last three faults nearly repeat others. They wait for the next round, whose faults are
        // repetitions too.
        let next_round = write.round + 1;
        let mut ranked = vec![
            (kill_tier.in_round(write.round), fault(Action::Kill, Moment::After, DOWN_MS)),
            (error_tier.in_round(write.round), self.fail(write, Moment::Before)),
            (Tier::Losses.in_round(write.round), fault(lose_answer, Moment::Before, LOST_MS)),
            (Tier::Delays.in_round(write.round), fault(Action::Pause, Moment::Before, self.long_ms())),
            (Tier::Update.in_round(next_round), fault(Action::Pause, Moment::After, self.long_ms())),
            (Tier::Update.in_round(next_round), fault(Action::Kill, Moment::Before, DOWN_MS)),
            (Tier::Errors.in_round(next_round), self.fail(write, Moment::After)),
        ];
        if write.is_update {
            let conflict = fault(Action::Conflict { key: write.key.clone() }, Moment::Before, CONFLICT_MS);
            ranked.push((Tier::Errors.in_round(write.round), conflict));
        }
        ranked
    }

    /// Returns the faults of the API servers as a whole. They begin when the program begins to write.
    fn of_api_servers(&self) -> Ranked {
        let Some(first) = self.places.writes.first().filter(|_| self.api_servers > 0) else { return Vec::new() };
        let refuse = |error| {
            let failure = Failure { calls: CallKind::All, error, is_executed: false };
            Action::FailCall { key: String::new(), failure }
        };
        let last = self.places.writes.last().unwrap_or(first);
        let refusal = |error, write| vec![self.when(refuse(error), self.trigger(Moment::Before, write), 0, SHORT_MS)];
        let restart = |number: u64| {
            let server = if self.api_servers > 1 { format!("{API_SERVER}-{number}") } else { API_SERVER.into() };
            let at_ms = first.at_ms + (number - 1) * ROLLING_MS;
            let faults =
                [self.at(Action::Stop, at_ms, GRACE_MS + DOWN_MS), self.at(Action::Kill, at_ms + GRACE_MS, DOWN_MS)];
            faults.map(|fault| Fault { on: On::named(&server), ..fault })
        };
        let mut ranked = vec![
            (Tier::Losses.first(), (1..=self.api_servers).flat_map(restart).collect()),
            (Tier::Errors.first(), refusal(CallError::Overloaded, first)),
            (Tier::Errors.first(), refusal(CallError::Unavailable, last)),
        ];
        // A program may watch dozens of kinds that never change, so one fault breaks all its watches.
        if self.places.watches.iter().any(|watch| watch.first_event_ms.is_none()) {
            let broken = self.at(Action::BreakWatch { key: String::new() }, first.at_ms, SHORT_MS);
            ranked.push((Tier::Delays.first(), vec![broken]));
        }
        ranked
    }

    /// Returns the faults that need no particular write or watch. Each costs the program its store or its lease.
    fn at_any_time(&self, first_call_ms: u64) -> Ranked {
        let at_ms = first_call_ms + SHORT_MS;
        let long = |action| self.at(action, at_ms, self.long_ms());
        let outage = match self.api_servers {
            0 => Fault { on: On::AllMembers, ..long(Action::Kill) },
            _ => Fault { on: On::named(API_SERVER), ..self.at(Action::Kill, at_ms, DOWN_MS) },
        };
        let mut all = vec![vec![outage], vec![long(Action::Partition { is_total: true })], vec![long(Action::Pause)]];
        if self.places.first_renewal_ms.is_some() {
            // A program that has lost its lease usually writes its keys again, and that write may fail as well.
            let any_write =
                CallPlace { verb: Verb::Write, key: String::new(), count: 1, round: 0, at_ms, is_update: false };
            let trigger = self.trigger(Moment::Before, &any_write);
            let next_write = self.when(Action::LoseAnswer { key: None }, trigger, at_ms, LOST_MS);
            all.extend([vec![long(Action::ExpireLease)], vec![long(Action::ExpireLease), next_write]]);
        }
        all.into_iter().map(|faults| (Tier::Losses.first(), faults)).collect()
    }

    /// Returns pairs of faults: one API server stops learning of changes at a write, and the program is killed after a
    /// later write. If it restarts on that server, it sees the past again.
    fn stale_servers(&self) -> Vec<Faults> {
        let writes = &self.places.writes;
        let servers = (1..=self.api_servers).filter(|_| self.api_servers > 1);
        let pairs = writes.iter().flat_map(|first| writes.iter().map(move |later| (first, later)));
        let pairs = pairs.filter(|(first, later)| first.at_ms + LEAD_MS < later.at_ms);
        let faults = |server, first: &CallPlace, later: &CallPlace| {
            let hold = Action::HoldWatch { key: None, lag_ms: None };
            let stale = self.when(hold, self.trigger(Moment::Before, first), 0, self.run_ms);
            let stale = Fault { on: On::named(&format!("{API_SERVER}-{server}")), ..stale };
            Faults(vec![stale, self.when(Action::Kill, self.trigger(Moment::After, later), 0, DOWN_MS)])
        };
        servers.flat_map(|server| pairs.clone().map(move |(first, later)| faults(server, first, later))).collect()
    }
}
