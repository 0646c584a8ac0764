//! Lists the places at which a fault can hit a program: its reads, writes, watches, leases, files and pods.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{
    Access, Change, ChangeKind, Event, ProgramEvent, Remark, Stamped, Text, family_of, without_random_words,
};
use detcd_sim_core::{
    monitor::trigger::Verb,
    scenario::programs::{Machines, program_of, without_pod},
};
use serde::{Deserialize, Serialize};

use super::FilePlace;

/// A search aims at no more than this many calls that read similar keys, or change them in the same way.
const ROUNDS_MAX: usize = 3;

/// The places of each program, by its name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Places(pub BTreeMap<String, ProgramPlaces>);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ProgramPlaces {
    /// The time of the program's first call. `None` if it makes none.
    pub first_call_ms: Option<u64>,
    pub writes: Vec<CallPlace>,
    pub reads: Vec<CallPlace>,
    pub watches: Vec<WatchPlace>,
    /// The time at which the program first renews a lease.
    pub first_renewal_ms: Option<u64>,
    /// The longest TTL for which the program has asked.
    pub ttl_s: u64,
    pub files: Vec<FilePlace>,
    /// The time at which the program first listens on a port. `None` if it is no server.
    pub listening_ms: Option<u64>,
    pub pods: Vec<PodPlace>,
}

/// One start of a pod's main container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PodPlace {
    /// The name of the pod's machine. It ends with `*` in place of a random part.
    pub target: String,
    pub started_ms: u64,
    pub ended_ms: Option<u64>,
}

/// The `count`th call of the program with this verb and a key that begins with `key`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CallPlace {
    pub verb: Verb,
    pub key: String,
    pub count: u64,
    /// The number of earlier places that read the same family of keys, or change it in the same way.
    pub round: usize,
    pub at_ms: u64,
    /// Whether the call replaces a whole object of Kubernetes, which fails if that has changed since it was read.
    pub is_update: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WatchPlace {
    pub key: String,
    pub opened_ms: u64,
    /// The time of the first change that the watch reports.
    pub first_event_ms: Option<u64>,
}

/// What one program has done so far.
#[derive(Default)]
struct Seen<'a> {
    places: ProgramPlaces,
    calls: Vec<WriteCall<'a>>,
    rounds: BTreeMap<(String, Verb, ChangeKind), usize>,
    /// The keys of all reads.
    reads: Vec<&'a Text>,
}

struct WriteCall<'a> {
    machine: &'a Text,
    number: u64,
    verb: Verb,
    keys: &'a [Text],
    is_update: bool,
}

impl Places {
    /// Finds the places in the first `until_ms` after the set-up of a run. Their times also count from then.
    pub fn of(history: &[Stamped], machines: &Machines, until_ms: u64) -> Places {
        let mut all: BTreeMap<&String, Seen> = BTreeMap::new();
        let mut volatile = BTreeSet::new();
        let ready = history.iter().rfind(|it| matches!(it.event, Event::Note { text: Remark::Ready, .. }));
        let begin = ready.map_or(0, |ready| ready.at.0);
        let events = history.iter().filter(|stamped| stamped.at.0 >= begin || !is_counted(&stamped.event));
        let events = events.map(|stamped| (stamped.at.0.saturating_sub(begin) / 1_000_000, &stamped.event));
        for (at_ms, event) in events.take_while(|(at_ms, _)| *at_ms < until_ms) {
            match event {
                Event::Program { program: machine, what } => {
                    if let Some(program) = program_of(machines, machine) {
                        all.entry(program).or_default().acted(at_ms, machine, what);
                    }
                }
                Event::Changed { change, .. } if !change.is_volatile => {
                    all.values_mut().for_each(|seen| seen.changed(at_ms, change));
                }
                Event::Changed { change, .. } => drop(volatile.insert(&*change.key)),
                _ => {}
            }
        }
        all.values_mut().for_each(|seen| seen.places.reads.retain(|read| !volatile.contains(read.key.as_str())));
        Places(all.into_iter().map(|(program, seen)| (program.clone(), seen.places)).collect())
    }

    /// Keeps only the places that another run has too, because any other place depends on luck.
    pub fn keep_common(&mut self, other: &Places) {
        self.0.retain(|program, own| {
            let Some(other) = other.0.get(program) else { return false };
            let reaches = |it: &CallPlace, own: &CallPlace| it.is_like(own.verb, &own.key) && it.count >= own.count;
            own.writes.retain(|own| other.writes.iter().any(|it| reaches(it, own)));
            own.reads.retain(|own| other.reads.iter().any(|it| reaches(it, own)));
            own.watches.retain_mut(|own| {
                let Some(other) = other.watches.iter().find(|it| it.key == own.key) else { return false };
                own.first_event_ms = own.first_event_ms.map(|at_ms| at_ms.min(other.first_event_ms.unwrap_or(at_ms)));
                true
            });
            own.files.retain(|own| other.files.iter().any(|it| it.is(own.operation, &own.path)));
            for pod in own.pods.iter_mut().filter(|own| other.pods.iter().all(|it| it.target != own.target)) {
                let mut starts = pod.target.rmatch_indices(['-', ':']).map(|(end, _)| &pod.target[..=end]);
                let common = starts.find(|start| other.pods.iter().any(|it| it.target.starts_with(start)));
                pod.target = common.map_or(program.clone(), |start| format!("{start}*"));
            }
            // Watches are opened side by side, so their order is luck, too.
            own.watches.sort_by(|one, next| one.key.cmp(&next.key));
            true
        });
    }
}

/// Whether a trigger counts this event. It does so only from the end of the set-up on.
fn is_counted(event: &Event) -> bool {
    match event {
        Event::Program { what: ProgramEvent::Call { access, .. }, .. } => {
            matches!(access, Access::Read(_) | Access::Write(_))
        }
        _ => matches!(event, Event::Changed { .. } | Event::Program { what: ProgramEvent::FileOp { .. }, .. }),
    }
}

impl CallPlace {
    fn is_like(&self, verb: Verb, key: &str) -> bool {
        self.verb == verb && self.key == key
    }
}

impl<'a> Seen<'a> {
    fn acted(&mut self, at_ms: u64, machine: &'a Text, what: &'a ProgramEvent) {
        let places = &mut self.places;
        match what {
            ProgramEvent::Call { number, request, access, .. } => {
                places.first_call_ms.get_or_insert(at_ms);
                match access {
                    Access::Write(keys) => {
                        let is_update = request.starts_with("update ");
                        self.calls.push(WriteCall {
                            machine,
                            number: *number,
                            verb: Verb::of(request),
                            keys,
                            is_update,
                        });
                    }
                    Access::Grant { ttl_s } => places.ttl_s = places.ttl_s.max(*ttl_s.max(&0) as u64),
                    Access::Renew => places.first_renewal_ms = places.first_renewal_ms.or(Some(at_ms)),
                    Access::Read(key) => self.read(at_ms, key),
                    Access::Watch(_) | Access::Other => {}
                }
            }
            ProgramEvent::Started if without_pod(machine) != &**machine => {
                places.pods.push(PodPlace { target: machine.to_string(), started_ms: at_ms, ended_ms: None });
            }
            ProgramEvent::Ended { .. } => {
                if let Some(pod) = places.pods.iter_mut().rfind(|pod| pod.target == **machine) {
                    pod.ended_ms = Some(at_ms);
                }
            }
            ProgramEvent::FileOp { operation, path } => FilePlace::add(&mut places.files, *operation, path, at_ms),
            ProgramEvent::Listening { .. } => places.listening_ms = places.listening_ms.or(Some(at_ms)),
            ProgramEvent::Watching { key } => {
                let key = before_random(&without_random_words(key)).to_owned();
                let family = family_of(&key);
                let similar = places.watches.iter().filter(|watch| family_of(&watch.key) == family);
                if similar.clone().count() < ROUNDS_MAX && similar.into_iter().all(|watch| watch.key != key) {
                    places.watches.push(WatchPlace { key, opened_ms: at_ms, first_event_ms: None });
                }
            }
            _ => {}
        }
    }

    fn read(&mut self, at_ms: u64, read: &'a Text) {
        self.reads.push(read);
        let key = before_random(&without_random_words(read)).to_owned();
        let family = family_of(&key);
        let round = self.places.reads.iter().filter(|other| family_of(&other.key) == family).count();
        if round < ROUNDS_MAX {
            let count = self.reads.iter().filter(|other| other.starts_with(&key)).count() as u64;
            self.places.reads.push(CallPlace { verb: Verb::Read, key, count, round, at_ms, is_update: false });
        }
    }

    fn changed(&mut self, at_ms: u64, change: &Change) {
        for watch in self.places.watches.iter_mut().filter(|watch| change.key.starts_with(&watch.key)) {
            watch.first_event_ms.get_or_insert(at_ms);
        }
        let Some((machine, number)) = &change.writer else { return };
        let Some(call) = self.calls.iter().rposition(|call| call.machine == machine && call.number == *number) else {
            return;
        };
        let WriteCall { verb, keys, is_update, .. } = self.calls[call];
        let Some(written) = keys.iter().find(|key| change.key.starts_with(&***key)) else { return };
        let stable = before_random(&change.name);
        let key = if written.len() < stable.len() { written } else { stable };
        let rounds = self.rounds.entry((family_of(&change.name), verb, change.kind)).or_default();
        if *rounds == ROUNDS_MAX {
            return;
        }
        let earlier = self.calls[..=call].iter().filter(|call| verb.selects(call.verb));
        let count = earlier.filter(|call| call.keys.iter().any(|other| other.starts_with(key))).count() as u64;
        if self.places.writes.iter().all(|write| !write.is_like(verb, key) || write.count != count) {
            self.places.writes.push(CallPlace { verb, key: key.to_owned(), count, round: *rounds, at_ms, is_update });
            *rounds += 1;
        }
    }
}

fn before_random(name: &str) -> &str {
    name.split('*').next().unwrap_or_default()
}
