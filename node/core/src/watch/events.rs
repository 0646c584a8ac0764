//! Events, and the lists of them that watches share.
use std::{
    ops::Deref,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use prost::Message as _;

use crate::{
    image,
    image::{Image, ImageError, Reader, Writer},
    mvcc::{Position, Record},
    proto::{etcdserverpb::WatchResponse, mvccpb, mvccpb::event::EventType, wire},
};

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub record: Record,
    pub previous: Option<Record>,
}

image!(Event { record, previous });

impl Event {
    /// The approximate size on the wire. Good enough for limits.
    pub fn bytes(&self) -> usize {
        let of = |record: &Record| record.key().len() + record.value().len() + 32;
        of(&self.record) + self.previous.as_ref().map_or(0, of)
    }

    /// Appends this event as an element of `etcdserverpb.WatchResponse.events`.
    fn encode(&self, out: &mut Vec<u8>) {
        let record = &self.record;
        // The event of a deletion has only the key and the revision.
        let deleted = record.is_tombstone().then(|| mvccpb::KeyValue {
            key: Bytes::copy_from_slice(record.key()),
            mod_revision: record.modified().0,
            ..Default::default()
        });
        let len = deleted.as_ref().map_or_else(|| record.fields().proto_len(), |deleted| deleted.encoded_len());
        let previous_len = self.previous.as_ref().map(|previous| previous.fields().proto_len());
        let kind = if deleted.is_some() { EventType::Delete } else { EventType::Put } as u64;
        let event_len = wire::number_len(mvccpb::Event::TYPE, kind)
            + wire::delimited_len(mvccpb::Event::KV, len)
            + previous_len.map_or(0, |len| wire::delimited_len(mvccpb::Event::PREV_KV, len));
        wire::put_prefix(WatchResponse::EVENTS, event_len, out);
        wire::put_number(mvccpb::Event::TYPE, kind, out);
        wire::put_prefix(mvccpb::Event::KV, len, out);
        match deleted {
            Some(deleted) => deleted.encode(out).expect("a vector grows"),
            None => record.fields().put_proto(out),
        }
        if let (Some(previous), Some(len)) = (&self.previous, previous_len) {
            wire::put_prefix(mvccpb::Event::PREV_KV, len, out);
            previous.fields().put_proto(out);
        }
    }
}

/// An ordered list of events. Clones share the events and their encoded bytes.
#[derive(Debug, Clone)]
pub struct Events {
    shared: Arc<Shared>,
    /// The number of leading events in `shared` that are not part of this list.
    skipped: usize,
    bytes: usize,
    /// Whether the list has all remaining events of its last revision. If not, the watch's next update continues that
    /// revision.
    pub is_complete: bool,
}

#[derive(Debug)]
struct Shared {
    events: Vec<Event>,
    encoded: OnceLock<Encoded>,
}

#[derive(Debug)]
struct Encoded {
    bytes: Bytes,
    /// The offset at which each event begins.
    starts: Vec<usize>,
}

impl Events {
    /// Makes a list from the events of whole revisions.
    pub fn new(events: Vec<Event>) -> Events {
        let bytes = events.iter().map(Event::bytes).sum();
        let shared = Arc::new(Shared { events, encoded: OnceLock::new() });
        Events { shared, skipped: 0, bytes, is_complete: true }
    }

    /// The events from `position` on.
    pub(super) fn since(&self, position: Position) -> Events {
        let left_out = self.partition_point(|event| *event.record.position() < position);
        let bytes: usize = self[..left_out].iter().map(Event::bytes).sum();
        Events { skipped: self.skipped + left_out, bytes: self.bytes - bytes, ..self.clone() }
    }

    /// Encodes all events as elements of `etcdserverpb.WatchResponse.events`, and returns the bytes in parts. Each part
    /// has fewer than `bytes_max` bytes, unless it is a single event. All clones share one encoding.
    pub fn encoded(&self, bytes_max: usize) -> impl Iterator<Item = Bytes> {
        let Encoded { bytes, starts } = self.shared.encoded.get_or_init(|| {
            let (mut bytes, mut starts) = (Vec::new(), Vec::with_capacity(self.shared.events.len()));
            for event in &self.shared.events {
                starts.push(bytes.len());
                event.encode(&mut bytes);
            }
            Encoded { bytes: bytes.into(), starts }
        });
        let mut starts = &starts[self.skipped..];
        std::iter::from_fn(move || {
            let first = *starts.first()?;
            let end_of = |at: usize| starts.get(at + 1).copied().unwrap_or(bytes.len());
            let more = (1..starts.len()).take_while(|at| end_of(*at) - first < bytes_max);
            let last = more.last().unwrap_or(0);
            let part = bytes.slice(first..end_of(last));
            starts = &starts[last + 1..];
            Some(part)
        })
    }

    /// The approximate size on the wire.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Image for Events {
    fn save(&self, out: &mut Writer<'_>) {
        out.list(self.len(), self.iter());
        self.is_complete.save(out);
    }

    fn load(bytes: &mut Reader<'_>) -> Result<Events, ImageError> {
        let events = Events::new(bytes.list()?);
        Ok(Events { is_complete: bytes.load()?, ..events })
    }
}

impl Deref for Events {
    type Target = [Event];

    fn deref(&self) -> &[Event] {
        &self.shared.events[self.skipped..]
    }
}

impl PartialEq for Events {
    fn eq(&self, other: &Events) -> bool {
        self[..] == other[..] && self.is_complete == other.is_complete
    }
}

impl Eq for Events {}
