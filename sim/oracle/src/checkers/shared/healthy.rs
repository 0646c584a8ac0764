//! Tracks the healthy members and their leader. Members are healthy if no fault affects them and they can all talk to
//! each other.
//!
//! After a partition, a TCP connection stays silent until its next retransmission, or until the member replaces it.
//! With default settings, that happens within [`SETTLED`] election timeouts. With a shorter election timeout, the
//! silence may exceed that limit. The time from which a reconnected member counts as healthy is then postponed, by at
//! most the excess.
use std::collections::BTreeMap;

use detcd_history::{
    Event, Nanos, NodeNumber, Stamped,
    node::{NodeEvent, Role},
};

use super::{latest_config::LatestConfig, per_node::PerNode};

/// The number of election timeouts for which a member must have been healthy before its service is checked.
pub const SETTLED: u64 = 5;

/// The healthy nodes. Invariant: if any node is healthy, so is a quorum of the voters.
#[derive(Default)]
pub struct Healthy {
    /// A member waits on a silent connection for some time before it reconnects. This is the part of that wait that
    /// exceeds [`SETTLED`] election timeouts, in simulated nanoseconds.
    excess_silence_ns: u64,
    /// For each pair of nodes, the time until which their connection counts as silent after a fault. A silence counts
    /// for at most `excess_silence_ns`, because [`SETTLED`] already allows for the rest.
    silent: BTreeMap<[NodeNumber; 2], Nanos>,
    /// The time since which each node has been healthy without interruption. The time is in the future while the node
    /// waits for a connection that is still silent after a fault.
    since: PerNode<Option<Nanos>>,
    /// The time since which no fault has affected each node. A partition that separates a node from others does not
    /// count.
    unaffected_since: PerNode<Option<Nanos>>,
    /// The time at which an operator last began or finished a change of the cluster, and whether a change is in
    /// progress now.
    changing: (Nanos, bool),
    /// The latest leader: `(term, node, time at which it began to lead)`.
    leader: Option<(u64, NodeNumber, Nanos)>,
}

impl Healthy {
    /// Creates a tracker in which no node is healthy yet. `silence_ms` is the longest that a member waits on a silent
    /// connection.
    pub fn new(election_ms: u64, silence_ms: u64) -> Healthy {
        Healthy {
            excess_silence_ns: silence_ms.saturating_sub(SETTLED * election_ms) * 1_000_000,
            ..Healthy::default()
        }
    }

    pub fn observe(&mut self, event: &Stamped) {
        match &event.event {
            Event::Healthy { nodes, unaffected, is_changing } => {
                if self.changing.1 || *is_changing {
                    self.changing = (event.at, *is_changing);
                }
                renew(&mut self.since, nodes, event.at);
                renew(&mut self.unaffected_since, unaffected, event.at);
                self.wait_for_silent_connections(event.at);
            }
            Event::Silent { nodes, until } => {
                let known = self.silent.entry(*nodes).or_default();
                *known = Nanos(until.0.min(event.at.0 + self.excess_silence_ns)).max(*known);
                self.wait_for_silent_connections(event.at);
            }
            // A member also needs time to settle if it exited by itself, or if an operator restarted it.
            Event::Started { node, .. } | Event::Killed { node, .. } => self.interrupt(*node, event.at),
            Event::Exited { node, .. } => self.interrupt(*node, event.at),
            Event::Node { node, event: NodeEvent::RoleChanged { role, term, .. } } => match (*role, self.leader) {
                (Role::Leader, leader) if leader.is_none_or(|(latest, ..)| latest <= term.0) => {
                    self.leader = Some((term.0, *node, event.at));
                }
                (Role::Leader, _) => {}
                (_, Some((_, leader, _))) if leader == *node => self.leader = None,
                _ => {}
            },
            _ => {}
        }
    }

    /// Postpones the time from which a node counts as healthy until its silent connections work again. For each
    /// connection, only the node that became healthy later is postponed, because the other node must keep working with
    /// the rest of the cluster. If both became healthy at the same moment, a node is postponed only if the other one is
    /// the leader, or if there is no leader.
    fn wait_for_silent_connections(&mut self, now: Nanos) {
        self.silent.retain(|_, until| *until > now);
        let leader = self.leader.map(|(_, leader, _)| leader);
        for (&[one, other], &until) in &self.silent {
            let [Some(of_one), Some(of_other)] = [one, other].map(|node| self.since[node]) else { continue };
            for (node, own, peer, of_peer) in [(one, of_one, other, of_other), (other, of_other, one, of_one)] {
                if own > of_peer || own == of_peer && leader.is_none_or(|leader| leader == peer) {
                    self.since[node] = Some(own.max(until));
                }
            }
        }
    }

    fn interrupt(&mut self, node: NodeNumber, at: Nanos) {
        for since in [&mut self.since, &mut self.unaffected_since] {
            since[node] = since[node].map(|_| at);
        }
        self.leader.take_if(|(_, leader, _)| *leader == node);
    }

    /// Returns the time since which this node has been healthy while no operator was changing the cluster.
    pub fn since(&self, node: NodeNumber) -> Option<Nanos> {
        let (changed_at, is_changing) = self.changing;
        self.since[node].filter(|_| !is_changing).map(|since| since.max(changed_at))
    }

    /// Returns the time since which this node has been healthy, even if an operator was changing the cluster in that
    /// time.
    pub fn since_despite_changes(&self, node: NodeNumber) -> Option<Nanos> {
        self.since[node]
    }

    /// Returns the time since which no fault has affected this node, apart from partitions that separate it from other
    /// nodes.
    pub fn unaffected_since(&self, node: NodeNumber) -> Option<Nanos> {
        self.unaffected_since[node]
    }

    /// The healthy nodes.
    pub fn nodes(&self) -> impl Iterator<Item = NodeNumber> {
        self.since.iter().map(|(node, _)| node).filter(|node| self.since(*node).is_some())
    }

    /// Returns the latest leader, and the time since which it has been both leader and healthy. `None` if it is not
    /// healthy.
    pub fn leader(&self) -> Option<(NodeNumber, Nanos)> {
        let (_, leader, elected_at) = self.leader?;
        Some((leader, self.since(leader)?.max(elected_at)))
    }

    /// Returns the time since which a quorum of the voters has been healthy without interruption.
    pub fn quorum_since(&self, config: &LatestConfig) -> Option<Nanos> {
        let voters = config.voters();
        let quorum = voters.len() / 2 + 1;
        let mut since: Vec<_> = voters.filter_map(|voter| self.since(voter?)).collect();
        since.sort_unstable();
        since.get(quorum - 1).copied()
    }

    /// Returns the time since which calls at this node should succeed, because the node, the leader and a quorum have
    /// all been healthy.
    pub fn serves_since(&self, node: NodeNumber, config: &LatestConfig) -> Option<Nanos> {
        if config.removed_at(node).is_some() {
            return None;
        }
        Some(self.leader()?.1.max(self.since(node)?).max(self.quorum_since(config)?))
    }
}

/// Sets `since` to `now` for each of `nodes` that has no time yet, and clears it for all other nodes. So `since` tells
/// from when each node has been listed without interruption.
fn renew(since: &mut PerNode<Option<Nanos>>, nodes: &[NodeNumber], now: Nanos) {
    let known: Vec<_> = since.iter().map(|(node, _)| node).collect();
    known.into_iter().filter(|node| !nodes.contains(node)).for_each(|node| since[node] = None);
    for node in nodes {
        since[*node].get_or_insert(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const NODES: [NodeNumber; 3] = [NodeNumber(1), NodeNumber(2), NodeNumber(3)];

    /// Returns for each of three nodes the time, in milliseconds, from which it counts as healthy. The third node comes
    /// back after 10 s, and its connection to the first is silent until `silent_until_ms`.
    fn since(election_ms: u64, silent_until_ms: u64) -> [u64; 3] {
        let healthy =
            |count| Event::Healthy { nodes: NODES[..count].into(), unaffected: NODES.into(), is_changing: false };
        let silent = Event::Silent { nodes: [NODES[0], NODES[2]], until: Nanos(silent_until_ms * MS) };
        let mut nodes = Healthy::new(election_ms, 5_000);
        for (at_ms, event) in [(0, healthy(2)), (10_000, silent), (10_000, healthy(3))] {
            nodes.observe(&Stamped { sequence: 0, at: Nanos(at_ms * MS), event });
        }
        NODES.map(|node| nodes.since(node).expect("it is healthy").0 / MS)
    }

    #[test]
    fn a_silent_connection_counts_only_as_far_as_it_may_outlast_the_time_to_settle() {
        assert_eq!(since(1_000, 60_000), [0, 0, 10_000], "the member replaces it within five election timeouts");
        assert_eq!(since(200, 11_500), [0, 0, 11_500], "TCP repeats its bytes then");
        assert_eq!(since(200, 60_000), [0, 0, 14_000], "the member has replaced it five election timeouts later");
    }
}
