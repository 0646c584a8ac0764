//! Tells the checkers which nodes and links are free of faults, so that they know where to demand service.
use detcd_history::{Event, NodeNumber};

use super::{context::Context, quorum::majority};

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
    /// Records which members are healthy now: see [`Event::Healthy`].
    pub(crate) fn record_healthy(&self) {
        let voters = self.voters();
        let (nodes, unaffected, is_changing) = {
            let state = self.state.lock();
            let is_damaged = |number: &NodeNumber| state.undetected.contains(number) || state.unusable.contains(number);
            let is_unaffected = |number: &NodeNumber| {
                self.works(*number) && !state.affected.contains_key(number) && !is_damaged(number)
            };
            let unaffected: Vec<_> = self.cluster.numbers().filter(is_unaffected).collect();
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
}
