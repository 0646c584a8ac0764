//! Lists the places at which a fault can hit a program: its writes, its watches and its leases.
use std::collections::BTreeMap;

use detcd_history::{Access, Change, ChangeKind, Event, ProgramEvent, Stamped, Text, family_of, without_random_words};
use serde::{Deserialize, Serialize};

use super::Machines;

/// Of the writes that change a family of keys in the same way, only this many are places.
const ROUNDS_MAX: usize = 3;

/// The places of each program, by its name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Places(pub BTreeMap<String, ProgramPlaces>);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ProgramPlaces {
    /// The time of the program's first call. `None` if it makes none.
    pub first_call_ms: Option<u64>,
    pub writes: Vec<WritePlace>,
    pub watches: Vec<WatchPlace>,
    /// The time at which the program first renews a lease.
    pub first_renewal_ms: Option<u64>,
    /// The longest TTL for which the program has asked.
    pub ttl_s: u64,
}

/// The `count`th write of the program to a key that begins with `key`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WritePlace {
    pub key: String,
    pub count: u64,
    /// The number of earlier places that change the same family of keys in the same way.
    pub round: usize,
    pub at_ms: u64,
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
    /// The write calls, each with its machine, its number and its keys.
    calls: Vec<(&'a Text, u64, &'a [Text])>,
    rounds: BTreeMap<(String, ChangeKind), usize>,
}

impl Places {
    /// Finds the places in the first `until_ms` of a run.
    pub fn of(history: &[Stamped], machines: &Machines, until_ms: u64) -> Places {
        let mut all: BTreeMap<&String, Seen> = BTreeMap::new();
        let events = history.iter().map(|stamped| (stamped.at.0 / 1_000_000, &stamped.event));
        for (at_ms, event) in events.take_while(|(at_ms, _)| *at_ms < until_ms) {
            match event {
                Event::Program { program: machine, what } => {
                    if let Some(program) = machines.get(&**machine) {
                        all.entry(program).or_default().acted(at_ms, machine, what);
                    }
                }
                Event::Changed { change, .. } if !change.is_volatile => {
                    all.values_mut().for_each(|seen| seen.changed(at_ms, change));
                }
                _ => {}
            }
        }
        Places(all.into_iter().map(|(program, seen)| (program.clone(), seen.places)).collect())
    }

    /// Keeps only the places that another run has too, because any other place depends on luck.
    pub fn keep_common(&mut self, other: &Places) {
        self.0.retain(|program, own| {
            let Some(other) = other.0.get(program) else { return false };
            own.writes.retain(|own| other.writes.iter().any(|it| it.key == own.key && it.count >= own.count));
            own.watches.retain(|own| other.watches.iter().any(|it| it.key == own.key));
            true
        });
    }
}

impl<'a> Seen<'a> {
    fn acted(&mut self, at_ms: u64, machine: &'a Text, what: &'a ProgramEvent) {
        let places = &mut self.places;
        match what {
            ProgramEvent::Call { number, access, .. } => {
                places.first_call_ms.get_or_insert(at_ms);
                match access {
                    Access::Write(keys) => self.calls.push((machine, *number, keys)),
                    Access::Grant { ttl_s } => places.ttl_s = places.ttl_s.max(*ttl_s.max(&0) as u64),
                    Access::Renew => places.first_renewal_ms = places.first_renewal_ms.or(Some(at_ms)),
                    Access::Watch(_) | Access::Other => {}
                }
            }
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

    fn changed(&mut self, at_ms: u64, change: &Change) {
        for watch in self.places.watches.iter_mut().filter(|watch| change.key.starts_with(&watch.key)) {
            watch.first_event_ms.get_or_insert(at_ms);
        }
        let Some((machine, number)) = &change.writer else { return };
        let Some(call) = self.calls.iter().rposition(|call| call.0 == machine && call.1 == *number) else { return };
        let Some(written) = self.calls[call].2.iter().find(|key| change.key.starts_with(&***key)) else { return };
        let stable = before_random(&change.name);
        let key = if written.len() < stable.len() { written } else { stable };
        let rounds = self.rounds.entry((family_of(&change.name), change.kind)).or_default();
        if *rounds == ROUNDS_MAX {
            return;
        }
        let earlier = self.calls[..=call].iter().filter(|(.., keys)| keys.iter().any(|other| other.starts_with(key)));
        let count = earlier.count() as u64;
        if self.places.writes.iter().all(|write| write.key != key || write.count != count) {
            self.places.writes.push(WritePlace { key: key.to_owned(), count, round: *rounds, at_ms });
            *rounds += 1;
        }
    }
}

fn before_random(name: &str) -> &str {
    name.split('*').next().unwrap_or_default()
}
