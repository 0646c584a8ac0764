//! Watches: which client stream receives which events.
//!
//! Watches with the same range and options share a topic (`topics.rs`). The watches of a topic form groups, and all
//! watches in a group have received the same events. One group of a topic is *live*: it has received everything, and
//! gets each event when the change is applied. The other groups are *behind*, and read the store's history from some
//! position on (`history.rs`). A group is behind if its watches started at a past or future revision, or if the last
//! change was too much work for one step.
//!
//! If there is an event for a watch whose stream has too many undelivered bytes, the watch leaves its group. It joins a
//! group again when the stream has room.
//!
//! If a revision has too many changes, they are not sent at the moment the revision is applied. Later steps look for
//! the live groups that need these changes, and only those groups fall behind.
//!
//! Invariants:
//! - A watch receives each matching event once and in order. The events of one revision arrive in one update, or in
//!   several if they are many. All but the last of these say that more will follow.
//! - A topic has watches. A group has watches, unless it is being served.
//! - The undelivered bytes of a stream exceed the limit by at most one update.
//!
//! This module may use `mvcc` and the basic types.
mod behind;
mod events;
mod history;
mod progress;
mod ranges;
mod slots;
mod topics;

use std::collections::{BTreeMap, BTreeSet};

pub use self::events::{Event, Events};
use self::{
    behind::Behind,
    history::{Delivery, Slice},
    progress::Unanswered,
    slots::Slots,
    topics::{TopicId, TopicKey, Topics},
};
use crate::{
    image,
    limits::Limits,
    mvcc::{KeyRange, Position, Record, Store},
    rare::{self, Rare},
    types::{Revision, StreamId, WatchId},
};

/// The error text for a watch that asks to start at a negative revision.
pub const NEGATIVE_START: &str = "etcdserver: mvcc: required revision has been compacted";

/// A request from a client's watch stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    Create(Create),
    /// A request to create a watch was refused for this reason. It passes through the hub so that its answer stays in
    /// order with the other answers.
    Refused(&'static str),
    /// Cancels a watch. An unknown id is ignored, as in etcd.
    Cancel(WatchId),
    /// Requests a progress notification for the whole stream. See `progress.rs`.
    Progress,
    /// Reports that the stream has consumed this many bytes of events, which makes room for more.
    Delivered(usize),
    /// The stream has ended.
    Close,
}

image!(enum Request {
    0 => Create(create),
    1 => Refused(reason),
    2 => Cancel(id),
    3 => Progress,
    4 => Delivered(count),
    5 => Close,
});

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Create {
    /// The id for the new watch, or 0 to take the next free one.
    pub id: WatchId,
    pub range: KeyRange,
    /// The first revision of interest, which may lie in the future. 0 for the next revision.
    pub start: Revision,
    pub filter: Filter,
    /// Whether each event includes the key's previous version.
    pub previous: bool,
    /// Whether the watch receives periodic progress notifications while it has no events.
    pub progress: bool,
}

image!(Create { id, range, start, filter, previous, progress });

/// Kinds of events that a watch does not receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Filter {
    pub no_puts: bool,
    pub no_deletes: bool,
}

image!(Filter { no_puts, no_deletes });

impl Filter {
    fn admits(self, record: &Record) -> bool {
        !(if record.is_tombstone() { self.no_deletes } else { self.no_puts })
    }
}

/// A message to a client's watch stream. The updates of one stream must be delivered in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchUpdate {
    pub stream: StreamId,
    /// The watch that the update is for, or -1 if it belongs to no single watch.
    pub watch: WatchId,
    /// The store's revision when the update was made. A watch that is behind may still receive earlier events after it.
    pub revision: Revision,
    pub payload: Payload,
}

impl WatchUpdate {
    /// The approximate size of the update's events on the wire.
    pub fn event_bytes(&self) -> usize {
        match &self.payload {
            Payload::Events(events) => events.bytes(),
            Payload::Created | Payload::Progress | Payload::Canceled(_) => 0,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    Created,
    /// Events in order. The list may be empty if the update only says that a revision is complete.
    Events(Events),
    /// A progress notification: every event up to the update's revision has been sent.
    Progress,
    Canceled(Canceled),
}

/// The reason why a watch was canceled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Canceled {
    /// The client canceled the watch.
    ByClient,
    /// Events that the watch still needed were compacted, up to this revision.
    Compacted(Revision),
    /// The request to create the watch was invalid, for this reason. No watch was created.
    Invalid(&'static str),
}

/// The index of a watch in the slab of watches in [`WatchHub`].
type WatchSlot = usize;
type StreamSlot = usize;
type GroupId = usize;

#[derive(Debug, Clone)]
struct Watch {
    stream: StreamSlot,
    id: WatchId,
    topic: TopicId,
    place: Place,
}

image!(Watch { stream, id, topic, place });

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Group(GroupId),
    /// The watch's stream is full. The watch needs the events from this position on.
    Waiting(Position),
}

image!(enum Place { 0 => Group(group), 1 => Waiting(position) });

#[derive(Debug, Clone)]
struct Stream {
    id: StreamId,
    watches: BTreeMap<WatchId, WatchSlot>,
    /// Watches that a compaction has canceled. As in etcd, their ids are not free until the client cancels them, too.
    compacted: BTreeSet<WatchId>,
    /// Bytes of events in watch updates that the stream has not taken yet.
    undelivered: usize,
    next_id: WatchId,
    /// The watches that left their group because this stream was full. The position says where in history each one
    /// resumes.
    waiting: BTreeSet<(Position, WatchSlot)>,
    is_closed: bool,
}

image!(Stream { id, watches, compacted, undelivered, next_id, waiting, is_closed });

impl Stream {
    fn has_id(&self, id: WatchId) -> bool {
        self.watches.contains_key(&id) || self.compacted.contains(&id)
    }

    /// Returns the next watch id that is unused on this stream. No id is returned twice.
    fn free_id(&mut self) -> WatchId {
        while self.has_id(self.next_id) {
            self.next_id.0 += 1;
        }
        let free = self.next_id;
        self.next_id.0 += 1;
        free
    }
}

/// Watches of one topic that have received the same events.
#[derive(Debug, Clone)]
struct Group {
    topic: TopicId,
    /// The position of the next events that the group needs. `None` if the group is live.
    next: Option<Position>,
    watches: BTreeSet<WatchSlot>,
    /// The value of [`WatchHub::progress_round`] when the group's watches last received events.
    last_events: u64,
}

image!(Group { topic, next, watches, last_events });

/// All watches of all streams.
#[derive(Debug, Clone, Default)]
pub struct WatchHub {
    limits: Limits,
    streams: Slots<Stream>,
    stream_slots: BTreeMap<StreamId, StreamSlot>,
    watches: Slots<Watch>,
    topics: Topics,
    groups: Slots<Group>,
    live: BTreeMap<TopicId, GroupId>,
    /// Changes from this position on have not been matched against the live groups yet, so those groups may still need
    /// their events. `None` if the live groups have received everything.
    unchecked: Option<Position>,
    /// The groups that are behind, without the one that is being served.
    behind: Behind,
    delivery: Option<Delivery>,
    /// The part of history that was read last.
    slice: Option<Slice>,
    /// Whether the current turn belongs to the group that is furthest behind. Otherwise it belongs to the group that is
    /// least behind.
    turn_is_oldest: bool,
    /// Groups that were served in this turn.
    served_in_turn: usize,
    /// The number of progress requests that each stream made in this step.
    progress_asked: BTreeMap<StreamSlot, usize>,
    /// The streams that have room again and whose waiting watches are to be resumed. A stream may have filled up again
    /// since it was added to this set.
    with_room: BTreeSet<StreamSlot>,
    /// Streams that have ended and still have watches.
    closed: Vec<StreamSlot>,
    /// The watches that receive progress notifications.
    with_progress: BTreeSet<WatchSlot>,
    /// The next watch to visit in the current round of progress notifications. `None` if no round is under way.
    progress_from: Option<WatchSlot>,
    /// The number of the current round of progress notifications, counted from 1.
    progress_round: u64,
    /// The streams with progress requests that cannot be answered until their watches have caught up.
    progress_unanswered: BTreeMap<StreamSlot, Unanswered>,
}

image!(WatchHub {
    limits,
    streams,
    stream_slots,
    watches,
    topics,
    groups,
    live,
    unchecked,
    behind,
    delivery,
    slice,
    turn_is_oldest,
    served_in_turn,
    progress_asked,
    with_room,
    closed,
    with_progress,
    progress_from,
    progress_round,
} since 3 { progress_unanswered: BTreeMap::new() });

impl WatchHub {
    pub fn new(limits: Limits) -> WatchHub {
        WatchHub { limits, progress_round: 1, ..WatchHub::default() }
    }

    pub fn handle(&mut self, stream: StreamId, request: Request, store: &Store, updates: &mut Vec<WatchUpdate>) {
        if let Some(slot) = self.stream_slots.get(&stream).filter(|_| !matches!(request, Request::Delivered(_))) {
            self.ask_for_progress_anew(*slot);
        }
        match request {
            Request::Create(create) => self.create(stream, create, store, updates),
            Request::Refused(reason) => {
                let payload = Payload::Canceled(Canceled::Invalid(reason));
                updates.push(WatchUpdate { stream, watch: WatchId(-1), revision: store.revision(), payload });
            }
            Request::Cancel(id) => self.cancel(stream, id, store, updates),
            Request::Progress => self.ask_for_progress(stream),
            Request::Delivered(bytes) => self.delivered(stream, bytes),
            Request::Close => self.close(stream),
        }
    }

    fn create(&mut self, stream_id: StreamId, create: Create, store: &Store, updates: &mut Vec<WatchUpdate>) {
        let slot = *self.stream_slots.entry(stream_id).or_insert_with(|| {
            self.streams.insert(Stream {
                id: stream_id,
                watches: BTreeMap::new(),
                compacted: BTreeSet::new(),
                undelivered: 0,
                next_id: WatchId(0),
                waiting: BTreeSet::new(),
                is_closed: false,
            })
        });
        let stream = &mut self.streams[slot];
        let mut update = |watch, payload| {
            updates.push(WatchUpdate { stream: stream_id, watch, revision: store.revision(), payload })
        };
        if let Err(reason) = validate(&create, stream) {
            // etcd sets both `created` and `canceled` in this response. The gRPC service does so, too.
            return update(WatchId(-1), Payload::Canceled(Canceled::Invalid(reason)));
        }
        let Create { id, range, start, filter, previous, progress } = create;
        let id = if id.0 == 0 { stream.free_id() } else { id };
        update(id, Payload::Created);
        let topic = self.topics.join(TopicKey { range, filter, previous });
        // `place` is only a placeholder. It is replaced when the watch joins its group below.
        let place = Place::Waiting(Position::default());
        let watch = self.watches.insert(Watch { stream: slot, id, topic, place });
        stream.watches.insert(id, watch);
        if progress {
            self.with_progress.insert(watch);
        }
        let next = store.revision().0 + 1;
        let start = if start.0 == 0 { next } else { start.0 };
        let is_live = start == next && self.unchecked.is_none();
        self.join_group(watch, (!is_live).then_some(Position::start_of(Revision(start))));
    }

    fn cancel(&mut self, stream: StreamId, id: WatchId, store: &Store, updates: &mut Vec<WatchUpdate>) {
        let Some(slot) = self.stream_slots.get(&stream) else { return };
        let of_stream = &mut self.streams[*slot];
        let (watch, was_compacted) = (of_stream.watches.get(&id).copied(), of_stream.compacted.remove(&id));
        if let Some(watch) = watch {
            self.remove(watch);
        }
        if watch.is_some() || was_compacted {
            let payload = Payload::Canceled(Canceled::ByClient);
            updates.push(WatchUpdate { stream, watch: id, revision: store.revision(), payload });
        }
    }

    /// Closes a stream. Its watches are removed in later steps, because there may be many.
    fn close(&mut self, stream: StreamId) {
        if let Some(slot) = self.stream_slots.remove(&stream) {
            self.streams[slot].is_closed = true;
            self.closed.push(slot);
        }
    }

    fn delivered(&mut self, stream: StreamId, bytes: usize) {
        let Some(slot) = self.stream_slots.get(&stream) else { return };
        let stream = &mut self.streams[*slot];
        stream.undelivered = stream.undelivered.saturating_sub(bytes);
        if !stream.waiting.is_empty() && stream.undelivered < self.limits.watch_stream_bytes_max {
            self.with_room.insert(*slot);
        }
    }

    /// The watch's group, if the watch has received all events so far.
    fn current_group(&self, watch: WatchSlot, store: &Store) -> Option<&Group> {
        let Place::Group(group) = self.watches[watch].place else { return None };
        let group = &self.groups[group];
        let is_current = match group.next {
            None => self.unchecked.is_none(),
            Some(next) => next == Position::start_of(Revision(store.revision().0 + 1)),
        };
        is_current.then_some(group)
    }

    /// Starts a round of periodic progress notifications, unless one is under way. [`WatchHub::catch_up`] sends them.
    pub(crate) fn begin_progress_round(&mut self) {
        self.progress_from.get_or_insert(0);
    }

    /// Sends the changes of a revision that was just applied to the live watches, unless earlier changes must be sent
    /// first. Returns the work of finding those watches.
    pub fn applied(&mut self, changes: &[Record], store: &Store, updates: &mut Vec<WatchUpdate>) -> usize {
        if self.live.is_empty() || self.unchecked.is_some() {
            return 0;
        }
        let first = Position::start_of(store.revision());
        let (mut left, mut by_topic) = (self.limits.watch_slice_records_max, BTreeMap::<TopicId, Vec<Event>>::new());
        let mut work = 0;
        for record in changes {
            work += self.topics.for_each_match(record, |topic| {
                if left > 0 && self.live.contains_key(&topic) {
                    left -= 1;
                    by_topic.entry(topic).or_default().push(self.topics.event(topic, record, store));
                }
            });
            if left <= work {
                self.unchecked = Some(first);
                return work;
            }
        }
        let mut updates_left = self.limits.watch_updates_per_step_max;
        for (topic, events) in by_topic {
            let (group, events) = (self.live[&topic], Events::new(events));
            let watches = self.groups[group].watches.len();
            if watches <= updates_left && events.bytes() <= self.limits.watch_slice_bytes_max {
                updates_left -= watches;
                self.serve(group, 0, usize::MAX, first, &events, store.revision(), updates);
            } else {
                rare::reached(Rare::WatchGroupLeftBehind);
                self.live.remove(&topic);
                self.place_group(group, first, store.revision());
            }
        }
        work
    }

    /// Tells the hub that the store has changes after `revision` that were not passed to [`WatchHub::applied`].
    pub(crate) fn changed_since(&mut self, revision: Revision) {
        self.unchecked.get_or_insert(Position::start_of(Revision(revision.0 + 1)));
    }

    /// The number of watches.
    pub fn count(&self) -> usize {
        self.watches.len()
    }

    /// The number of watches that lag behind the store. This looks at every stream, and at every group that is behind.
    pub(crate) fn count_slow(&self, store: &Store) -> usize {
        let after = Position::start_of(Revision(store.revision().0 + 1));
        let behind = self.behind.range(..(after, 0)).filter_map(|need| self.behind.get(need));
        let groups = behind.chain(self.delivery.as_ref().map(Delivery::group));
        let waiting: usize = self.streams.iter().map(|(_, stream)| stream.waiting.len()).sum();
        waiting + groups.map(|group| self.groups[group].watches.len()).sum::<usize>()
    }

    /// Removes a watch from everything that refers to it.
    fn remove(&mut self, slot: WatchSlot) {
        self.leave_group(slot);
        let watch = self.watches.remove(slot);
        let stream = &mut self.streams[watch.stream];
        stream.watches.remove(&watch.id);
        if let Place::Waiting(position) = watch.place {
            stream.waiting.remove(&(position, slot));
        }
        self.with_progress.remove(&slot);
        self.topics.leave(watch.topic);
    }

    /// Checks the invariants that this module's documentation lists.
    #[cfg(test)]
    fn check(&self, store: &Store) {
        let mut grouped = 0;
        for (id, group) in self.groups.iter() {
            let is_served = self.delivery.as_ref().is_some_and(|delivery| delivery.group() == id);
            let listed = match group.next {
                None => self.live.get(&group.topic).copied(),
                Some(next) => self.behind.get((next, group.topic)),
            };
            assert!(is_served != (listed == Some(id)), "group {id} is listed once: {group:?}");
            assert!(is_served || !group.watches.is_empty());
            grouped += group.watches.len();
            for slot in &group.watches {
                assert_eq!((self.watches[*slot].topic, self.watches[*slot].place), (group.topic, Place::Group(id)));
            }
        }
        let waiting = self.streams.iter().map(|(_, stream)| stream.waiting.len()).sum::<usize>();
        assert_eq!(grouped + waiting, self.watches.len());
        assert_eq!(self.streams.iter().map(|(_, stream)| stream.watches.len()).sum::<usize>(), self.watches.len());
        assert!(self.behind.range(..).all(|(next, _)| next.main > 0), "{:?} at {}", self.behind, store.revision());
        self.topics.check(self.watches.iter().map(|(_, watch)| watch.topic));
    }
}

/// Rejects invalid requests with etcd's texts (`server/storage/mvcc/watcher.go`).
fn validate(create: &Create, stream: &Stream) -> Result<(), &'static str> {
    if create.start.0 < 0 {
        Err(NEGATIVE_START)
    } else if create.range.is_empty() {
        Err("mvcc: watcher range is empty")
    } else if create.id.0 != 0 && stream.has_id(create.id) {
        Err("mvcc: duplicate watch ID provided on the WatchStream")
    } else {
        Ok(())
    }
}

/// The range of a watch request. An empty key stands for the first possible key.
pub fn range_of_watch(key: bytes::Bytes, range_end: bytes::Bytes) -> KeyRange {
    let key = if key.is_empty() { bytes::Bytes::from_static(b"\0") } else { key };
    KeyRange::new(key, range_end)
}

#[cfg(test)]
mod tests;
