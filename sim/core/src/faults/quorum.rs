//! Decides which nodes a fault may target without destroying the last good copy of the data.
//!
//! A member that has lost data does not continue with the data that it has left. It stops, and is replaced by a new
//! member that gets its data from the others. So only a member that has lost nothing counts as a good copy. The cluster
//! needs a quorum of such members, because every acknowledged write is on at least one member of any quorum.
//!
//! A fault may be injected if a quorum of the voters remains, counting all other faults that are active. A voter counts
//! if it runs, is connected and has lost nothing. A member that was given an old disk does not notice its loss, so the
//! rule for it is stricter: see
//! [`ClusterView::is_dispensable`](crate::monitor::recorder::cluster_view::ClusterView::is_dispensable). Only a
//! scenario that expects the cluster to refuse to start may destroy more.
use detcd_history::{Event, NodeNumber};
use detcd_world::addresses::node_ip;

use super::{Fault, context::Context};
use crate::monitor::target::{Order, numbers};

pub fn majority(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// Whether one working voter is connected, both ways, to enough other working voters to form a majority.
pub fn quorum_remains(
    voters: &[NodeNumber],
    works: impl Fn(NodeNumber) -> bool,
    is_cut: impl Fn(NodeNumber, NodeNumber) -> bool,
) -> bool {
    let connected = |a, b| works(a) && works(b) && (a == b || (!is_cut(a, b) && !is_cut(b, a)));
    voters.iter().any(|&a| voters.iter().filter(|&&b| connected(a, b)).count() >= majority(voters.len()))
}

/// Finds the largest group of `unaffected` nodes that no partition separates from each other. Returns an empty list if
/// that group does not include a majority of the voters.
pub fn healthy(
    voters: &[NodeNumber],
    unaffected: &[NodeNumber],
    is_divided: impl Fn(NodeNumber, NodeNumber) -> bool,
) -> Vec<NodeNumber> {
    let together = |first: &NodeNumber| {
        let mut together = vec![*first];
        for node in unaffected.iter().filter(|node| *node != first) {
            if !together.iter().any(|other| is_divided(*node, *other)) {
                together.push(*node);
            }
        }
        together.sort();
        together
    };
    let most = unaffected.iter().map(together).max_by_key(Vec::len).unwrap_or_default();
    let count = voters.iter().filter(|voter| most.contains(voter)).count();
    if count >= majority(voters.len()) { most } else { Vec::new() }
}

impl Context {
    /// Whether a quorum remains if this fault is injected into these targets, too.
    pub(crate) fn can_spare(&self, fault: &dyn Fault, targets: &[NodeNumber], order: Order) -> bool {
        let (voters, state) = (self.voters(), self.state.lock());
        let disables = fault.properties().disables_target;
        let cut = fault.cut();
        let new_cuts = cut.map(|cut| cut.between_nodes(targets, self.cluster.nodes.len(), order)).unwrap_or_default();
        let works = |number: NodeNumber| {
            let is_disabled = (disables && targets.contains(&number)) || state.disabled.contains_key(&number);
            !is_disabled && self.is_working_machine(number)
        };
        let is_cut = |a: NodeNumber, b: NodeNumber| {
            new_cuts.contains(&(a, b)) || state.cuts.contains_key(&(node_ip(a.0), node_ip(b.0)))
        };
        quorum_remains(&voters, works, is_cut)
    }

    /// Records which members are healthy now: see [`Event::Healthy`].
    pub(crate) fn record_healthy(&self) {
        let (voters, all) = (self.voters(), self.cluster.numbers());
        let (nodes, unaffected, is_changing) = {
            let state = self.state.lock();
            let is_damaged = |number: &NodeNumber| state.undetected.contains(number) || state.unusable.contains(number);
            let is_unaffected = |number: &NodeNumber| {
                self.works(*number) && !state.affected.contains_key(number) && !is_damaged(number)
            };
            let unaffected: Vec<_> = all.filter(is_unaffected).collect();
            let is_divided = |a, b| state.divided.contains_key(&(a, b)) || state.divided.contains_key(&(b, a));
            (healthy(&voters, &unaffected, is_divided), unaffected, state.reconfigurations > 0)
        };
        self.recorder.record(Event::Healthy { nodes: nodes.into(), unaffected: unaffected.into(), is_changing });
        self.record_links();
    }

    /// Records which nodes can talk to each other now: see [`Event::Linked`].
    pub(crate) fn record_links(&self) {
        let state = self.state.lock();
        let is_free = |node: &NodeNumber| {
            let faults = state.affected.get(node).copied().unwrap_or(0);
            let is_damaged = state.undetected.contains(node) || state.unusable.contains(node);
            // A slow fsync may outlast the time for faults, and a member needs its disk to accept a new peer.
            let is_disk_busy = self.disk(*node).idle_at() > self.time.now() + self.election;
            faults == u32::from(state.misplaced.contains(node)) && !is_damaged && !is_disk_busy
        };
        let free: Vec<_> = self.cluster.numbers().filter(is_free).collect();
        let pairs = free.iter().flat_map(|one| free.iter().map(|other| [*one, *other]));
        let is_cut = |from, to| state.divided.contains_key(&(from, to));
        let pairs = pairs.filter(|&[one, other]| one < other && !is_cut(one, other) && !is_cut(other, one)).collect();
        drop(state);
        self.recorder.record(Event::Linked { pairs });
    }

    /// Picks as many working voters as can be stopped while a quorum remains. The node `except` is never picked, and
    /// counts as one of the remaining voters.
    pub(crate) fn beyond_quorum(&self, except: NodeNumber, order: Order) -> Vec<NodeNumber> {
        let voters = self.voters();
        let works = |voter: &NodeNumber| {
            *voter == except || self.is_working_machine(*voter) && !self.state.lock().disabled.contains_key(voter)
        };
        let working: Vec<_> = voters.iter().copied().filter(works).collect();
        let count = working.len().saturating_sub(majority(voters.len()));
        order.of(&working).into_iter().filter(|voter| *voter != except).take(count).collect()
    }

    pub(crate) fn is_working_machine(&self, number: NodeNumber) -> bool {
        number != NO_MACHINE && self.works(number)
    }

    /// The machines of the voters. Until a member has applied a configuration, these are the machines of the initial
    /// members.
    pub fn voters(&self) -> Vec<NodeNumber> {
        let ids = self.recorder.members().voters;
        if ids.is_empty() {
            return numbers(self.initial_members);
        }
        let machine = |id: &u64| self.cluster.numbers().find(|number| self.cluster.member(*number) == *id);
        ids.iter().map(|id| machine(id).unwrap_or(NO_MACHINE)).collect()
    }
}

/// A placeholder for the machine of a voter that was added but not started yet. It counts as a machine that is down.
const NO_MACHINE: NodeNumber = NodeNumber(0);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healthy_nodes_can_all_talk_to_each_other() {
        let check = |unaffected: &[usize], divided: &[(usize, usize)], expected: &[usize]| {
            let unaffected: Vec<_> = unaffected.iter().copied().map(NodeNumber).collect();
            let is_divided =
                |a: NodeNumber, b: NodeNumber| divided.contains(&(a.0, b.0)) || divided.contains(&(b.0, a.0));
            let healthy: Vec<_> = healthy(&numbers(5), &unaffected, is_divided).iter().map(|node| node.0).collect();
            assert_eq!(healthy, expected);
        };
        check(&[1, 2, 3, 4, 5], &[], &[1, 2, 3, 4, 5]);
        check(&[1, 3, 5], &[], &[1, 3, 5]);
        check(&[1, 3], &[], &[]);
        check(&[1, 2, 3, 4, 5], &[(1, 2), (1, 3), (1, 4), (1, 5)], &[2, 3, 4, 5]);
        check(&[1, 2, 3, 4], &[(1, 2), (3, 4)], &[]);
    }

    #[test]
    fn a_quorum_needs_a_majority_connected_to_one_node() {
        let all = |_| true;
        assert!(quorum_remains(&numbers(3), |node| node.0 != 2, |_, _| false));
        assert!(!quorum_remains(&numbers(3), |node| node.0 == 2, |_, _| false));
        assert!(!quorum_remains(&numbers(4), |node| node.0 > 2, |_, _| false));
        // The nodes are connected in one direction only.
        assert!(!quorum_remains(&numbers(3), all, |from, _| from.0 != 1));
        assert!(quorum_remains(&numbers(1), all, |_, _| true));
        assert!(!quorum_remains(&numbers(1), |_| false, |_, _| false));
    }
}
