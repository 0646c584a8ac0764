//! Tracks which connections the network delays. A delay arises when bytes are lost and retransmitted, because all later
//! bytes wait for them.
//!
//! No store can answer before the bytes arrive, so the checkers do not count this time against the store. A request
//! goes from its client to a member, from there to the leader, from the leader to a quorum, and back.
use std::collections::BTreeMap;

use detcd_history::{Event, Host, Nanos, NodeNumber, Stamped, WatcherId};

use super::{healthy::Healthy, latest_config::LatestConfig};

/// A delay that never ends. It stands for the connection to a member that is not healthy.
const NEVER: Nanos = Nanos(u64::MAX);

#[derive(Default)]
pub struct NetworkDelays {
    /// For each pair of hosts, the time until which bytes between them are delayed, in either direction.
    until: BTreeMap<(Host, Host), Nanos>,
}

impl NetworkDelays {
    pub fn observe(&mut self, event: &Stamped) {
        if let Event::Delayed { from, to, until } = &event.event {
            let known = self.until.entry(pair(*from, *to)).or_default();
            *known = (*known).max(*until);
        }
    }

    /// Returns the time at which all known delays on a request's path are over. The path leads from the client to
    /// `node` and, if `needs_leader` is set, on to the leader and a quorum.
    pub fn end_for_request(
        &self,
        client: u64,
        node: NodeNumber,
        needs_leader: bool,
        healthy: &Healthy,
        latest_config: &LatestConfig,
    ) -> Nanos {
        let to_member = self.between(Host::Client(client), Host::Node(node));
        match healthy.leader() {
            Some((leader, _)) if needs_leader => {
                let to_leader = self.between(Host::Node(node), Host::Node(leader));
                to_member.max(to_leader).max(self.end_for_quorum(leader, healthy, latest_config))
            }
            _ => to_member,
        }
    }

    /// The time at which the delay between a watcher and its member ends.
    pub fn end_for_watcher(&self, watcher: WatcherId, node: NodeNumber) -> Nanos {
        self.between(Host::Client(watcher.client()), Host::Node(node))
    }

    /// The time at which the last delay between this member and its peers ends.
    pub fn end_for_peers(&self, node: NodeNumber) -> Nanos {
        let ends = self.until.iter().filter_map(|(hosts, until)| match hosts {
            (Host::Node(a), Host::Node(b)) if *a == node || *b == node => Some(*until),
            _ => None,
        });
        ends.max().unwrap_or_default()
    }

    /// The time from which the leader can reach a quorum of healthy voters, counting itself, over connections that are
    /// not delayed.
    pub fn end_for_quorum(&self, leader: NodeNumber, healthy: &Healthy, latest_config: &LatestConfig) -> Nanos {
        let others = latest_config.voters().filter(|voter| *voter != Some(leader));
        let mut ends: Vec<_> = others
            .map(|voter| voter.filter(|voter| healthy.since(*voter).is_some()))
            .map(|voter| voter.map_or(NEVER, |voter| self.between(Host::Node(leader), Host::Node(voter))))
            .collect();
        ends.sort_unstable();
        let needed = latest_config.voters().len() / 2;
        needed.checked_sub(1).map_or(Nanos(0), |last| ends[last])
    }

    fn between(&self, a: Host, b: Host) -> Nanos {
        self.until.get(&pair(a, b)).copied().unwrap_or_default()
    }
}

fn pair(a: Host, b: Host) -> (Host, Host) {
    (a.min(b), a.max(b))
}
