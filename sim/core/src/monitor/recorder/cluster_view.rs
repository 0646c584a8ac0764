//! A view of the cluster that is built from the nodes' events: the leader, the members, and what each node has on its
//! disk.
use std::collections::{BTreeSet, VecDeque};

use detcd_core::{
    event::{NodeEvent, Role},
    types::MemberId,
};
use detcd_history::NodeNumber;

#[derive(Debug, Default)]
pub struct ClusterView {
    /// The highest term that had a leader, and that leader.
    latest_leader: Option<(u64, NodeNumber)>,
    /// The nodes, indexed by node number. The first element is unused.
    nodes: Vec<Node>,
    /// The latest configuration that any node has applied: `(log index, members)`.
    latest_config: (u64, Members),
}

/// The ids of the voters and of the learners.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
}

#[derive(Debug, Clone, Default)]
struct Node {
    member: u64,
    term: u64,
    /// The index before the first log entry that the node holds in memory.
    before: u64,
    /// The index of the last entry in the node's log.
    last: u64,
    /// The index of the last entry that is on the node's disk.
    durable: u64,
    /// One `(batch number, last index)` per batch that is being written to disk. The index is where the log ended when
    /// the write began.
    writing: VecDeque<(u64, u64)>,
    /// The peers that have a working stream to this node. A stream counts only if the peer's current process has opened
    /// it.
    peers: BTreeSet<u64>,
}

impl ClusterView {
    pub fn started(&mut self, number: NodeNumber, member: u64) {
        *self.node(number) = Node { member, ..Node::default() };
        for node in &mut self.nodes {
            node.peers.remove(&member);
        }
    }

    pub fn observe(&mut self, number: NodeNumber, event: &NodeEvent) {
        match event {
            NodeEvent::RoleChanged { role, term, .. } => {
                self.node(number).term = term.0;
                if *role == Role::Leader && self.latest_leader.is_none_or(|(latest, _)| latest <= term.0) {
                    self.latest_leader = Some((term.0, number));
                }
            }
            NodeEvent::ConfChangeApplied { index, voters, learners, valid: true } if index.0 > self.latest_config.0 => {
                let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect();
                self.latest_config = (index.0, Members { voters: ids(voters), learners: ids(learners) });
            }
            NodeEvent::Recovered { term, before, last, .. } => {
                let node = self.node(number);
                (node.term, node.before, node.last, node.durable) = (term.0, before.0, last.0, last.0);
            }
            NodeEvent::PeerConnected { peer } => drop(self.node(number).peers.insert(peer.0)),
            NodeEvent::PeerLost { peer } => drop(self.node(number).peers.remove(&peer.0)),
            NodeEvent::LogCompacted { before } => self.node(number).before = before.0,
            NodeEvent::Appended { index, .. } => self.node(number).last = index.0,
            NodeEvent::LogRestarted { index, .. } => {
                let node = self.node(number);
                (node.before, node.last) = (index.0, index.0);
            }
            NodeEvent::PersistStarted { persist, .. } => {
                let node = self.node(number);
                node.writing.push_back((persist.0, node.last));
            }
            NodeEvent::Persisted { persist } => {
                let node = self.node(number);
                while let Some((_, last)) = node.writing.pop_front_if(|(batch, _)| *batch <= persist.0) {
                    node.durable = last;
                }
            }
            _ => {}
        }
    }

    fn node(&mut self, number: NodeNumber) -> &mut Node {
        self.nodes.resize(self.nodes.len().max(number.0 + 1), Node::default());
        &mut self.nodes[number.0]
    }

    pub fn leader(&self) -> Option<NodeNumber> {
        self.latest_leader.map(|(_, node)| node)
    }

    pub fn members(&self) -> &Members {
        &self.latest_config.1
    }

    /// The number of log entries that the node holds in memory.
    pub fn tail(&self, number: NodeNumber) -> u64 {
        self.nodes.get(number.0).map_or(0, |node| node.last - node.before)
    }

    pub fn is_learner(&self, number: NodeNumber) -> bool {
        self.nodes.get(number.0).is_some_and(|node| self.latest_config.1.learners.contains(&node.member))
    }

    /// The members that are connected to this node's current process, and therefore remember that this process has run.
    pub fn have_met(&self, number: NodeNumber) -> Vec<u64> {
        let own = self.nodes.get(number.0).map_or(0, |node| node.member);
        self.nodes.iter().filter(|node| node.peers.contains(&own)).map(|node| node.member).collect()
    }

    /// Whether the cluster loses nothing if this node loses its disk.
    ///
    /// That is so if every other voter has all of this node's entries on its own disk, and if no election can still
    /// depend on this node's vote.
    pub fn is_dispensable(&self, number: NodeNumber) -> bool {
        let Some(own) = self.nodes.get(number.0) else { return false };
        let voters = &self.latest_config.1.voters;
        let others = || self.nodes.iter().filter(|node| node.member != own.member && voters.contains(&node.member));
        let over = self.latest_leader.is_some_and(|(term, leader)| term >= own.term && leader != number);
        over && others().count() + 1 == voters.len()
            && others().all(|other| other.durable >= own.last && other.term >= own.term)
    }
}
