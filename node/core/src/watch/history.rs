//! Serves watches that are behind, by reading their events from the store's history. The watches take turns.
//!
//! History is read in slices. A slice has the events of all topics that are behind, so watches at similar positions
//! share it, even if their ranges differ. The hub serves groups in turns, alternating between the groups that are least
//! behind and the groups that are furthest behind. So a watch that is only slightly behind does not wait for one that
//! reads all of history.
//!
//! Each step does a limited part of this work. A group with many watches is served in several steps.
use std::{collections::BTreeMap, ops::Bound};

use super::{
    Canceled, Events, Group, GroupId, Payload, Place, StreamSlot, TopicId, Watch, WatchHub, WatchSlot, WatchUpdate,
    behind::Need, events::Event,
};
use crate::{
    image,
    mvcc::{Position, Store},
    rare::{self, Rare},
    types::{Revision, WatchId},
};

/// The most groups that are served in one turn, not counting groups whose events are in the slice that was read last.
/// Without this limit, a steady supply of groups that are behind at the same position would starve all other groups.
const GROUPS_PER_TURN: usize = 100;

/// The number of records that can be read for the cost of sending one watch update.
const RECORDS_PER_UPDATE: usize = 50;

/// The events in one stretch of the store's history, grouped by topic.
#[derive(Debug, Clone)]
pub(super) struct Slice {
    first: Position,
    /// The first position after the slice.
    end: Position,
    /// The slice's number: see [`Behind::is_in_slice`](super::behind::Behind::is_in_slice).
    number: u64,
    events: BTreeMap<TopicId, Events>,
}

image!(Slice { first, end, number, events });

/// A delivery to one group of watches that is in progress. It may take several steps; `from` is the first watch that
/// has not been served yet.
#[derive(Debug, Clone)]
pub(super) enum Delivery {
    Events {
        group: GroupId,
        from: WatchSlot,
        events: Events,
        next: Position,
    },
    /// The events that the group needs were compacted.
    Cancel {
        group: GroupId,
    },
}

image!(enum Delivery { 0 => Events { group, from, events, next }, 1 => Cancel { group } });

impl Delivery {
    pub fn group(&self) -> GroupId {
        match self {
            Delivery::Events { group, .. } | Delivery::Cancel { group } => *group,
        }
    }
}

impl WatchHub {
    /// Whether [`WatchHub::catch_up`] has something to do.
    pub fn has_work(&self, store: &Store) -> bool {
        self.delivery.is_some()
            || !self.with_room.is_empty()
            || !self.closed.is_empty()
            || !self.progress_asked.is_empty()
            || self.progress_from.is_some()
            || self.unchecked.is_some()
            || self.behind.range(..).next().is_some_and(|(next, _)| next.main <= store.revision().0)
    }

    /// Serves watches that are behind, and removes the watches of closed streams, up to the work limit of one step.
    /// Also answers progress requests as soon as possible.
    pub fn catch_up(&mut self, store: &Store, updates: &mut Vec<WatchUpdate>) {
        self.answer_progress(store, updates);
        let work_max = self.limits.watch_updates_per_step_max;
        // Give each kind of work a share of the step's budget, so that none of them starves.
        let share = (work_max / 6).max(1);
        let mut work = self.remove_closed(share) + self.return_waiting(share);
        work += self.notify_progress(share, store, updates) + self.check_live(2 * share, store);
        if let Some(delivery) = self.delivery.take_if(|_| work < work_max) {
            work += self.go_on(delivery, work_max - work, store, updates);
            // Try to answer waiting progress requests now. While clients keep writing, this may be the only moment at
            // which all watches of a large group have received the same events.
            self.answer_late_progress(store, updates);
        }
        while work < work_max {
            work += match self.delivery.take() {
                Some(delivery) => self.go_on(delivery, work_max - work, store, updates),
                None => match self.next_group(store) {
                    Some(need) => 1 + self.begin(need, store) / RECORDS_PER_UPDATE,
                    None => break,
                },
            };
        }
        self.answer_late_progress(store, updates);
    }

    /// Scans the changes that [`WatchHub::applied`] did not send, and marks each live group of watches that needs one
    /// of them as behind. Returns the work done.
    fn check_live(&mut self, work_max: usize, store: &Store) -> usize {
        // This reads no more than a slice of history has, and always has room for one record and one group.
        let work_max = (work_max * RECORDS_PER_UPDATE).min(self.limits.watch_slice_records_max + 1);
        let mut work = 0;
        let Some(first) = self.unchecked else { return 0 };
        if { first.main } < store.compacted().0 {
            // The unchecked changes were compacted, so it is unknown which watches needed them. Treat all live groups
            // as needing them, which cancels their watches.
            while let Some((_, group)) = self.live.pop_first() {
                self.place_group(group, first, store.revision());
                work += 1;
                if work >= work_max {
                    return work / RECORDS_PER_UPDATE;
                }
            }
        }
        for record in store.versions_from(first) {
            self.unchecked = Some(*record.position());
            if work >= work_max {
                return work / RECORDS_PER_UPDATE;
            }
            if self.live.is_empty() {
                break;
            }
            let mut found = Vec::new();
            let searched = self
                .topics
                .for_each_match(record, |topic| found.extend(self.live.get(&topic).map(|group| (topic, *group))));
            work += 1;
            for (topic, group) in found {
                if work >= work_max {
                    return work / RECORDS_PER_UPDATE;
                }
                rare::reached(Rare::WatchGroupLeftBehind);
                self.live.remove(&topic);
                self.place_group(group, Position::start_of(record.modified()), store.revision());
                work += 1;
            }
            // Add the cost of the search only after groups were moved, so that each step makes progress. Cap the total
            // at `work_max`, so that the step has some budget left to serve the moved groups.
            work = work_max.min(work + searched);
        }
        self.unchecked = None;
        work / RECORDS_PER_UPDATE
    }

    fn remove_closed(&mut self, work_max: usize) -> usize {
        let mut work = 0;
        while let Some(stream) = self.closed.last().copied() {
            let watches: Vec<_> = self.streams[stream].watches.values().take(work_max - work).copied().collect();
            work += watches.len();
            watches.into_iter().for_each(|watch| self.remove(watch));
            if !self.streams[stream].watches.is_empty() {
                break;
            }
            self.streams.remove(stream);
            self.with_room.remove(&stream);
            self.progress_asked.remove(&stream);
            self.progress_unanswered.remove(&stream);
            self.closed.pop();
        }
        work
    }

    /// Puts the watches that were waiting on a full stream back into groups, if the stream has room again. Returns the
    /// number of watches moved.
    fn return_waiting(&mut self, work_max: usize) -> usize {
        let (mut work, streams) = (0, std::mem::take(&mut self.with_room));
        for slot in streams {
            if work >= work_max {
                self.with_room.insert(slot);
                continue;
            }
            let stream = &mut self.streams[slot];
            if stream.undelivered >= self.limits.watch_stream_bytes_max {
                continue;
            }
            let returning: Vec<_> = stream.waiting.iter().take(work_max - work).copied().collect();
            work += returning.len();
            for watch in &returning {
                stream.waiting.remove(watch);
            }
            if !stream.waiting.is_empty() {
                self.with_room.insert(slot);
            }
            returning.into_iter().for_each(|(position, watch)| self.join_group(watch, Some(position)));
        }
        work
    }

    /// Chooses the next group of watches to serve. Groups whose position lies in the most recently read slice of
    /// history come first.
    fn next_group(&mut self, store: &Store) -> Option<Need> {
        if let Some(Slice { first, end, number, .. }) = self.slice
            && let Some(need) = self.behind.range((first, 0)..(end, 0)).next()
            && (self.served_in_turn < GROUPS_PER_TURN || self.behind.is_in_slice(need.1, number))
        {
            self.served_in_turn += 1;
            return Some(need);
        }
        (self.slice, self.served_in_turn) = (None, 0);
        let after = Position::start_of(Revision(store.revision().0 + 1));
        let mut behind = self.behind.range(..(after, 0));
        self.turn_is_oldest = !self.turn_is_oldest;
        if self.turn_is_oldest { behind.next() } else { behind.next_back() }
    }

    /// Prepares the next delivery to a group of watches, reading a slice of history if needed. Returns the number of
    /// records that were read.
    fn begin(&mut self, need: Need, store: &Store) -> usize {
        let (position, topic) = need;
        let is_compacted = { position.main } < store.compacted().0;
        let has_slice = self.slice.as_ref().is_some_and(|slice| self.behind.is_in_slice(topic, slice.number));
        // Read the slice before the group is removed from `behind`, because a slice only gets the events of the topics
        // in `behind`.
        let records = if is_compacted || has_slice { 0 } else { self.read_slice(position, store) };
        let group = self.behind.remove(need).expect("`next_group` found it");
        if is_compacted {
            self.delivery = Some(Delivery::Cancel { group });
            return 0;
        }
        let slice = self.slice.as_ref().expect("it was just read");
        let events = slice.events.get(&topic).map(|events| events.since(position));
        let next = slice.end;
        // A watch that has received part of a revision must be told when the revision is complete, even if no more
        // events match.
        let completes = position.sub > 0 && next.main > position.main;
        let events = events.filter(|events| !events.is_empty());
        match events.or_else(|| completes.then(|| Events::new(Vec::new()))) {
            Some(events) => self.delivery = Some(Delivery::Events { group, from: 0, events, next }),
            None => self.place_group(group, next, store.revision()),
        }
        records
    }

    /// Reads a slice of history that starts at `first`. A slice ends at a revision boundary, unless a single revision
    /// has too many changes. Returns the work done: the number of records read and events built, plus the work of
    /// finding their topics.
    fn read_slice(&mut self, first: Position, store: &Store) -> usize {
        let (records_max, bytes_max) = (self.limits.watch_slice_records_max, self.limits.watch_slice_bytes_max);
        let (mut records, mut bytes, mut revision) = (0, 0, Revision(0));
        let mut end = Position::start_of(Revision(store.revision().0 + 1));
        let number = self.behind.begin_slice();
        let mut events: BTreeMap<TopicId, Vec<Event>> = BTreeMap::new();
        for record in store.versions_from(first) {
            let is_full = records >= records_max || bytes >= bytes_max;
            if is_full && (record.modified() > revision || records >= 4 * records_max || bytes >= 4 * bytes_max) {
                rare::reached(Rare::WatchHistorySliced);
                end = *record.position();
                break;
            }
            (records, revision) = (records + 1, record.modified());
            let searched = self.topics.for_each_match(record, |topic| {
                if self.behind.has_topic(topic) {
                    records += 1;
                    let event = self.topics.event(topic, record, store);
                    bytes += event.bytes();
                    events.entry(topic).or_default().push(event);
                }
            });
            records += searched;
        }
        let cut_revision = (end.sub > 0).then_some(Revision(end.main));
        let events = events.into_iter().map(|(topic, events)| {
            let is_complete = events.last().map(|event| event.record.modified()) != cut_revision;
            let mut events = Events::new(events);
            events.is_complete = is_complete;
            (topic, events)
        });
        self.slice = Some(Slice { first, end, number, events: events.collect() });
        records
    }

    /// Continues a delivery by serving the next watches of its group. Returns the number of watches served.
    fn go_on(&mut self, delivery: Delivery, work_max: usize, store: &Store, updates: &mut Vec<WatchUpdate>) -> usize {
        match delivery {
            Delivery::Cancel { group } => {
                let compacted = store.compacted();
                let watches: Vec<_> = self.groups[group].watches.iter().take(work_max.max(1)).copied().collect();
                let count = watches.len();
                for slot in watches {
                    let Watch { stream, id: watch, .. } = self.watches[slot];
                    self.ask_for_progress_anew(stream);
                    let stream = &mut self.streams[stream];
                    stream.compacted.insert(watch);
                    let stream = stream.id;
                    let payload = Payload::Canceled(Canceled::Compacted(compacted));
                    updates.push(WatchUpdate { stream, watch, revision: store.revision(), payload });
                    self.remove(slot);
                }
                match self.groups[group].watches.is_empty() {
                    true => drop(self.groups.remove(group)),
                    false => self.delivery = Some(Delivery::Cancel { group }),
                }
                count
            }
            Delivery::Events { group, from, events, next } => {
                let position = self.groups[group].next.expect("a group that is served is behind");
                let watches_max = work_max.max(1);
                let (count, rest) = self.serve(group, from, watches_max, position, &events, store.revision(), updates);
                match rest {
                    None => self.place_group(group, next, store.revision()),
                    Some(from) => self.delivery = Some(Delivery::Events { group, from, events, next }),
                }
                count
            }
        }
    }

    /// Sends events to at most `watches_max` watches of a group, starting at the watch `from`. Returns the number of
    /// watches visited, and the next watch if any are left. A watch whose stream is full leaves the group instead, and
    /// will later resume at `position`.
    #[allow(clippy::too_many_arguments)]
    pub(super) fn serve(
        &mut self,
        group: GroupId,
        from: WatchSlot,
        watches_max: usize,
        position: Position,
        events: &Events,
        revision: Revision,
        updates: &mut Vec<WatchUpdate>,
    ) -> (usize, Option<WatchSlot>) {
        let (bytes, mut full, mut count) = (events.bytes(), Vec::new(), 0);
        let mut watches = self.groups[group].watches.range(from..);
        for slot in watches.by_ref().take(watches_max) {
            count += 1;
            let watch = &self.watches[*slot];
            let stream = &mut self.streams[watch.stream];
            if stream.is_closed {
                continue;
            }
            if stream.undelivered >= self.limits.watch_stream_bytes_max {
                full.push(*slot);
                continue;
            }
            stream.undelivered += bytes;
            let unanswered = self.progress_unanswered.get_mut(&watch.stream);
            let revision = unanswered.map_or(revision, |unanswered| unanswered.header_of(events));
            let payload = Payload::Events(events.clone());
            updates.push(WatchUpdate { stream: stream.id, watch: watch.id, revision, payload });
        }
        let next = watches.next().copied();
        self.groups[group].last_events = self.progress_round;
        for slot in full {
            rare::reached(Rare::WatchFellBehind);
            self.wait_for_room(slot, position);
        }
        (count, next)
    }

    fn wait_for_room(&mut self, slot: WatchSlot, position: Position) {
        self.leave_group(slot);
        let watch = &mut self.watches[slot];
        watch.place = Place::Waiting(position);
        self.streams[watch.stream].waiting.insert((position, slot));
    }

    /// Adds a watch to the group of its topic that needs events from `next` on, or to the topic's live group if `next`
    /// is `None`.
    pub(super) fn join_group(&mut self, slot: WatchSlot, next: Option<Position>) {
        let topic = self.watches[slot].topic;
        let existing = match next {
            None => self.live.get(&topic).copied(),
            Some(next) => self.behind.get((next, topic)),
        };
        let group = match existing {
            Some(group) => group,
            None => {
                let group = self.groups.insert(Group { topic, next, watches: Default::default(), last_events: 0 });
                match next {
                    None => drop(self.live.insert(topic, group)),
                    Some(next) => self.behind.insert((next, topic), group),
                }
                group
            }
        };
        self.groups[group].watches.insert(slot);
        self.watches[slot].place = Place::Group(group);
    }

    /// Removes a watch from its group, if it has one.
    pub(super) fn leave_group(&mut self, slot: WatchSlot) {
        let Place::Group(id) = self.watches[slot].place else { return };
        let group = &mut self.groups[id];
        group.watches.remove(&slot);
        if !group.watches.is_empty() {
            return;
        }
        let topic = group.topic;
        match group.next {
            None => self.live.remove(&topic),
            Some(next) if self.behind.get((next, topic)) == Some(id) => self.behind.remove((next, topic)),
            // The group is being served, and stays until that delivery ends.
            _ => return,
        };
        self.groups.remove(id);
    }

    /// Adds a group to `live` if it has caught up, and otherwise to `behind`. It must not be in either yet. If its
    /// topic already has a group at that position, the two are merged. An empty group is deleted instead. `next` is the
    /// position of the first event that the group needs.
    pub(super) fn place_group(&mut self, id: GroupId, next: Position, revision: Revision) {
        if self.groups[id].watches.is_empty() {
            self.groups.remove(id);
            return;
        }
        let topic = self.groups[id].topic;
        let is_live = next.main > revision.0 && self.unchecked.is_none();
        let next = (!is_live).then_some(next);
        self.groups[id].next = next;
        let other = match next {
            None => self.live.remove(&topic),
            Some(next) => self.behind.remove((next, topic)),
        };
        let id = other.map_or(id, |other| self.merge(id, other));
        match next {
            None => drop(self.live.insert(topic, id)),
            Some(next) => self.behind.insert((next, topic), id),
        }
    }

    /// Merges two groups of a topic at the same position. Returns the one that remains.
    fn merge(&mut self, one: GroupId, other: GroupId) -> GroupId {
        let is_smaller = self.groups[one].watches.len() < self.groups[other].watches.len();
        let (small, large) = if is_smaller { (one, other) } else { (other, one) };
        let Group { watches, last_events, .. } = self.groups.remove(small);
        for slot in &watches {
            self.watches[*slot].place = Place::Group(large);
        }
        self.groups[large].watches.extend(watches);
        let large_events = &mut self.groups[large].last_events;
        *large_events = last_events.max(*large_events);
        large
    }

    /// Continues the current round of progress notifications. They go to the live watches that had no events since the
    /// last round. Returns how many watches it looked at.
    fn notify_progress(&mut self, watches_max: usize, store: &Store, updates: &mut Vec<WatchUpdate>) -> usize {
        let Some(from) = self.progress_from else { return 0 };
        let mut watches = self.with_progress.range((Bound::Included(from), Bound::Unbounded));
        let mut count = 0;
        for slot in watches.by_ref().take(watches_max) {
            count += 1;
            if self.current_group(*slot, store).is_some_and(|group| group.last_events < self.progress_round) {
                let watch = &self.watches[*slot];
                let (stream, watch): (StreamSlot, WatchId) = (watch.stream, watch.id);
                self.progress_unanswered.entry(stream).and_modify(|unanswered| unanswered.tell(store.revision()));
                let (stream, revision) = (self.streams[stream].id, store.revision());
                updates.push(WatchUpdate { stream, watch, revision, payload: Payload::Progress });
            }
        }
        self.progress_from = watches.next().copied();
        if self.progress_from.is_none() {
            self.progress_round += 1;
        }
        count
    }
}
