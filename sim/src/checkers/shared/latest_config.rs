//! The newest membership that any node has applied, and the node on which each member runs.
use std::collections::BTreeMap;

use detcd_core::event::NodeEvent;

use super::per_node::PerNode;
use crate::history::{Event, Nanos, NodeNumber, Stamped};

/// The error with which a learner rejects everything except serializable reads.
const NOT_FOR_LEARNERS: &str = "rpc not supported for learner";

#[derive(Default)]
pub struct LatestConfig {
    /// The id of each node's member.
    members: PerNode<u64>,
    /// The log index of the conf change that made this membership.
    index: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
    /// Until when former learners were learners. One that was removed stays one for as long as it runs.
    learner_until: BTreeMap<u64, Nanos>,
    /// When members were removed.
    removed: BTreeMap<u64, Nanos>,
}

impl LatestConfig {
    pub fn observe(&mut self, event: &Stamped) {
        match &event.event {
            Event::Started { node, member } => self.members[*node] = *member,
            Event::Node { event: NodeEvent::ConfChangeApplied { index, voters, learners, valid: true }, .. }
                if index.0 > self.index =>
            {
                self.index = index.0;
                let voters: Vec<_> = voters.iter().map(|id| id.0).collect();
                let learners: Vec<_> = learners.iter().map(|id| id.0).collect();
                let before = self.voters.iter().chain(&self.learners);
                let removed = before.filter(|id| !voters.contains(id) && !learners.contains(id));
                self.removed.extend(removed.map(|id| (*id, event.at)));
                self.voters = voters;
                for id in self.learners.iter().filter(|id| !learners.contains(id)) {
                    self.learner_until.insert(*id, if self.voters.contains(id) { event.at } else { Nanos(u64::MAX) });
                }
                self.learners = learners;
            }
            _ => {}
        }
    }

    /// The node of each voter; `None` for a voter that never started.
    pub fn voters(&self) -> impl ExactSizeIterator<Item = Option<NodeNumber>> {
        let node_of = |id: &u64| self.members.iter().find(|(_, member)| *member == id).map(|(node, _)| node);
        self.voters.iter().map(node_of)
    }

    /// When the member that last started on this node was removed.
    pub fn removed_at(&self, node: NodeNumber) -> Option<Nanos> {
        self.removed.get(&self.members[node]).copied()
    }

    /// Whether `error` is how a learner rejects a request, and the node's member was a learner at some time after
    /// `since`.
    pub fn is_learners_error(&self, node: NodeNumber, since: Nanos, error: &str) -> bool {
        let id = self.members[node];
        let was_learner = self.learners.contains(&id) || self.learner_until.get(&id).is_some_and(|at| *at >= since);
        error.contains(NOT_FOR_LEARNERS) && was_learner
    }
}
