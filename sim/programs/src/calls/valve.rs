//! A queue for one direction of a connection, in which some items can be held back while others pass.
//!
//! Invariant: an item never overtakes an earlier item that [blocks](Lane::blocks) it. So the bytes that leave the valve
//! are valid in their protocol, and etcd's guarantees about the order of events still hold.
use std::{collections::VecDeque, time::Duration};

use bytes::{Bytes, BytesMut};
use detcd_history::{Access, ProgramEvent, Text};
use detcd_sim_core::monitor::trigger::Verb;

#[derive(Default)]
pub struct Valve {
    held: VecDeque<Item>,
    /// The bytes that have passed.
    pub passed: BytesMut,
}

pub struct Item {
    pub bytes: Bytes,
    pub lane: Lane,
    pub cargo: Cargo,
    /// The events that are recorded when the item passes.
    pub events: Vec<ProgramEvent>,
    pub arrived: Duration,
    /// The item stands still until this time, so that a fault that it has triggered can begin.
    pub stands_until: Duration,
    /// Whether a rule has counted the item as an effect.
    pub is_counted: bool,
    /// For the headers of HTTP/2 that a member sends, the same frame without compression.
    pub uncompressed: Option<Bytes>,
    /// Whether a fault has made the item.
    pub is_forged: bool,
}

/// The direction of a valve, as the program sees it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Way {
    Sent,
    Received,
}

/// The part of a connection within which items keep their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    Connection,
    /// A stream of HTTP/2.
    Stream(u32),
    /// One of the watches that share a stream, by the id that the member has given it.
    Watch(u32, i64),
}

/// What an item means to a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cargo {
    /// The end of the request of a read or a write.
    Request(KeyCall),
    /// The start of the answer to a read or a write.
    Answer(KeyCall),
    /// Events of the watches of these keys.
    Events(Vec<Text>),
    Renewal,
    Other,
}

/// A call that reads or writes keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCall {
    pub number: u64,
    pub verb: Verb,
    pub keys: Box<[Text]>,
    /// The target of the request, if it writes an object of Kubernetes that exists already.
    pub object: Option<Text>,
}

impl KeyCall {
    /// Returns `None` if the call neither reads nor writes keys.
    pub fn new(number: u64, request: &str, access: &Access) -> Option<KeyCall> {
        let (verb, keys) = match access {
            Access::Write(keys) => (Verb::of(request), keys.clone()),
            Access::Read(key) => (Verb::Read, [key.clone()].into()),
            _ => return None,
        };
        Some(KeyCall { number, verb, keys, object: None })
    }

    pub fn is_read(&self) -> bool {
        self.verb == Verb::Read
    }

    pub fn has_key(&self, prefix: &str) -> bool {
        self.keys.iter().any(|key| key.starts_with(prefix))
    }
}

impl Lane {
    fn stream(self) -> Option<u32> {
        match self {
            Lane::Connection => None,
            Lane::Stream(stream) | Lane::Watch(stream, _) => Some(stream),
        }
    }

    /// Whether an item in this lane that is held back also holds back a later item in the other lane.
    fn blocks(self, later: Lane) -> bool {
        match (self, later) {
            (Lane::Connection, _) => true,
            (Lane::Watch(..), Lane::Watch(..)) => self == later,
            _ => self.stream() == later.stream(),
        }
    }
}

impl Item {
    pub fn new(bytes: Bytes, lane: Lane, cargo: Cargo, events: Vec<ProgramEvent>) -> Item {
        Item {
            bytes,
            lane,
            cargo,
            events,
            arrived: Duration::ZERO,
            stands_until: Duration::ZERO,
            is_counted: false,
            uncompressed: None,
            is_forged: false,
        }
    }
}

impl Valve {
    pub fn push(&mut self, item: Item) {
        self.held.push_back(item);
    }

    pub fn held(&self) -> impl Iterator<Item = &Item> {
        self.held.iter()
    }

    pub fn holds_nothing(&self) -> bool {
        self.held.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty() && self.passed.is_empty()
    }

    /// Stops holding back the items of a stream whose trailers have come. These must not wait, because HTTP/2
    /// compresses the headers of all streams together (RFC 9113, section 4.3).
    pub fn release_stream(&mut self, stream: u32) {
        let own = self.held.iter_mut().filter(|item| item.lane.stream() == Some(stream));
        own.for_each(|item| item.cargo = Cargo::Other);
    }

    /// Passes on the items for which `is_held` returns false, unless an earlier item blocks them. Returns their events.
    pub fn pass(&mut self, mut is_held: impl FnMut(&mut Item) -> bool) -> Vec<ProgramEvent> {
        let mut events = Vec::new();
        let mut blocking: Vec<Lane> = Vec::new();
        self.held.retain_mut(|item| {
            let stays = blocking.iter().any(|lane| lane.blocks(item.lane)) || is_held(item);
            if !stays {
                self.passed.extend_from_slice(&item.bytes);
                events.append(&mut item.events);
            } else if !blocking.contains(&item.lane) {
                blocking.push(item.lane);
            }
            stays
        });
        events
    }

    /// Drops everything, because the connection has broken.
    pub fn clear(&mut self) {
        *self = Valve::default();
    }
}
