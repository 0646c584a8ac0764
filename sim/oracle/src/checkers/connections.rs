//! Any two members that can reach each other are connected, and what one sends arrives at the other.
//!
//! A cluster serves its clients as long as the leader reaches a quorum. A dead connection between two followers, or in
//! one direction, does no harm until the next election or membership change.
//!
//! How it checks: two members are *linked* if both run, each has the other in its member list, and no fault has kept
//! them apart for long enough to replace a silent connection. That does not depend on the rest of the cluster.
//! - A member has a stream from each linked peer that listens at a URL which the member knows.
//! - Its messages arrive, even if only one of the two can dial the other.
//! - Its snapshots do not keep failing, and it does not keep waiting for one that a fault has interrupted.
//!
//! What it does not see: single messages that are lost (see `quiet_cluster`).
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use detcd_history::{
    Event, Host, MemberTable, Nanos, NodeNumber, Stamped, Text,
    node::{MemberId, NodeEvent},
};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Violation},
        per_node::PerNode,
    },
};

/// For this many election timeouts, a member may keep sending messages or snapshots that do not arrive.
const FAILING_ELECTION_TIMEOUTS: u64 = 3;
/// The number of messages in a row that may be lost. A connection that carries only single requests is closed when it
/// is idle, and the sender notices that only when a request fails.
const LOST_MAX: u64 = 3;

/// The sender of a snapshot may need this much longer than its timeout to give up, because it looks at its transfer
/// only twice a second.
const GIVE_UP_SLACK_NS: u64 = 1_000_000_000;

pub struct Connections {
    failing_ns: u64,
    /// The time after a fault in which silent connections and snapshot transfers are given up and replaced.
    settling_ns: u64,
    active_trials: u64,
    /// The time from which nothing disturbs each pair of nodes. It is in the future while a lost segment delays the
    /// pair. A pair that a fault keeps apart is missing.
    free_since: BTreeMap<[NodeNumber; 2], Nanos>,
    processes: PerNode<Process>,
    /// The URL at which each node listens, if it has ever moved.
    moved_to: PerNode<Option<Text>>,
}

#[derive(Default)]
struct Process {
    id: MemberId,
    /// Whether the member has started, and is not about to end.
    is_running: bool,
    members: Arc<MemberTable>,
    /// When the member has started, or its member list has last changed.
    changed_at: Nanos,
    streams: BTreeSet<MemberId>,
    /// For each peer, the time of the first message that has not arrived, and the number of such messages.
    unheard: BTreeMap<MemberId, (Nanos, u64)>,
    /// For each peer, the start of the snapshot transfer that is in progress.
    transfers: BTreeMap<MemberId, Nanos>,
    /// For each peer, the time of the first snapshot that has failed since one has arrived.
    failing_snapshots: BTreeMap<MemberId, Nanos>,
}

impl Checker for Connections {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let now = event.at;
        match &event.event {
            Event::Tick { node, .. } => return self.check_peers(now, *node),
            Event::Node { node, event } => return self.node_event(now, *node, event),
            Event::Linked { pairs } => {
                let since = |pair: &[NodeNumber; 2]| (*pair, self.free_since.get(pair).copied().unwrap_or(now));
                self.free_since = pairs.iter().map(since).collect();
            }
            Event::Delayed { from: Host::Node(from), to: Host::Node(to), until } => {
                self.free_since.entry(pair(*from, *to)).and_modify(|since| *since = (*since).max(*until));
            }
            // A trial may speak in the name of a peer, and so take over its stream.
            Event::Fault { on, is_harmless: true, .. } => {
                self.active_trials = if *on { self.active_trials + 1 } else { self.active_trials - 1 };
                self.free_since.values_mut().for_each(|since| *since = (*since).max(now));
            }
            Event::Started { node, member } => {
                self.processes[*node] = Process { id: MemberId(*member), ..Process::default() };
            }
            Event::Killed { node, .. }
            | Event::Exited { node, .. }
            | Event::AskedToStop { node }
            | Event::OwnCluster { node } => self.processes[*node] = Process::default(),
            Event::Tables { node, tables, .. } if self.processes[*node].members != tables.members => {
                self.processes[*node].members = tables.members.clone();
                self.processes[*node].changed_at = now;
            }
            Event::Moved { node, peer_url } => self.moved_to[*node] = Some(peer_url.clone()),
            _ => {}
        }
        Ok(NOTHING)
    }
}

fn pair(one: NodeNumber, other: NodeNumber) -> [NodeNumber; 2] {
    [one.min(other), one.max(other)]
}

impl Connections {
    pub fn new(config: &CheckerConfig) -> Connections {
        let stall_ms = config.limits.snapshot_stall_timeout_ms + config.election_ms;
        Connections {
            failing_ns: FAILING_ELECTION_TIMEOUTS * config.election_ms * 1_000_000,
            settling_ns: config.reconnection_ms().max(stall_ms) * 1_000_000,
            active_trials: 0,
            free_since: BTreeMap::new(),
            processes: PerNode::default(),
            moved_to: PerNode::default(),
        }
    }

    /// Returns the time since which these two are linked. `None` if they are not.
    fn linked_since(&self, now: Nanos, nodes: [NodeNumber; 2]) -> Option<Nanos> {
        let [one, other] = nodes.map(|node| &self.processes[node]);
        let knows_both = |process: &Process| {
            process.is_running && [one.id, other.id].iter().all(|id| process.members.members.contains_key(&id.0))
        };
        let free_since = *self.free_since.get(&pair(nodes[0], nodes[1]))?;
        let since = Nanos(free_since.max(one.changed_at).max(other.changed_at).0 + self.settling_ns);
        (since <= now && self.active_trials == 0 && knows_both(one) && knows_both(other)).then_some(since)
    }

    /// Whether `node` knows the URL at which `peer` listens.
    fn can_dial(&self, node: NodeNumber, peer: NodeNumber) -> bool {
        let row = self.processes[node].members.members.get(&self.processes[peer].id.0);
        row.is_some_and(|row| self.moved_to[peer].as_ref().is_none_or(|url| row.peer_urls.contains(url)))
    }

    fn node_of(&self, member: MemberId) -> Option<NodeNumber> {
        self.processes.iter().find(|(_, process)| process.id == member).map(|(node, _)| node)
    }

    fn check_peers(&self, now: Nanos, node: NodeNumber) -> Finding {
        let mut counts = NOTHING;
        for (peer, process) in self.processes.iter() {
            let Some(since) = self.linked_since(now, [node, peer]) else { continue };
            // `since` includes the settling time, so such a transfer has begun before the last disturbance.
            let is_interrupted = |began_at: &&Nanos| began_at.0 + self.settling_ns <= since.0;
            if let Some(began_at) = self.processes[node].transfers.get(&process.id).filter(is_interrupted)
                && now.0 > since.0 + GIVE_UP_SLACK_NS
            {
                let subject = format!("the snapshot that {node} has begun to send to {peer} at {began_at}");
                return Violation::new(
                    subject,
                    "it to arrive or to be given up",
                    "its sender still waits for the outcome",
                )
                .report();
            }
            if self.processes[node].streams.contains(&process.id) {
                counts += CHECKED;
            } else if self.can_dial(node, peer) {
                let expected = format!("a stream from {peer}, as it could have had one since {since}");
                return Violation::new(node.to_string(), expected, "it has none").report();
            }
        }
        Ok(counts)
    }

    fn node_event(&mut self, now: Nanos, node: NodeNumber, event: &NodeEvent) -> Finding {
        let process = &mut self.processes[node];
        match *event {
            NodeEvent::Recovered { .. } => {
                process.is_running = true;
                process.changed_at = now;
            }
            NodeEvent::Removed | NodeEvent::Stopped { .. } => process.is_running = false,
            NodeEvent::PeerConnected { peer } => drop(process.streams.insert(peer)),
            NodeEvent::PeerLost { peer } => drop(process.streams.remove(&peer)),
            NodeEvent::Sent { to, .. } => return self.message_sent(now, node, to),
            NodeEvent::Received { from, .. } => {
                let own = process.id;
                if let Some(sender) = self.node_of(from) {
                    self.processes[sender].unheard.remove(&own);
                }
            }
            NodeEvent::SnapshotSent { to, .. } => drop(process.transfers.insert(to, now)),
            NodeEvent::SnapshotReported { to, delivered } => {
                process.transfers.remove(&to);
                if !delivered {
                    return self.snapshot_failed(now, node, to);
                }
                process.failing_snapshots.remove(&to);
            }
            NodeEvent::RoleChanged { .. } => process.failing_snapshots.clear(),
            _ => {}
        }
        Ok(NOTHING)
    }

    fn message_sent(&mut self, now: Nanos, node: NodeNumber, to: MemberId) -> Finding {
        let Some(peer) = self.node_of(to) else { return Ok(NOTHING) };
        let Some(since) = self.linked_since(now, [node, peer]) else { return Ok(NOTHING) };
        let unheard = self.processes[node].unheard.entry(to).or_insert((now, 0));
        *unheard = if unheard.0 < since { (now, 1) } else { (unheard.0, unheard.1 + 1) };
        let (first_at, count) = *unheard;
        let has_way = || self.can_dial(node, peer) || self.can_dial(peer, node);
        // The count includes the message that was just sent.
        if count <= LOST_MAX + 1 || now.0 <= first_at.0 + self.failing_ns || !has_way() {
            return Ok(NOTHING);
        }
        let got = format!("none of {count} has arrived since {first_at}");
        Violation::new(format!("the messages from {node} to {peer}"), "them to arrive, as the link works", got).report()
    }

    fn snapshot_failed(&mut self, now: Nanos, node: NodeNumber, to: MemberId) -> Finding {
        let Some(peer) = self.node_of(to).filter(|peer| self.can_dial(node, *peer)) else { return Ok(NOTHING) };
        let Some(since) = self.linked_since(now, [node, peer]) else { return Ok(NOTHING) };
        let first_at = self.processes[node].failing_snapshots.entry(to).or_insert(now);
        if *first_at < since {
            *first_at = now;
        }
        if now.0 <= first_at.0 + self.failing_ns {
            return Ok(NOTHING);
        }
        let got = format!("all have failed since {first_at}");
        Violation::new(format!("the snapshots from {node} to {peer}"), "one to arrive, as the link works", got).report()
    }
}
