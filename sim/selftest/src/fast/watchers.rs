//! The watchers, each with a stream of its own. When its watch ends, a watcher creates a new watch that resumes where
//! the old one stopped.
use detcd_core::{
    replica::Input,
    types::{Revision, StreamId, WatchId},
    watch::{self, Canceled, Create, Filter, Payload, Request, WatchUpdate},
};
use detcd_history::{Event, Keys, NodeNumber, Watch, Watched, WatchedEvent, WatcherId};
use detcd_sim_core::workload::{WorkloadOptions, convert, draw_watched_keys};
use detcd_world::seed::Seed;

use super::{Process, World, api::key_value};

/// In each round, a watcher picks one of this many actions at random. One cancels the watch, one moves to another node,
/// and one asks for progress. The others do nothing.
const CHOICES: u64 = 24;

pub struct Watcher {
    id: WatcherId,
    keys: Keys,
    /// The revision from which the watcher resumes. 0 before the first watch.
    next: i64,
    streams: u64,
    /// The process to which the watcher's stream is open.
    process: Option<Process>,
    state: State,
    /// Buffers the events of one revision until all of them have arrived.
    partial: Vec<WatchedEvent>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Asked,
    Open(WatchId),
    Cancelled(WatchId),
}

impl Watcher {
    pub fn all(options: &WorkloadOptions, seed: Seed) -> Vec<Watcher> {
        let ids = (0..options.watchers)
            .flat_map(|client| (0..options.watches).map(move |slot| client * WatcherId::PER_STREAM + slot));
        let watcher = |id| Watcher {
            id: WatcherId(id),
            keys: draw_watched_keys(seed.child("watcher", id), options),
            next: 0,
            streams: 0,
            process: None,
            state: State::Idle,
            partial: Vec::new(),
        };
        ids.map(watcher).collect()
    }

    fn stream(&self) -> StreamId {
        StreamId(self.streams << 16 | self.id.0)
    }
}

impl World {
    pub(super) fn let_watcher_act(&mut self, at: usize) {
        match (self.watchers[at].state, self.below(CHOICES)) {
            (State::Idle, _) => self.ask_for_watch(at),
            (State::Open(id), 0) => {
                self.watchers[at].state = State::Cancelled(id);
                self.tell(at, Request::Cancel(id));
            }
            (_, 1) => self.close_stream(at, "the client changes to another node", true),
            (State::Open(_), 2..=5) => {
                let watcher = &self.watchers[at];
                self.recorder.record(Event::ProgressAsked { client: watcher.id.client(), stream: watcher.stream().0 });
                self.tell(at, Request::Progress);
            }
            _ => {}
        }
    }

    fn tell(&mut self, at: usize, request: Request) {
        let watcher = &self.watchers[at];
        if let Some(process) = watcher.process {
            self.give(process, Input::Watch { stream: watcher.stream(), request });
        }
    }

    fn ask_for_watch(&mut self, at: usize) {
        if self.watchers[at].process.is_none() {
            let node = self.any_node();
            self.watchers[at].streams += 1;
            self.watchers[at].process = self.process(node);
        }
        let Some(Process { node, .. }) = self.watchers[at].process else { return };
        let [later, previous, no_puts, no_deletes, progress] =
            [15, 50, 10, 10, 50].map(|percent| self.below(100) < percent);
        let skipped = self.below(10) as i64 + 1;
        let watcher = &mut self.watchers[at];
        watcher.next += if later && watcher.next > 0 { skipped } else { 0 };
        watcher.state = State::Asked;
        let (keys, start) = (watcher.keys.clone(), watcher.next);
        let range = watch::range_of_watch(convert::bytes(&keys.start), convert::end(&keys));
        let filter = Filter { no_puts, no_deletes };
        let watch = Watch { keys, start, previous, no_puts, no_deletes, progress, is_slow: false, token: None };
        let stream = watcher.stream().0;
        self.record_watched(at, Watched::Asked { node, stream, watch });
        self.tell(
            at,
            Request::Create(Create { id: WatchId(0), range, start: Revision(start), filter, previous, progress }),
        );
    }

    fn record_watched(&self, at: usize, what: Watched) {
        self.recorder.record(Event::Watch { watcher: self.watchers[at].id, what });
    }

    fn close_stream(&mut self, at: usize, reason: &str, wanted: bool) {
        if self.watchers[at].state != State::Idle {
            self.end_watch(at, reason, wanted, 0);
        }
        let (stream, process) = (self.watchers[at].stream(), self.watchers[at].process.take());
        process.into_iter().for_each(|process| self.give(process, Input::Watch { stream, request: Request::Close }));
    }

    fn end_watch(&mut self, at: usize, reason: &str, wanted: bool, compacted: i64) {
        let watcher = &mut self.watchers[at];
        watcher.state = State::Idle;
        watcher.next = watcher.next.max(compacted);
        watcher.partial.clear();
        self.record_watched(at, Watched::Ended { reason: reason.into(), wanted, compacted });
    }

    /// Closes the watch streams to this node, because its process has ended.
    pub(super) fn break_watches(&mut self, node: NodeNumber) {
        for at in 0..self.watchers.len() {
            if self.watchers[at].process.is_some_and(|process| process.node == node) {
                self.close_stream(at, "the connection broke", false);
            }
        }
    }

    pub(super) fn notify(&mut self, process: Process, update: WatchUpdate) {
        let is_its = |watcher: &Watcher| watcher.process == Some(process) && watcher.stream() == update.stream;
        let Some(at) = self.watchers.iter().position(is_its) else { return };
        let (watcher, revision) = (&mut self.watchers[at], update.revision.0);
        let is_own = matches!(watcher.state, State::Open(id) | State::Cancelled(id) if [id, WatchId(-1)].contains(&update.watch));
        match update.payload {
            Payload::Created => {
                watcher.state = State::Open(update.watch);
                watcher.next = if watcher.next == 0 { revision + 1 } else { watcher.next };
                self.record_watched(at, Watched::Created { revision });
            }
            Payload::Progress if is_own => {
                watcher.next = watcher.next.max(revision + 1);
                self.record_watched(at, Watched::Progress { revision, is_answer: update.watch == WatchId(-1) });
            }
            Payload::Events(events) if is_own => self.take_events(at, revision, &events),
            Payload::Canceled(why) if is_own => {
                let compacted = if let Canceled::Compacted(revision) = why { revision.0 } else { 0 };
                let wanted = matches!(watcher.state, State::Cancelled(_));
                self.end_watch(at, "", wanted, compacted);
            }
            Payload::Events(_) => self.close_stream(at, &format!("there is no watch {}", update.watch), false),
            Payload::Progress | Payload::Canceled(_) => {}
        }
    }

    fn take_events(&mut self, at: usize, revision: i64, events: &watch::Events) {
        let watcher = &mut self.watchers[at];
        watcher.partial.extend(events.iter().map(|event| WatchedEvent {
            kv: key_value(&event.record),
            deleted: event.record.is_tombstone(),
            previous: event.previous.as_ref().map(key_value),
        }));
        if let Some(last) = watcher.partial.last().filter(|_| events.is_complete) {
            watcher.next = watcher.next.max(last.kv.modified + 1);
            let events = std::mem::take(&mut watcher.partial);
            self.record_watched(at, Watched::Events { revision, events });
        }
        self.tell(at, Request::Delivered(events.bytes()));
    }
}
