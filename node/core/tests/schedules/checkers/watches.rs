//! Checks watches. Every member has one client that watches all keys. After a restart of the member it continues at the
//! next revision.
use detcd_core::{
    state_machine::hash_bytes,
    types::{MemberId, Revision},
    watch::{Canceled, Event, Payload, WatchUpdate},
};

use super::{Checkers, Property, Verdict, Violation};

#[derive(Debug, Default)]
pub(super) struct Watcher {
    /// The next revision that the client must receive; 0 before its first watch.
    next: Revision,
    /// The events so far of a revision that is not complete.
    incomplete: Vec<Event>,
}

impl Checkers {
    /// The revision at which the client's next watch starts. 0 means the next revision of the store.
    pub fn watches_from(&mut self, member: MemberId) -> Revision {
        let watcher = self.watchers.entry(member).or_default();
        watcher.incomplete.clear();
        watcher.next
    }

    /// Checks a watch update. Returns whether the watch was canceled, so that the client needs a new one. `compacted`
    /// is the compacted revision of the member's store.
    pub fn watch_update(
        &mut self,
        member: MemberId,
        update: &WatchUpdate,
        compacted: Revision,
    ) -> Result<bool, Violation> {
        let watcher = self.watchers.get_mut(&member).expect("the client has a watch");
        let next = watcher.next;
        match &update.payload {
            Payload::Created if next == Revision(0) => watcher.next = Revision(update.revision.0 + 1),
            Payload::Created | Payload::Progress => {}
            Payload::Events(events) => {
                let mut received = std::mem::take(&mut watcher.incomplete);
                received.extend(events.iter().cloned());
                if !events.is_complete {
                    let last = received.last().map(|event| event.record.modified());
                    let complete = received.partition_point(|event| Some(event.record.modified()) < last);
                    watcher.incomplete = received.split_off(complete);
                }
                for events in received.chunk_by(|one, other| one.record.modified() == other.record.modified()) {
                    self.events_received(member, events)?;
                }
            }
            Payload::Canceled(Canceled::Compacted(revision)) => {
                (watcher.next, watcher.incomplete) = (*revision, Vec::new());
                self.stats.watches_canceled += 1;
                let is_justified = next < *revision && *revision <= compacted;
                self.require(Property::WatchComplete, is_justified, || {
                    format!("{member} cancels a watch at {next} because of a compaction at {revision}, which is wrong")
                })?;
                return Ok(true);
            }
            Payload::Canceled(why) => {
                self.require(Property::WatchComplete, false, || format!("{member} cancels a watch: {why:?}"))?
            }
        }
        Ok(false)
    }

    /// Checks all events of one revision.
    fn events_received(&mut self, member: MemberId, events: &[Event]) -> Verdict {
        self.stats.watch_events += events.len();
        let revision = events[0].record.modified();
        let watcher = self.watchers.get_mut(&member).expect("the client has a watch");
        let next = std::mem::replace(&mut watcher.next, Revision(revision.0 + 1));
        self.require(Property::WatchComplete, revision == next, || {
            format!("{member} sends revision {revision}, but {next} is next")
        })?;
        let hash = |event: &Event| {
            let record = &event.record;
            let fields = record.fields();
            let numbers =
                [fields.version, fields.created.0, fields.lease.0, fields.key.len() as i64].map(i64::to_le_bytes);
            hash_bytes(&[fields.key, fields.value, numbers.as_flattened()].concat())
        };
        let events_received = events.iter().fold(0, |before: u64, event| before.rotate_left(7) ^ hash(event));
        let first = *self.history.entry(revision).or_insert(events_received);
        self.require(Property::WatchComplete, first == events_received, || {
            format!("{member} sends different events of revision {revision} than another member")
        })
    }

    /// Checks that the client has received everything up to `revision`.
    pub fn watched_all(&self, member: MemberId, revision: Revision) -> Verdict {
        let next = self.watchers.get(&member).map_or(Revision(0), |watcher| watcher.next);
        self.require(Property::WatchComplete, next > revision, || {
            format!("{member} is at {revision}, but its watch waits for {next}")
        })
    }
}
