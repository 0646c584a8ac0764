//! A quorum of connected, fault-free members keeps serving, whatever happens to the other members.
//!
//! How it checks: fault injection says which members are healthy, and they always include a quorum. All times are in
//! election timeouts.
//! - Within [`ELECTED`], a majority of the voters agrees on a leader.
//! - A leader stays leader once it has led for [`SETTLED`] while it and a quorum were healthy. It may lose the
//!   leadership only if it is asked to transfer its leadership, its disk stalls, a member comes back with a later term,
//!   or lost packets cut it off from the quorum for an election timeout.
//! - Writes at healthy voters do not all fail for longer than [`SERVED`]. A write may be lost if its member's
//!   connection to the leader is still silent after a partition, so such a failure does not count.
//! - Within [`CAUGHT_UP`], a healthy leader commits what it had appended, and a healthy member applies what the leader
//!   had committed. Both must happen even if no further write arrives.
//! - Within [`ENDED`] after a healthy member was removed and some healthy member has applied that, its process ends.
//!   After a fault or the exit of any process, the peer read timeout is added to this limit. The member's peer streams
//!   may then be dead, so it may learn of its removal only after they time out and it reconnects. A member that has
//!   applied nothing is not checked, because it may still be asking its peers for the cluster's members.
//!
//! What it does not see: how fast clients are served (see `bounded_latency`). While an operator changes the cluster, it
//! checks only that removed members end.
use std::collections::{BTreeMap, VecDeque};

use detcd_history::{
    Event, Nanos, NodeNumber, OpId, Outcome, Stamped, is_broken_connection,
    node::{MemberId, NodeEvent, Role},
};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Violation},
        healthy::{Healthy, SETTLED},
        latest_config::LatestConfig,
        network_delays::NetworkDelays,
        per_node::PerNode,
    },
};
use crate::model;

const ELECTED: u64 = 8;
const SERVED: u64 = 8;
/// The least number of failed writes that counts as an outage. Fewer failures prove nothing, because a write also fails
/// if its client's connection breaks.
const FAILED_MIN: u64 = 5;
/// A write that fails within this many nanoseconds was never sent. This time is only enough for a few steps of the
/// client's own tasks.
const UNSENT_NS: u64 = 2_000;
const CAUGHT_UP: u64 = 20;
const ENDED: u64 = 3;

pub struct Availability {
    /// An election timeout, in simulated nanoseconds.
    election_ns: u64,
    heartbeat_ns: u64,
    /// The time for which a peer's stream may be silent before a member reopens the stream, in simulated nanoseconds.
    silence_ns: u64,
    /// The last time at which a process ended. The peers of that process may not have noticed yet.
    process_ended_at: Nanos,
    healthy: Healthy,
    latest_config: LatestConfig,
    delays: NetworkDelays,
    /// The start and the end of the last unbroken period in which lost packets cut the leader off from a quorum.
    cut_off: (Nanos, Nanos),
    members: PerNode<Member>,
    /// The last time at which a majority agreed on a leader.
    agreed_at: Nanos,
    /// The highest term of any member at the moment when the set of healthy members last changed.
    highest_term: u64,
    /// Whether members use pre-votes. Without pre-votes, the term of each candidate also counts toward `highest_term`,
    /// and it is left to `raft_rules` to check that the candidate had not heard from its leader.
    has_pre_votes: bool,
    /// Whether the leader was asked to transfer its leadership, or is stepping down because its disk stalls.
    may_step_down: bool,
    /// One `(time, commit index)` per commit of the leader, oldest first. The queue covers the last [`CAUGHT_UP`]
    /// election timeouts, plus one older element.
    committed: VecDeque<(Nanos, u64)>,
    checked_at: Nanos,
    /// The index of the next entry that the leader is required to commit, and a time at which that entry was already in
    /// the leader's log.
    awaited: (u64, Nanos),
    /// Maps `[member, peer]` to the time until which the member's stream from that peer may be silent after a fault.
    silent_until: BTreeMap<[NodeNumber; 2], Nanos>,
    writes: BTreeMap<OpId, OpenWrite>,
    /// Maps `(client, node)` to the time at which the client first got the result of a write from that node. Only
    /// results since the node became healthy count.
    first_returns: BTreeMap<(u64, NodeNumber), Nanos>,
    /// The last time at which a write succeeded.
    served_at: Nanos,
    /// The call time of the first failed write, and the number of failed writes. Only writes that were called since
    /// `served_at` count.
    failed_writes: Option<(Nanos, u64)>,
}

struct OpenWrite {
    node: NodeNumber,
    called_at: Nanos,
    /// Whether the member's connection to the leader was silent at that time, or when it learned of a new leader.
    may_be_lost: bool,
}

#[derive(Default)]
struct Member {
    id: u64,
    is_running: bool,
    term: u64,
    leads: bool,
    /// The leader that this member follows, which is the member itself if it leads.
    follows: Option<MemberId>,
    last: u64,
    committed: u64,
    applied: u64,
    /// The index of each conf change and snapshot that the member has applied, and the time at which it did.
    changes: Vec<(u64, Nanos)>,
}

impl Availability {
    pub fn new(config: &CheckerConfig) -> Availability {
        Availability {
            election_ns: config.election_ms * 1_000_000,
            heartbeat_ns: config.heartbeat_ms * 1_000_000,
            silence_ns: config.limits.peer_read_timeout_ms * 1_000_000,
            process_ended_at: Nanos(0),
            healthy: Healthy::new(config.election_ms, config.peer_silence_ms()),
            latest_config: LatestConfig::default(),
            delays: NetworkDelays::default(),
            cut_off: (Nanos(0), Nanos(0)),
            members: PerNode::default(),
            agreed_at: Nanos(0),
            highest_term: 0,
            has_pre_votes: config.pre_vote,
            may_step_down: false,
            committed: VecDeque::new(),
            checked_at: Nanos(0),
            awaited: (0, Nanos(0)),
            silent_until: BTreeMap::new(),
            writes: BTreeMap::new(),
            first_returns: BTreeMap::new(),
            served_at: Nanos(0),
            failed_writes: None,
        }
    }

    fn has_passed(&self, elections: u64, since: Nanos, now: Nanos) -> bool {
        now.0 > since.0 + elections * self.election_ns
    }

    /// Whether a majority of the voters follows a running leader.
    fn is_agreed(&self) -> bool {
        let voters: Vec<_> = self.latest_config.voters().flatten().map(|node| &self.members[node]).collect();
        let followers = |leader| voters.iter().filter(|member| member.follows == leader).count();
        let half = self.latest_config.voters().len() / 2;
        voters.iter().any(|member| member.leads && followers(member.follows) > half)
    }
}

impl Checker for Availability {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let mut counts = NOTHING;
        if self.has_passed(1, self.checked_at, event.at) {
            self.checked_at = event.at;
            counts += self.check_removed(event.at)?;
            counts += self.check_progress(event.at)?;
        }
        if let Event::Node { node, event: what } = &event.event {
            counts += self.node_event(event.at, *node, what)?;
        }
        match &event.event {
            Event::Call { op, node, request, .. } if request.writes() => {
                let may_be_lost = self.is_silent_to_leader(*node, event.at);
                self.writes.insert(*op, OpenWrite { node: *node, called_at: event.at, may_be_lost });
            }
            &Event::Silent { nodes: [one, other], until } => {
                for pair in [[one, other], [other, one]] {
                    let known = self.silent_until.entry(pair).or_default();
                    *known = Nanos(until.0.min(event.at.0 + self.silence_ns)).max(*known);
                }
            }
            Event::Return { op, outcome } => counts += self.returned(event.at, *op, outcome)?,
            Event::Delayed { .. } => self.packet_lost(event),
            &Event::Started { node, member: id } => {
                self.members[node] =
                    Member { id, is_running: true, term: self.members[node].term, ..Member::default() };
            }
            &Event::Killed { node, .. } | &Event::Exited { node, .. } => {
                self.process_ended_at = event.at;
                self.members[node] = Member { term: self.members[node].term, ..Member::default() };
            }
            _ => {}
        }
        self.healthy.observe(event);
        self.latest_config.observe(event);
        if let Event::Healthy { .. } | Event::Started { .. } | Event::Killed { .. } = event.event {
            self.highest_term = self.members.iter().map(|(_, member)| member.term).max().unwrap_or(0);
        }
        Ok(counts)
    }
}

impl Availability {
    fn node_event(&mut self, at: Nanos, node: NodeNumber, event: &NodeEvent) -> Finding {
        match event {
            NodeEvent::Appended { index, .. } => self.members[node].last = index.0,
            NodeEvent::Committed { index } => self.members[node].committed = index.0,
            NodeEvent::ConfChangeApplied { index, .. }
            | NodeEvent::SnapshotInstalled { index, .. }
            | NodeEvent::Recovered { applied: index, .. } => self.members[node].changes.push((index.0, at)),
            NodeEvent::PeerConnected { peer } => {
                self.silent_until.retain(|[own, other], _| *own != node || self.members[*other].id != peer.0);
            }
            // The member now forwards the writes that have waited for a leader.
            NodeEvent::RoleChanged { leader: Some(_), .. } if self.is_silent_to_leader(node, at) => {
                self.writes.values_mut().filter(|write| write.node == node).for_each(|write| write.may_be_lost = true);
            }
            _ => {}
        }
        match event {
            NodeEvent::RoleChanged { role, term, leader } => {
                let led = self.healthy.leader().filter(|(leader, _)| *leader == node);
                let leads = *role == Role::Leader;
                let member = &mut self.members[node];
                (member.term, member.leads, member.follows) = (term.0, leads, *leader);
                if *role == Role::Candidate && !self.has_pre_votes {
                    self.highest_term = self.highest_term.max(term.0);
                }
                if self.is_agreed() {
                    self.agreed_at = at;
                }
                if let Some((_, since)) = led
                    && !leads
                {
                    return self.leadership_lost(at, node, since, term.0);
                }
                if leads {
                    self.committed.clear();
                    self.awaited = (0, at);
                    self.may_step_down = false;
                }
            }
            NodeEvent::LeaderTransferStarted { .. } | NodeEvent::DiskStalled { .. } => self.may_step_down = true,
            NodeEvent::Committed { index } if self.healthy.leader().is_some_and(|(leader, _)| leader == node) => {
                self.committed.push_back((at, index.0));
                let before = Nanos(at.0.saturating_sub(CAUGHT_UP * self.election_ns));
                while self.committed.get(1).is_some_and(|(next, _)| *next <= before) {
                    self.committed.pop_front();
                }
            }
            NodeEvent::Applied { index, .. }
            | NodeEvent::SnapshotInstalled { index, .. }
            | NodeEvent::Recovered { applied: index, .. } => self.members[node].applied = index.0,
            _ => {}
        }
        Ok(NOTHING)
    }

    fn returned(&mut self, at: Nanos, op: OpId, outcome: &Outcome) -> Finding {
        let Some(OpenWrite { node, called_at, may_be_lost }) = self.writes.remove(&op) else { return Ok(NOTHING) };
        let is_first = self.is_first_write(op, node, called_at, at);
        let is_learners_error =
            |error| self.latest_config.is_learners_error(node, called_at, self.delays.end_for_peers(node), error);
        match outcome.trouble() {
            // A learner rejects every write, however healthy the cluster is.
            Some(error) if is_learners_error(error) => return Ok(NOTHING),
            // A fault may have broken the connection, and the client learns that only now.
            Some(error) if is_first && is_broken_connection(error) => return Ok(NOTHING),
            // The write was never sent: the client had not yet replaced the broken connection.
            Some(error) if at.0 - called_at.0 < UNSENT_NS && is_broken_connection(error) => return Ok(NOTHING),
            Some(error) if !model::is_refusal(error) => {}
            _ => {
                (self.served_at, self.failed_writes) = (at, None);
                return Ok(CHECKED);
            }
        }
        // A failed write counts toward an outage if its member was healthy during the whole call, and no write has
        // succeeded since the call began. A write that failed at once was never sent, because its client's connection
        // had broken.
        let was_healthy = self.healthy.since(node).is_some_and(|since| since <= called_at);
        let counts = was_healthy && called_at >= self.served_at && called_at < at && !may_be_lost;
        let Some(quorum_since) = self.healthy.quorum_since(&self.latest_config).filter(|_| counts) else {
            return Ok(NOTHING);
        };
        let (since, count) = self.failed_writes.filter(|(since, _)| *since >= quorum_since).unwrap_or((called_at, 0));
        self.failed_writes = Some((since, count + 1));
        if count + 1 < FAILED_MIN || !self.has_passed(SERVED, since.max(quorum_since), at) {
            return Ok(CHECKED);
        }
        let expected = format!("a successful write, as a quorum has been healthy since {quorum_since}");
        let got = format!("all {} writes at healthy members since {since} have failed", count + 1);
        Violation::new("the cluster", expected, got).report()
    }

    fn is_silent_to_leader(&self, node: NodeNumber, now: Nanos) -> bool {
        let Some((leader, _)) = self.healthy.leader() else { return false };
        [[node, leader], [leader, node]]
            .iter()
            .any(|pair| self.silent_until.get(pair).is_some_and(|until| *until > now))
    }

    /// Whether this write began before the client got its first write result from the node. Only results since the node
    /// became healthy count.
    fn is_first_write(&mut self, op: OpId, node: NodeNumber, called_at: Nanos, now: Nanos) -> bool {
        let first = self.first_returns.entry((op.client(), node)).or_insert(now);
        if self.healthy.since(node).is_none_or(|since| *first < since) {
            *first = now;
        }
        called_at < *first
    }

    fn packet_lost(&mut self, event: &Stamped) {
        self.delays.observe(event);
        let has_quorum = self.healthy.quorum_since(&self.latest_config).is_some();
        let Some((leader, _)) = self.healthy.leader().filter(|_| has_quorum) else { return };
        let end = self.delays.end_for_quorum(leader, &self.healthy, &self.latest_config);
        let (begun, ended) = self.cut_off;
        if end > event.at {
            self.cut_off = if event.at <= ended { (begun, end.max(ended)) } else { (event.at, end) };
        }
    }

    /// Whether lost packets have recently cut the leader off from a quorum for a whole election timeout. That timeout
    /// starts at the last heartbeat before the packets were lost.
    fn was_cut_off(&self, now: Nanos) -> bool {
        let (begun, ended) = self.cut_off;
        ended.min(now).0 + self.heartbeat_ns >= begun.0 + self.election_ns && !self.has_passed(1, ended, now)
    }

    fn leadership_lost(&mut self, at: Nanos, node: NodeNumber, since: Nanos, term: u64) -> Finding {
        let may_step_down = std::mem::take(&mut self.may_step_down) || self.highest_term >= term;
        let Some(quorum_since) = self.healthy.quorum_since(&self.latest_config) else { return Ok(NOTHING) };
        if may_step_down || self.was_cut_off(at) || !self.has_passed(SETTLED, since.max(quorum_since), at) {
            return Ok(NOTHING);
        }
        let since = since.max(quorum_since);
        let expected = format!("it to stay leader, as it and a quorum have been healthy since {since}");
        let got = format!("it stopped leading, and is in term {term}");
        Violation::new(format!("the leader {node}"), expected, got).report()
    }

    /// Returns the time since which a healthy member has known the conf change at this index. Only such a member can
    /// tell another one of its removal.
    fn known_since(&self, index: u64) -> Option<Nanos> {
        let since = |(node, member): (NodeNumber, &Member)| {
            let (_, learned_at) = member.changes.iter().find(|(applied, _)| *applied >= index)?;
            Some(self.healthy.since_despite_changes(node)?.max(*learned_at))
        };
        self.members.iter().filter_map(since).min()
    }

    fn check_removed(&self, now: Nanos) -> Finding {
        let mut counts = NOTHING;
        for (node, member) in self.members.iter().filter(|(_, member)| member.is_running && member.applied > 0) {
            let Some((removed_at, index)) = self.latest_config.removal(node) else { continue };
            let Some(since) = self.healthy.since_despite_changes(node) else { continue };
            let Some(known_since) = self.known_since(index) else { continue };
            let has_fresh_streams_at = Nanos(since.max(self.process_ended_at).0 + self.silence_ns);
            if self.has_passed(ENDED, known_since.max(has_fresh_streams_at), now) {
                let expected = format!("its process to end, because it was removed at {removed_at}");
                let got = format!("it runs, and has applied entry {}", member.applied);
                return Violation::new(format!("{node}"), expected, got).report();
            }
            counts += CHECKED;
        }
        Ok(counts)
    }

    fn check_progress(&mut self, now: Nanos) -> Finding {
        let Some(quorum_since) = self.healthy.quorum_since(&self.latest_config) else { return Ok(NOTHING) };
        if self.is_agreed() {
            self.agreed_at = now;
        } else if self.has_passed(ELECTED, self.agreed_at.max(quorum_since), now) {
            let expected =
                format!("a leader that a majority follows, as a quorum has been healthy since {quorum_since}");
            let got = format!("no agreement since {}", self.agreed_at);
            return Violation::new("the cluster", expected, got).report();
        }
        let Some((leader, led_since)) = self.healthy.leader() else { return Ok(CHECKED) };
        let due = Nanos(now.0.saturating_sub(CAUGHT_UP * self.election_ns));
        let Member { last, committed, .. } = self.members[leader];
        let (awaited, since) = self.awaited;
        if committed >= awaited.min(last) {
            self.awaited = (last, now);
        } else if since.max(led_since).max(quorum_since) <= due {
            let expected = format!("to commit entry {awaited}, which it had by {since}, as a quorum is healthy");
            let got = format!("it has committed entry {committed}");
            return Violation::new(format!("the leader {leader}"), expected, got).at_index(awaited).report();
        }
        let Some((_, target)) = self.committed.iter().rfind(|(at, _)| *at <= due) else { return Ok(CHECKED) };
        // A removed member gets no entries. `check_removed` checks it instead.
        for node in self.healthy.nodes().filter(|node| self.latest_config.removed_at(*node).is_none()) {
            let member = &self.members[node];
            if self.healthy.since(node).is_some_and(|since| since.max(led_since) <= due) && member.applied < *target {
                let expected = format!("to apply entry {target}, which its leader {leader} had committed by {due}");
                let got = format!("it has applied entry {}", member.applied);
                return Violation::new(format!("{node}"), expected, got).at_index(*target).report();
            }
        }
        Ok(CHECKED)
    }
}
