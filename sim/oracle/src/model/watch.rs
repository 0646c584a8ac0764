//! The events of a watch.
use detcd_history::{KeyValue, Watch, WatchedEvent};

use super::Model;

impl Model {
    /// The first change of `revision` that the watch must deliver.
    pub fn first_due(&self, watch: &Watch, revision: i64) -> Option<&KeyValue> {
        self.watched(watch, revision).find(|(_, may_lack)| !may_lack).map(|(kv, _)| kv)
    }

    /// Checks the events that the watch has delivered for one revision. The error holds the correct events.
    pub fn check_events(&self, watch: &Watch, revision: i64, got: &[WatchedEvent]) -> Result<(), Vec<WatchedEvent>> {
        let was_delivered = |kv: &KeyValue| got.iter().any(|event| event.kv == *kv);
        let changes = self.watched(watch, revision).filter(|(kv, may_lack)| !may_lack || was_delivered(kv));
        let right: Vec<_> = changes.map(|(kv, _)| self.event(watch, kv)).collect();
        let is_right = |(right, got): (&WatchedEvent, &WatchedEvent)| {
            // A compaction removes earlier versions, so an event that is sent after the compaction may lack the key's
            // previous version.
            let lacks_previous = got.previous.is_none() && revision <= self.state.compacted;
            right.kv == got.kv && right.deleted == got.deleted && (lacks_previous || right.previous == got.previous)
        };
        if right.len() == got.len() && right.iter().zip(got).all(is_right) { Ok(()) } else { Err(right) }
    }

    /// Yields `(change, may_be_missed)` for each change of `revision` that matches the watch. A watch may miss a change
    /// if the same revision changes the key again and the store was compacted at this revision. The compaction removes
    /// the overwritten version, although a watch may still begin at that revision.
    fn watched<'a>(&'a self, watch: &Watch, revision: i64) -> impl Iterator<Item = (&'a KeyValue, bool)> {
        let changes = self.store.changes(revision);
        let is_filtered = |kv: &KeyValue| if kv.is_deletion() { watch.no_deletes } else { watch.no_puts };
        let wanted = changes.iter().enumerate().filter(move |(_, kv)| watch.keys.contains(&kv.key) && !is_filtered(kv));
        wanted.map(move |(at, kv)| {
            let is_overwritten = || changes[at + 1..].iter().any(|later| later.key == kv.key);
            (kv, self.store.compactions.contains_key(&revision) && is_overwritten())
        })
    }

    /// Builds the event for a change. Its previous version comes from an earlier revision, even if this revision has
    /// changed the key before. A change that creates the key anew has no previous version.
    fn event(&self, watch: &Watch, kv: &KeyValue) -> WatchedEvent {
        let has_previous = watch.previous && kv.created < kv.modified;
        let previous = self.store.get(&kv.key, kv.modified - 1).filter(|_| has_previous);
        WatchedEvent { kv: kv.clone(), deleted: kv.is_deletion(), previous: previous.cloned() }
    }
}
