//! The newest membership that any node has applied, and the node on which each member runs.
use std::collections::BTreeMap;

use detcd_history::{Event, Nanos, NodeNumber, Stamped, node::NodeEvent};

use super::per_node::PerNode;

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
    /// The time at which each former learner stopped being a learner, by member id. A removed learner counts as a
    /// learner for as long as it runs.
    learner_until: BTreeMap<u64, Nanos>,
    /// The time until which each node was a learner according to its own view of the membership.
    own_learner_until: PerNode<Option<Nanos>>,
    /// The time and the log index of each removal, by member id.
    removed: BTreeMap<u64, (Nanos, u64)>,
}

impl LatestConfig {
    pub fn observe(&mut self, event: &Stamped) {
        self.observe_own_role(event);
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
                self.removed.extend(removed.map(|id| (*id, (event.at, index.0))));
                self.voters = voters;
                for id in self.learners.iter().filter(|id| !learners.contains(id)) {
                    self.learner_until.insert(*id, if self.voters.contains(id) { event.at } else { Nanos(u64::MAX) });
                }
                self.learners = learners;
            }
            _ => {}
        }
    }

    fn observe_own_role(&mut self, event: &Stamped) {
        let Event::Node { node, event: what } = &event.event else { return };
        let learners = match what {
            NodeEvent::ConfChangeApplied { learners, .. } => learners,
            NodeEvent::Recovered { members, .. } | NodeEvent::SnapshotInstalled { members, .. } => &members.learners,
            _ => return,
        };
        let is_learner = learners.iter().any(|id| id.0 == self.members[*node]);
        let until = &mut self.own_learner_until[*node];
        *until = if is_learner { Some(Nanos(u64::MAX)) } else { (*until).min(Some(event.at)) };
    }

    /// Yields the node on which each voter runs, or `None` for a voter that never started.
    pub fn voters(&self) -> impl ExactSizeIterator<Item = Option<NodeNumber>> {
        let node_of = |id: &u64| self.members.iter().find(|(_, member)| *member == id).map(|(node, _)| node);
        self.voters.iter().map(node_of)
    }

    /// Returns the removal time of the member that last started on this node, or `None` if that member was not removed.
    pub fn removed_at(&self, node: NodeNumber) -> Option<Nanos> {
        self.removal(node).map(|(at, _)| at)
    }

    /// Like [`LatestConfig::removed_at`], but also returns the log index of the removal.
    pub fn removal(&self, node: NodeNumber) -> Option<(Nanos, u64)> {
        self.removed.get(&self.members[node]).copied()
    }

    /// Whether `error` is a justified "not supported for learner" error, because the member on `node` was a learner at
    /// some time after `since`. A promoted member still counts as a learner if network delays may have kept the
    /// promotion from reaching it.
    pub fn is_learners_error(&self, node: NodeNumber, since: Nanos, delayed_until: Nanos, error: &str) -> bool {
        let id = self.members[node];
        let was_learner = self.learners.contains(&id) || self.learner_until.get(&id).is_some_and(|at| *at >= since);
        let could_not_know = delayed_until > since && self.own_learner_until[node] >= Some(since);
        error.contains(NOT_FOR_LEARNERS) && (was_learner || could_not_know)
    }
}

#[cfg(test)]
mod tests {
    use detcd_history::node::{Index, MemberId};

    use super::*;

    #[test]
    fn a_promoted_member_counts_as_a_learner_only_while_the_network_delays_the_news() {
        let node = NodeNumber(2);
        let applied = |node, index, voters: &[u64], learners: &[u64]| {
            let [voters, learners] = [voters, learners].map(|ids| ids.iter().copied().map(MemberId).collect());
            let event = NodeEvent::ConfChangeApplied { index: Index(index), voters, learners, valid: true };
            Event::Node { node, event }
        };
        let mut config = LatestConfig::default();
        let events = [
            (0, Event::Started { node, member: 2 }),
            (10, applied(node, 5, &[1], &[2])),
            (20, applied(NodeNumber(1), 6, &[1, 2], &[])),
            (50, applied(node, 6, &[1, 2], &[])),
        ];
        for (at, event) in events {
            config.observe(&Stamped { at: Nanos(at), sequence: at, event });
        }
        for (since, delayed_until, expected) in [(20, 0, true), (30, 25, false), (30, 50, true), (60, 70, false)] {
            let is_right = config.is_learners_error(node, Nanos(since), Nanos(delayed_until), NOT_FOR_LEARNERS);
            assert_eq!(is_right, expected, "since {since}, delayed until {delayed_until}");
        }
    }
}
