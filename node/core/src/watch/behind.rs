//! The groups of watches that are behind, ordered by the events that they need next.
use std::{collections::BTreeMap, ops::RangeBounds};

use super::{GroupId, topics::TopicId};
use crate::{image, mvcc::Position};

/// Says what a group of watches needs next: the events of this topic, from this position in history on.
pub type Need = (Position, TopicId);

#[derive(Debug, Default, Clone)]
struct TopicBehind {
    /// The number of the topic's groups that are behind.
    groups: usize,
    /// The slices of history up to and including this number lack the topic's events, because they were read before any
    /// of its groups fell behind.
    last_slice_without: u64,
}

image!(TopicBehind { groups, last_slice_without });

#[derive(Debug, Clone, Default)]
pub struct Behind {
    groups: BTreeMap<Need, GroupId>,
    topics: Vec<TopicBehind>,
    /// The number of slices of history that have been read so far.
    slices: u64,
}

image!(Behind { groups, topics, slices });

impl Behind {
    pub fn get(&self, need: Need) -> Option<GroupId> {
        self.groups.get(&need).copied()
    }

    pub fn insert(&mut self, need: Need, group: GroupId) {
        assert_eq!(self.groups.insert(need, group), None, "groups with the same needs are merged");
        let topic = need.1;
        if topic >= self.topics.len() {
            self.topics.resize(topic + 1, TopicBehind::default());
        }
        let topic = &mut self.topics[topic];
        if topic.groups == 0 {
            topic.last_slice_without = self.slices;
        }
        topic.groups += 1;
    }

    pub fn remove(&mut self, need: Need) -> Option<GroupId> {
        let group = self.groups.remove(&need)?;
        self.topics[need.1].groups -= 1;
        Some(group)
    }

    pub fn range(&self, needs: impl RangeBounds<Need>) -> impl DoubleEndedIterator<Item = Need> {
        self.groups.range(needs).map(|(need, _)| *need)
    }

    /// Whether a group of the topic is behind.
    pub fn has_topic(&self, topic: TopicId) -> bool {
        self.topics.get(topic).is_some_and(|topic| topic.groups > 0)
    }

    /// Counts a new slice of history and returns its number. The slice must include the events of every topic that
    /// currently has a group that is behind.
    pub fn begin_slice(&mut self) -> u64 {
        self.slices += 1;
        self.slices
    }

    /// Whether the slice of history with this number contains the topic's events. That is the case if the topic has
    /// been behind without interruption since before the slice was read. A group of the topic must be behind.
    pub fn is_in_slice(&self, topic: TopicId, slice: u64) -> bool {
        self.topics[topic].last_slice_without < slice
    }
}
