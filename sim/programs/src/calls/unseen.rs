//! Tells which changes a program has not seen when it writes, because a fault holds back their events.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use detcd_history::{Change, Event, ProgramEvent, Stamped, Text};
use detcd_node::{net::http2::frames::HEAD_BYTES, proto::etcdserverpb::WatchResponse};
use prost::Message;

use super::{
    forger::Wire,
    grpc::MESSAGE_HEAD_BYTES,
    http1::Api,
    valve::{Cargo, Valve},
};

/// The most items that are read from one connection, starting with the oldest.
const ITEMS_MAX: usize = 64;
/// The most keys that are recorded for one write.
const KEYS_MAX: usize = 3;

/// The events that are held back on each connection of a machine, by the connection's number.
#[derive(Default)]
pub struct Unseen(BTreeMap<u64, Held>);

struct Held {
    wire: Wire,
    /// The keys of the watches.
    watches: BTreeSet<Text>,
    pieces: Vec<Bytes>,
}

impl Unseen {
    pub fn update(&mut self, connection: u64, wire: Wire, received: &Valve) {
        let mut held = Held { wire, watches: BTreeSet::new(), pieces: Vec::new() };
        for item in received.held().take(ITEMS_MAX) {
            if let Cargo::Events(watches) = &item.cargo {
                held.watches.extend(watches.iter().cloned());
                held.pieces.push(item.bytes.clone());
            }
        }
        if held.pieces.is_empty() { self.forget(connection) } else { drop(self.0.insert(connection, held)) }
    }

    pub fn forget(&mut self, connection: u64) {
        self.0.remove(&connection);
    }

    /// Returns an event for each of the keys that have been stale for the longest time at the write `number`.
    pub fn at_write(&self, number: u64, history: &[Stamped]) -> Vec<ProgramEvent> {
        let held = self.0.values();
        let held = held.flat_map(|held| held.revisions().into_iter().map(|revision| (revision, &held.watches)));
        let held: BTreeSet<_> = held.collect();
        if held.is_empty() {
            return Vec::new();
        }
        let changes = history.iter().filter_map(|stamped| match &stamped.event {
            Event::Changed { change, .. } if !change.is_volatile => Some(&**change),
            _ => None,
        });
        let changes: Vec<_> = changes.collect();
        let is_held = |change: &Change| {
            let covers = |watches: &BTreeSet<Text>| watches.iter().any(|watch| change.key.starts_with(&**watch));
            held.iter().any(|(revision, watches)| *revision == change.revision && covers(watches))
        };
        let mut keys = BTreeSet::new();
        let first_unseen = changes.iter().filter(|change| is_held(change) && keys.insert(&change.key));
        let unaware = first_unseen.take(KEYS_MAX).map(|first| {
            let mut revisions = changes.iter().rev().filter(|it| it.key == first.key).map(|it| it.revision);
            let current = revisions.clone().next().unwrap_or(first.revision);
            let seen = revisions.find(|revision| *revision < first.revision);
            ProgramEvent::Unaware { number, key: first.key.clone(), seen, current }
        });
        unaware.collect()
    }
}

impl Held {
    /// Returns the revisions of the events. A response of gRPC that fills several frames has none.
    fn revisions(&self) -> Vec<i64> {
        match self.wire {
            Wire::Http1(Api::Kubernetes) => detcd_kubernetes::revisions_in(&self.pieces.concat()),
            Wire::Http1(Api::Etcd) => {
                let text = String::from_utf8_lossy(&self.pieces.concat()).into_owned();
                let values = text.split(r#""mod_revision":""#).skip(1);
                values.filter_map(|rest| rest.split_once('"')?.0.parse().ok()).collect()
            }
            Wire::Grpc => {
                let messages = self.pieces.iter().filter_map(|frame| frame.get(HEAD_BYTES + MESSAGE_HEAD_BYTES..));
                let events = messages.flat_map(|message| WatchResponse::decode(message).unwrap_or_default().events);
                events.filter_map(|event| Some(event.kv?.mod_revision)).collect()
            }
        }
    }
}
