//! Topics: the ranges and options that watches ask for. Watches with the same range and options share a topic, so that
//! each event is looked up, collected and encoded once for all of them.
use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Event, Filter, ranges::Ranges, slots::Slots};
use crate::{
    image,
    mvcc::{KeyRange, RangeEnd, Record, Store},
};

pub type TopicId = usize;

/// The number of ranges that a search can visit in the time that it takes to read one record and turn it into an event.
const RANGES_PER_RECORD: usize = 8;
/// The number of ranges that a search normally visits to find one range among millions. Only visits beyond this number
/// count as extra work, because the work of a record already includes the normal ones.
const USUAL_RANGES: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicKey {
    pub range: KeyRange,
    pub filter: Filter,
    /// Whether each event includes the key's previous version.
    pub previous: bool,
}

image!(TopicKey { range, filter, previous });

#[derive(Debug, Clone)]
struct Topic {
    key: TopicKey,
    /// The number of watches that share this topic.
    watches: usize,
}

image!(Topic { key, watches });

/// All topics that have watches.
#[derive(Debug, Clone, Default)]
pub struct Topics {
    topics: Slots<Topic>,
    ids: BTreeMap<TopicKey, TopicId>,
    /// Topics of a single key.
    by_key: BTreeMap<Bytes, Vec<TopicId>>,
    /// The topics of more than a single key.
    by_range: Ranges,
}

image!(Topics { topics, ids, by_key, by_range });

impl Topics {
    /// Increments the topic's count of watches, creating the topic if it does not exist.
    pub fn join(&mut self, key: TopicKey) -> TopicId {
        if let Some(id) = self.ids.get(&key) {
            self.topics[*id].watches += 1;
            return *id;
        }
        let id = self.topics.insert(Topic { key: key.clone(), watches: 1 });
        match key.range.end {
            RangeEnd::Single => self.by_key.entry(key.range.start.clone()).or_default().push(id),
            _ => self.by_range.insert(key.range.clone(), id),
        }
        self.ids.insert(key, id);
        id
    }

    /// Decrements the topic's count of watches. When it reaches zero, the topic is removed and its id may be reused.
    pub fn leave(&mut self, id: TopicId) {
        self.topics[id].watches -= 1;
        if self.topics[id].watches > 0 {
            return;
        }
        let Topic { key, .. } = self.topics.remove(id);
        self.ids.remove(&key);
        if key.range.end != RangeEnd::Single {
            return self.by_range.remove(&key.range, id);
        }
        let ids = self.by_key.get_mut(&key.range.start).expect("each topic is in an index");
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            self.by_key.remove(&key.range.start);
        }
    }

    /// Calls `found` with each topic that matches the change in `record`. Returns the work of the search, where reading
    /// one record counts as 1. The work is 0 unless many ranges overlap.
    pub fn for_each_match(&self, record: &Record, mut found: impl FnMut(TopicId)) -> usize {
        let mut admitted = |id: TopicId| {
            if self.topics[id].key.filter.admits(record) {
                found(id);
            }
        };
        self.by_key.get(record.key()).into_iter().flatten().copied().for_each(&mut admitted);
        self.by_range.for_each_with(record.key(), admitted).saturating_sub(USUAL_RANGES) / RANGES_PER_RECORD
    }

    /// Builds the event for the change in `record`. It includes the key's previous version if the topic asks for that.
    pub fn event(&self, id: TopicId, record: &Record, store: &Store) -> Event {
        let previous = if self.topics[id].key.previous { store.before(record).cloned() } else { None };
        Event { record: record.clone(), previous }
    }
}

#[cfg(test)]
impl Topics {
    /// Checks each topic's count of watches. `of_watches` yields the topic of every watch.
    pub fn check(&self, of_watches: impl Iterator<Item = TopicId>) {
        let mut counts = BTreeMap::new();
        of_watches.for_each(|id| *counts.entry(id).or_insert(0) += 1);
        assert!(self.topics.iter().map(|(id, topic)| (id, topic.watches)).eq(counts));
        assert_eq!(self.ids.len(), self.topics.len());
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::types::LeaseId;

    fn range((start, end): (u8, u8)) -> KeyRange {
        let key = |n: u8| Bytes::from(vec![b'a' + n % 8]);
        let end = match end % 8 {
            0 => RangeEnd::Single,
            1 => RangeEnd::Unbounded,
            _ => RangeEnd::Before(key(start.saturating_add(end) % 8)),
        };
        KeyRange { start: key(start), end }
    }

    proptest! {
        #[test]
        fn a_change_finds_the_topics_whose_range_has_its_key(steps in vec(any::<(u8, u8)>(), 1..60), removed in vec(any::<usize>(), 0..30)) {
            let (mut topics, mut expected) = (Topics::default(), BTreeMap::new());
            for range in steps.into_iter().map(range).filter(|range| !range.is_empty()) {
                let key = TopicKey { range: range.clone(), filter: Filter::default(), previous: false };
                expected.insert(topics.join(key), range);
            }
            for at in removed {
                let Some(id) = expected.keys().nth(at % expected.len().max(1)).copied() else { break };
                while topics.topics.iter().any(|(other, _)| other == id) {
                    topics.leave(id);
                }
                expected.remove(&id);
            }
            let mut store = Store::default();
            let mut writer = store.write();
            for key in b'a'..=b'i' {
                writer.put(&[key], b"", LeaseId(0));
            }
            for record in writer.finish() {
                let mut found = Vec::new();
                topics.for_each_match(&record, |id| found.push(id));
                found.sort();
                let matches = expected.iter().filter(|(_, range)| range.contains(record.key()));
                prop_assert_eq!(found, matches.map(|(id, _)| *id).collect::<Vec<_>>());
            }
        }
    }
}
