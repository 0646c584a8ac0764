//! Sums up what the programs have achieved in a run: the history of each key, and what the programs still do at the
//! end.
//!
//! The *late phase* is the second half of the recovery phase. By then a correct program works as it does without
//! faults.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{
    Change, ChangeKind, Event, Fields, Phase, ProgramEvent, Stamped, Text, family_of, without_random_words,
};
use detcd_oracle::describe;
use detcd_sim_core::scenario::programs::{Machines, program_of, without_pod};
use serde::{Deserialize, Serialize};

use super::errors;

/// All times are nanoseconds since the start of the run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// The keys by their [`Change::name`]. Keys that differ only in their random parts share an entry.
    pub(super) keys: BTreeMap<String, KeyHistory>,
    /// The keys by their [`family_of`].
    pub(super) families: BTreeMap<String, Family>,
    pub(super) programs: BTreeMap<String, Work>,
    /// The time at which the recovery phase has begun. `None` if the run has ended before.
    pub(super) recovery: Option<u64>,
    pub(super) end: u64,
    /// Whether a program has been started more than once.
    pub(super) has_restarts: bool,
    /// The patterns of the errors that the programs have printed.
    pub(super) errors: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct KeyHistory {
    pub creations: Vec<u64>,
    pub deletions: Vec<u64>,
    pub is_leased: bool,
    /// Whether the key is a pod that a fault has hit, or belongs to such a pod.
    pub is_hit: bool,
    /// If the key is a volume claim, the names of the pods that have had it.
    pub pods: BTreeSet<String>,
    /// The machine that has last written one of the keys.
    pub writer: Option<String>,
    /// For each field, its sorted values in the keys that exist at the end.
    pub values: BTreeMap<String, Vec<String>>,
    /// For each field, the time of its last change.
    pub changed: BTreeMap<String, u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Family {
    /// The time at which a key was last created or deleted.
    pub last_created_or_deleted: u64,
    pub changes: Late,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Work {
    pub calls: Late,
    pub answers: Late,
    /// The watches that are open both at the start and at the end of the late phase.
    pub lasting_watches: BTreeSet<String>,
    /// The watches that are open at some time in the late phase.
    pub late_watches: BTreeSet<String>,
    /// The watches that have been opened since the program's last restart. `None` if it has not restarted.
    pub watches_since_restart: Option<BTreeSet<String>>,
    /// The descriptions of the calls of the program's pods, without their random words.
    pub requests: BTreeSet<String>,
    /// The time and the missing permission of each of these calls that RBAC has refused.
    pub denials: BTreeMap<String, (u64, String)>,
}

/// Counts how often something happens in each half of the late phase.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Late([u64; 2]);

impl Late {
    pub fn total(self) -> u64 {
        self.0[0] + self.0[1]
    }

    /// Whether it happens so often that a late phase without it would be no coincidence.
    pub fn is_regular(self) -> bool {
        self.0[0] > 0 && self.0[1] > 0
    }

    pub fn multiply(&mut self, factor: u64) {
        self.0 = self.0.map(|count| count * factor);
    }

    fn add(&mut self, half: Option<usize>) {
        half.into_iter().for_each(|half| self.0[half] += 1);
    }
}

impl KeyHistory {
    /// The number of keys that are failed pods at the end.
    pub fn failed_pods(&self) -> usize {
        self.values.get("status.phase").into_iter().flatten().filter(|phase| *phase == "Failed").count()
    }

    /// The number of keys that exist at the end.
    pub fn count(&self) -> usize {
        self.creations.len().saturating_sub(self.deletions.len())
    }
}

/// The state that is needed while a history is read.
#[derive(Default)]
struct Reader<'a> {
    outcome: Outcome,
    /// The latest version of each key that exists.
    live: BTreeMap<&'a Text, &'a Change>,
    /// The number of open watches, by program and key.
    watches: BTreeMap<(&'a String, String), u64>,
    started: BTreeSet<&'a Text>,
    /// The programs of which a fault has hit a pod. Another pod may take its place.
    with_hit_pods: BTreeSet<&'a str>,
}

impl Outcome {
    pub fn of(history: &[Stamped], machines: &Machines) -> Outcome {
        let errors = errors::printed(history, machines).into_iter().map(|error| error.pattern).collect();
        Outcome { errors, ..Outcome::with_late_phase(history, machines, u64::MAX) }
    }

    /// Returns the length of the recovery phase so far.
    pub fn recovery_ns(&self) -> u64 {
        self.recovery.map_or(0, |recovery| self.end - recovery)
    }

    /// Like [`Outcome::of`], but without the errors, and the late phase lasts at most this long.
    pub fn with_late_phase(history: &[Stamped], machines: &Machines, late_ns_max: u64) -> Outcome {
        let end = history.last().map_or(0, |last| last.at.0);
        let recovery = history.iter().find(|it| it.event == Event::Phase(Phase::Recovery)).map(|it| it.at.0);
        let late = recovery.map_or(u64::MAX, |recovery| recovery.midpoint(end).max(end.saturating_sub(late_ns_max)));
        let (early_events, late_events) = history.split_at(history.partition_point(|it| it.at.0 < late));
        let mut reader = Reader { outcome: Outcome { recovery, end, ..Outcome::default() }, ..Reader::default() };
        for stamped in early_events {
            reader.observe(stamped, None, machines);
        }
        let open_early = reader.watches.clone();
        for stamped in late_events {
            reader.observe(stamped, Some(usize::from(stamped.at.0 >= late.midpoint(end))), machines);
        }
        let Reader { mut outcome, live, watches, .. } = reader;
        for watch @ (program, key) in open_early.keys() {
            let work = outcome.programs.entry((*program).clone()).or_default();
            work.late_watches.insert(key.clone());
            work.lasting_watches.extend(watches.contains_key(watch).then(|| key.clone()));
        }
        for change in live.into_values() {
            let history = outcome.keys.get_mut(&*change.name).expect("every change is in the outcome");
            for (field, value) in &change.fields {
                let values = history.values.entry(field.clone()).or_default();
                values.insert(values.partition_point(|other| other < value), value.clone());
            }
        }
        outcome
    }
}

impl<'a> Reader<'a> {
    /// `half` is the half of the late phase in which the event happens, or `None` before that phase.
    fn observe(&mut self, Stamped { at, event, .. }: &'a Stamped, half: Option<usize>, machines: &'a Machines) {
        match event {
            Event::Changed { change, .. } if !change.is_volatile => self.changed(at.0, change, half),
            Event::Program { program: machine, what } => {
                if let Some(program) = program_of(machines, machine) {
                    let is_replacement = self.with_hit_pods.contains(program.as_str());
                    if *what == ProgramEvent::Started && (!self.started.insert(machine) || is_replacement) {
                        self.outcome.has_restarts = true;
                        let work = self.outcome.programs.entry(program.clone()).or_default();
                        work.watches_since_restart = Some(BTreeSet::new());
                    }
                    self.acted(program, what, half);
                    if without_pod(machine) != &**machine {
                        self.pod_acted(at.0, program, what);
                    }
                }
            }
            Event::Fault { fault, on: true, .. } => describe::targets_of_fault(fault).for_each(|it| self.hit(it)),
            _ => {}
        }
    }

    fn hit(&mut self, machine: &'a str) {
        let Some((program, pod)) = machine.split_once(':') else { return };
        self.with_hit_pods.insert(program);
        for change in self.live.values() {
            let [resource, namespace, name] = Vec::from_iter(change.key.split('/'))[..] else { continue };
            let owner = |field| change.fields.get(&format!("metadata.ownerReferences[0].{field}")).map_or("", |it| it);
            let name = if resource == "pods" { Some(name) } else { (owner("kind") == "Pod").then(|| owner("name")) };
            if name.is_some_and(|name| pod == name || pod == format!("{name}.{namespace}")) {
                self.outcome.keys.entry(change.name.to_string()).or_default().is_hit = true;
            }
        }
    }

    fn pod_acted(&mut self, at: u64, program: &str, what: &ProgramEvent) {
        let work = self.outcome.programs.get_mut(program).expect("the program has acted");
        match what {
            ProgramEvent::Call { request, .. } => drop(work.requests.insert(without_random_words(request))),
            ProgramEvent::Denied { request, permission } => {
                work.denials.entry(without_random_words(request)).or_insert((at, permission.to_string()));
            }
            _ => {}
        }
    }

    fn acted(&mut self, program: &'a String, what: &ProgramEvent, half: Option<usize>) {
        let work = self.outcome.programs.entry(program.clone()).or_default();
        match what {
            ProgramEvent::Call { .. } => work.calls.add(half),
            ProgramEvent::Answer { .. } => work.answers.add(half),
            ProgramEvent::Watching { key } => {
                let key = without_random_words(key);
                work.late_watches.extend(half.map(|_| key.clone()));
                if let Some(watches) = &mut work.watches_since_restart {
                    watches.insert(key.clone());
                }
                *self.watches.entry((program, key)).or_default() += 1;
            }
            ProgramEvent::WatchEnded { key, .. } => {
                let watch = (program, without_random_words(key));
                if let Some(open @ 2..) = self.watches.remove(&watch) {
                    self.watches.insert(watch, open - 1);
                }
            }
            _ => {}
        }
    }

    fn changed(&mut self, at: u64, change: &'a Change, half: Option<usize>) {
        let family = self.outcome.families.entry(family_of(&change.name)).or_default();
        family.changes.add(half);
        if change.kind != ChangeKind::Updated {
            family.last_created_or_deleted = at;
        }
        let history = self.outcome.keys.entry(change.name.to_string()).or_default();
        history.is_leased |= change.lease != 0;
        history.writer = change.writer.as_ref().map(|(machine, _)| machine.to_string()).or(history.writer.take());
        let before = match change.kind {
            ChangeKind::Deleted => self.live.remove(&change.key),
            _ => self.live.insert(&change.key, change),
        };
        match (before, change.kind) {
            (Some(_), ChangeKind::Deleted) => history.deletions.push(at),
            (None, ChangeKind::Created | ChangeKind::Updated) => history.creations.push(at),
            _ => {}
        }
        let none = Fields::new();
        let before = before.map_or(&none, |before| &before.fields);
        let fields = change.fields.keys().chain(before.keys());
        for field in fields.filter(|field| before.get(*field) != change.fields.get(*field)) {
            history.changed.insert(field.clone(), at);
        }
        if let Some((namespace, _)) = change.name.strip_prefix("pods/").and_then(|rest| rest.split_once('/')) {
            for (_, claim) in change.fields.iter().filter(|(field, _)| field.ends_with(".claimName")) {
                let claim = self.outcome.keys.get_mut(&format!("persistentvolumeclaims/{namespace}/{claim}"));
                claim.into_iter().for_each(|claim| _ = claim.pods.insert(change.name.to_string()));
            }
        }
    }
}
