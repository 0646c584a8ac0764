//! Answers progress requests, which ask how far a whole watch stream has come. etcd's counterpart is `progressIfSync`
//! in `server/storage/mvcc/watchable_store.go`.
//!
//! An answer says that each watch of the stream has received all events up to a revision. Clients resume their watches
//! from that revision. So it must be at least the store's revision at the time of the request, and at least every
//! revision that the stream was sent before. A request waits until all watches have reached such a revision.
//!
//! As in etcd, a stream gets no answer if one of its watches begins in the future.
use std::{iter::repeat_n, mem::take};

use super::{Events, Payload, Place, StreamSlot, WatchHub, WatchSlot, WatchUpdate};
use crate::{
    image,
    mvcc::Store,
    types::{Revision, StreamId, WatchId},
};

/// The most progress requests of one stream that may wait. Additional requests get no answer of their own. The limit is
/// needed because all waiting requests are answered in a single step.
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

    /// Returns the revision to put in the header of an update with `events` while a progress request is waiting. It is
    /// the newest revision sent on the stream, counting `events`.
    ///
    /// The request cannot be answered until all watches have reached every revision sent so far. If headers carried the
    /// store's revision, that might never happen while clients keep writing.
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

    /// Treats the stream's waiting progress requests as if they had just arrived. Call it when the stream's set of
    /// watches changes, or when the stream is sent an update with the store's current revision.
    pub(super) fn ask_for_progress_anew(&mut self, slot: StreamSlot) {
        if let Some(Unanswered { count, .. }) = self.progress_unanswered.remove(&slot) {
            *self.progress_asked.entry(slot).or_default() += count;
        }
    }

    /// Handles the progress requests that arrived in this step. A request is answered at once if all watches of its
    /// stream are up to date, and waits if any are behind. It is dropped if a watch starts at a future revision.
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
            // Skip a stream that has watches waiting for room. Its client may never read again, and checking its
            // watches in every step would be wasted work.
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
