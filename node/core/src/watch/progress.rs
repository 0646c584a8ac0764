//! Answers progress requests, which ask how far a whole watch stream has come. etcd's counterpart is `progressIfSync`
//! in `server/storage/mvcc/watchable_store.go`.
//!
//! An answer says that each watch of the stream has received all events up to a revision. Clients resume from that
//! revision, so it must not be older than the request, or than any revision that the stream was sent before. A request
//! waits until there is such a revision.
//!
//! As in etcd, a stream gets no answer if one of its watches begins in the future.
use std::{iter::repeat_n, mem::take};

use super::{Events, Payload, Place, StreamSlot, WatchHub, WatchSlot, WatchUpdate};
use crate::{
    image,
    mvcc::Store,
    types::{Revision, StreamId, WatchId},
};

/// The most progress requests of one stream that may wait. Further ones get no answer of their own, because all answers
/// are sent in one step.
const UNANSWERED_MAX: usize = 1_000;

/// The progress requests of one stream that are waiting.
#[derive(Debug, Clone)]
pub(super) struct Unanswered {
    count: usize,
    /// The newest revision that the stream has been sent.
    told: Revision,
}

image!(Unanswered { count, told });

impl Unanswered {
    pub fn tell(&mut self, revision: Revision) {
        self.told = self.told.max(revision);
    }

    /// The revision for the header of an update with these events. It is not the store's revision, because the watches
    /// might never reach that while clients keep writing.
    pub fn header_of(&mut self, events: &Events) -> Revision {
        self.tell(events.last().map_or(self.told, |event| event.record.modified()));
        self.told
    }
}

impl WatchHub {
    /// Notes a progress request. It is answered at the end of the step, so that many requests need only one pass over
    /// the stream's watches.
    pub(super) fn ask_for_progress(&mut self, stream: StreamId) {
        if let Some(slot) = self.stream_slots.get(&stream) {
            *self.progress_asked.entry(*slot).or_default() += 1;
        }
    }

    /// Treats the stream's waiting requests as new ones. This is needed when its watches change, or when it is sent the
    /// store's revision.
    pub(super) fn ask_for_progress_anew(&mut self, slot: StreamSlot) {
        if let Some(Unanswered { count, .. }) = self.progress_unanswered.remove(&slot) {
            *self.progress_asked.entry(slot).or_default() += count;
        }
    }

    /// Answers the new requests, or lets them wait.
    pub(super) fn answer_progress(&mut self, store: &Store, updates: &mut Vec<WatchUpdate>) {
        let now = store.revision();
        for (slot, count) in take(&mut self.progress_asked) {
            let stream = &self.streams[slot];
            let reached = || stream.watches.values().map(|watch| self.complete_up_to(*watch, store));
            if reached().all(|revision| revision == now) {
                updates.extend(repeat_n(answer(stream.id, now), count));
            } else if reached().all(|revision| revision <= now) {
                self.progress_unanswered.insert(slot, Unanswered { count: count.min(UNANSWERED_MAX), told: now });
            }
        }
    }

    /// Answers the waiting requests of the streams whose watches have now caught up far enough.
    pub(super) fn answer_late_progress(&mut self, store: &Store, updates: &mut Vec<WatchUpdate>) {
        let mut unanswered = take(&mut self.progress_unanswered);
        unanswered.retain(|slot, Unanswered { count, told }| {
            let stream = &self.streams[*slot];
            // A client that reads nothing may wait for ever, so its watches are not searched in each step.
            if !stream.waiting.is_empty() {
                return true;
            }
            let mut reached = stream.watches.values().map(|watch| self.complete_up_to(*watch, store));
            let common = reached.try_fold(store.revision(), |least, own| (own >= *told).then(|| own.min(least)));
            updates.extend(common.into_iter().flat_map(|revision| repeat_n(answer(stream.id, revision), *count)));
            common.is_none()
        });
        self.progress_unanswered = unanswered;
    }

    /// The revision up to which the watch needs no more events. It lies in the future if the watch starts in the
    /// future.
    fn complete_up_to(&self, watch: WatchSlot, store: &Store) -> Revision {
        let next = match self.watches[watch].place {
            Place::Group(group) => self.groups[group].next.or(self.unchecked),
            Place::Waiting(position) => Some(position),
        };
        next.map_or(store.revision(), |next| Revision(next.main - 1))
    }
}

fn answer(stream: StreamId, revision: Revision) -> WatchUpdate {
    WatchUpdate { stream, watch: WatchId(-1), revision, payload: Payload::Progress }
}
