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
use detcd_history::NodeNumber;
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
