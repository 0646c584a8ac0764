//! Each step of an orderly stop or of a change of leader happens, and with a suitable partner.
//!
//! If a step is left out, an election or a client's retry usually makes up for it, so no call has to fail.
//!
//! How it checks:
//! - A leader transfers leadership only to another voter.
//! - A leader appends its own removal only after it has tried to transfer leadership in that term.
//! - A leader that chooses its successor itself picks a voter that answers it, if there is one. In an undisturbed stop,
//!   no voter that has answered as recently has acknowledged more entries.
//!
//! An operation is *undisturbed* if the member, the leader and a quorum have been healthy for a while, and nothing else
//! happens to the cluster until it ends.
//! - In an undisturbed stop, the member exits in time. Before that, it has applied every entry that was committed when
//!   it was asked, and has written them to a snapshot.
//! - If it leads, and another voter is healthy, it transfers leadership. If the target is healthy, it knows its
//!   successor before it exits.
//! - An undisturbed `MoveLeader` to a healthy voter does not time out.
//!
//! What it does not see: whether calls fail during a stop (see `failed_calls`).
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{
    Event, Nanos, NodeNumber, OperatorRequest, Stamped,
    node::{MemberId, MessageKind, NodeEvent, Role},
};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Stop, Violation},
        healthy::{Healthy, SETTLED},
        latest_config::LatestConfig,
        own_view::OwnView,
        per_node::PerMember,
    },
};

/// A stop in a scenario with constant delays takes at most this many heartbeat intervals: one for the calls in
/// progress, one for the transfer, and three in which a former leader forwards late requests.
const EXACT_STOP_HEARTBEATS: u64 = 5;

pub struct Handovers {
    election_ns: u64,
    election_ticks: u64,
    /// The longest time that an undisturbed stop may take.
    stop_ns: u64,
    /// The same for a leader that has picked a successor which is not healthy.
    stop_ns_max: u64,
    healthy: Healthy,
    config: LatestConfig,
    members: PerMember<Member>,
    /// The highest index that any member has committed.
    committed: u64,
    /// The time at which the last fault began, and the nodes that had been serving for a while just before.
    before_fault: (Nanos, Vec<NodeNumber>),
    /// The time until which the network holds back a lost packet.
    delayed_until: Nanos,
    operation: Option<Operation>,
    /// Maps the id of each accepted request to remove a member to that member.
    removals: BTreeMap<u64, MemberId>,
    /// Maps each term in which the leader has not tried a transfer to that leader.
    kept_terms: BTreeMap<u64, MemberId>,
}

#[derive(Default)]
struct Member {
    view: OwnView,
    /// The time of each follower's last answer to this leader.
    heard_at: BTreeMap<MemberId, Nanos>,
    ticks: u64,
    /// The tick after which each follower has last answered this leader in its term.
    answered_in: BTreeMap<MemberId, u64>,
    /// The voters that were able to take over at this leader's last tick.
    able: Vec<MemberId>,
    /// The members to which an operator has asked this node to hand over. The request may arrive much later.
    named: BTreeSet<MemberId>,
    /// The index up to which the member has dropped entries. A follower that lacks them needs a snapshot.
    compacted: u64,
    /// The followers to which this leader has sent a snapshot. They may be unable to take over.
    got_snapshots: BTreeSet<MemberId>,
    /// The followers whose snapshot is still on its way.
    receiving: BTreeSet<MemberId>,
    applied: u64,
    /// The term and the request id of the last applied entry.
    last_entry: (u64, u64),
    /// The index up to which a restart needs no entries, as far as the events show.
    checkpoint: u64,
}

/// An operation that has been undisturbed so far.
struct Operation {
    node: NodeNumber,
    began_at: Nanos,
    /// The nodes that had been serving for a while when it began.
    settled: Vec<NodeNumber>,
    kind: OperationKind,
}

enum OperationKind {
    Stop {
        committed: u64,
        handover: Handover,
    },
    /// A `MoveLeader` call with this number.
    Move(u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Handover {
    /// No more is expected of the member.
    Settled,
    NotBegun,
    /// A transfer to a healthy voter has begun.
    Begun,
    /// A transfer has begun to a voter that is not healthy. The leader may not know that yet.
    Hindered,
}

impl Member {
    fn tick(&mut self) {
        let has_answered = |voter: &MemberId| self.answered_in.get(voter) == Some(&self.ticks);
        self.able = self.view.voters.iter().copied().filter(has_answered).collect();
        self.ticks += 1;
    }

    /// Returns a voter that this leader should have preferred to `target`, because that one has long been silent.
    fn better_than(&self, target: MemberId, election_ticks: u64) -> Option<MemberId> {
        let is_silent = self.answered_in.get(&target).is_none_or(|tick| tick + election_ticks < self.ticks);
        let gets_appends = |voter: &MemberId| {
            let has_entries =
                self.view.acknowledged(*voter) >= self.compacted.max(1) && !self.receiving.contains(voter);
            self.view.voters.contains(voter) && has_entries
        };
        self.able.iter().copied().find(gets_appends).filter(|_| is_silent && !self.named.contains(&target))
    }
}

impl Checker for Handovers {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let now = event.at;
        self.check_duration(now)?;
        let finding = self.update(now, &event.event);
        self.healthy.observe(event);
        self.config.observe(event);
        finding
    }
}

impl Handovers {
    pub fn new(config: &CheckerConfig) -> Handovers {
        // The member waits for a request timeout for its clients, for one heartbeat interval for a read, and for two
        // election timeouts for its successor. One more is left for its disk.
        let longest_ms = config.limits.request_timeout_ms + config.heartbeat_ms + 5 * config.election_ms;
        let stop_ms = if config.is_exact { EXACT_STOP_HEARTBEATS * config.heartbeat_ms } else { longest_ms };
        Handovers {
            election_ns: config.election_ms * 1_000_000,
            election_ticks: config.election_ms / config.heartbeat_ms,
            stop_ns: stop_ms * 1_000_000,
            stop_ns_max: longest_ms * 1_000_000,
            healthy: Healthy::new(config.election_ms, config.peer_silence_ms()),
            config: LatestConfig::default(),
            members: PerMember::default(),
            committed: 0,
            before_fault: (Nanos(0), Vec::new()),
            delayed_until: Nanos(0),
            operation: None,
            removals: BTreeMap::new(),
            kept_terms: BTreeMap::new(),
        }
    }

    fn update(&mut self, now: Nanos, event: &Event) -> Finding {
        match event {
            Event::Node { node, event } => return self.node_event(now, *node, event),
            Event::Accepted { request, change: OperatorRequest::Remove { member }, .. } => {
                self.removals.insert(*request, MemberId(*member));
            }
            Event::Fault { on: true, .. } => {
                // A second fault of the same instant finds that the first has made its target unhealthy.
                let settled = if self.before_fault.0 == now { Vec::new() } else { self.settled(now) };
                self.before_fault = (now, settled);
                self.operation = None;
            }
            Event::Tick { node, .. } => self.members[*node].tick(),
            Event::AskedToStop { node } => self.asked_to_stop(now, *node),
            Event::OperatorCall { change, node, what: OperatorRequest::MoveLeader { to } } => {
                self.members[*node].named.insert(MemberId(*to));
                self.begin(now, *node, OperationKind::Move(*change));
                if !self.is_settled(MemberId(*to)) {
                    self.operation = None;
                }
            }
            Event::OperatorReturn { change, outcome } => {
                if let Some(Operation { node, kind: OperationKind::Move(number), .. }) = self.operation.take()
                    && number == *change
                {
                    let Some(error) = outcome.as_ref().err().filter(|error| !error.definite) else {
                        return Ok(CHECKED);
                    };
                    let subject = format!("the operator's request {change} to {node}");
                    return Violation::new(subject, "a transfer to a healthy voter to succeed", &*error.why).report();
                }
            }
            Event::Delayed { until, .. } => {
                self.delayed_until = self.delayed_until.max(*until);
                self.operation = None;
            }
            Event::Started { node, member } => {
                self.members.started(*node, *member);
                self.operation = None;
            }
            Event::Fault { .. } | Event::Killed { .. } | Event::Exited { .. } | Event::OperatorCall { .. } => {
                self.operation = None;
            }
            _ => {}
        }
        Ok(NOTHING)
    }

    /// The nodes that have been serving for a while, over connections that have lost no packet lately.
    fn settled(&self, now: Nanos) -> Vec<NodeNumber> {
        let is_old = |since: Nanos| since.max(self.delayed_until).0 + SETTLED * self.election_ns <= now.0;
        self.healthy.nodes().filter(|node| self.healthy.serves_since(*node, &self.config).is_some_and(is_old)).collect()
    }

    /// Begins to follow an operation, if it belongs to a fault that has just begun in a settled cluster.
    fn begin(&mut self, now: Nanos, node: NodeNumber, kind: OperationKind) {
        let (began_at, settled) = std::mem::replace(&mut self.before_fault, (now, Vec::new()));
        self.operation =
            (began_at == now && settled.contains(&node)).then_some(Operation { node, began_at, settled, kind });
    }

    /// Whether the member had been serving for a while when the current operation began.
    fn is_settled(&self, member: MemberId) -> bool {
        self.operation.iter().flat_map(|it| &it.settled).any(|node| self.members.id(*node) == member.0)
    }

    fn asked_to_stop(&mut self, now: Nanos, node: NodeNumber) {
        let view = &self.members[node].view;
        let is_successor =
            |other: &NodeNumber| *other != node && view.voters.contains(&MemberId(self.members.id(*other)));
        let must_hand_over = view.leads_in.is_some() && self.before_fault.1.iter().any(is_successor);
        let handover = if must_hand_over { Handover::NotBegun } else { Handover::Settled };
        self.begin(now, node, OperationKind::Stop { committed: self.committed, handover });
    }

    fn check_duration(&self, now: Nanos) -> Result<(), Stop> {
        let Some(Operation { node, began_at, kind: OperationKind::Stop { handover, .. }, .. }) = self.operation else {
            return Ok(());
        };
        let stop_ns = if handover == Handover::Hindered { self.stop_ns_max } else { self.stop_ns };
        if now.0 <= began_at.0 + stop_ns {
            return Ok(());
        }
        let expected = format!("its exit within {} ms", stop_ns / 1_000_000);
        Violation::new(format!("{node}, asked to stop at {began_at}"), expected, "it still runs").report()
    }

    /// The state of the handover, if this node is in an undisturbed stop.
    fn handover(&mut self, node: NodeNumber) -> Option<&mut Handover> {
        match &mut self.operation.as_mut().filter(|operation| operation.node == node)?.kind {
            OperationKind::Stop { handover, .. } => Some(handover),
            OperationKind::Move(_) => None,
        }
    }

    fn node_event(&mut self, now: Nanos, node: NodeNumber, event: &NodeEvent) -> Finding {
        let own = MemberId(self.members.id(node));
        let member = &mut self.members[node];
        member.view.observe(event);
        match *event {
            NodeEvent::Received {
                from,
                kind: MessageKind::AppendResponse | MessageKind::HeartbeatResponse,
                term,
                ..
            } => {
                member.heard_at.insert(from, now);
                member.answered_in.extend((member.view.leads_in == Some(term.0)).then_some((from, member.ticks)));
            }
            NodeEvent::SnapshotSent { to, .. } => {
                member.got_snapshots.insert(to);
                member.receiving.insert(to);
            }
            NodeEvent::SnapshotReported { to, .. } => drop(member.receiving.remove(&to)),
            NodeEvent::LogCompacted { before } | NodeEvent::LogRestarted { index: before, .. } => {
                member.compacted = before.0
            }
            NodeEvent::Committed { index } => self.committed = self.committed.max(index.0),
            NodeEvent::Applied { index, term, request, .. } => {
                member.applied = index.0;
                member.last_entry = (term.0, request.0);
            }
            NodeEvent::Recovered { applied: index, .. } | NodeEvent::SnapshotInstalled { index, .. } => {
                member.applied = index.0;
                member.checkpoint = index.0;
                member.compacted = member.compacted.max(index.0);
            }
            NodeEvent::CheckpointDone { index } => member.checkpoint = member.checkpoint.max(index.0),
            NodeEvent::RoleChanged { role, term, leader } => {
                member.heard_at.clear();
                member.answered_in.clear();
                member.able.clear();
                member.receiving.clear();
                member.got_snapshots.clear();
                if role == Role::Leader {
                    self.kept_terms.insert(term.0, own);
                } else if let Some(handover @ Handover::Begun) = self.handover(node).filter(|_| leader.is_some()) {
                    *handover = Handover::Settled;
                }
            }
            NodeEvent::LeaderTransferStarted { to } => return self.transfer_started(now, node, to),
            NodeEvent::ConfChangeApplied { index, valid: true, .. } => return self.check_removal(node, index.0),
            NodeEvent::Stopped { .. } => return self.stopped(node),
            _ => {}
        }
        Ok(NOTHING)
    }

    fn transfer_started(&mut self, now: Nanos, node: NodeNumber, to: MemberId) -> Finding {
        let own = MemberId(self.members.id(node));
        let view = &self.members[node].view;
        if let Some(term) = view.leads_in {
            self.kept_terms.remove(&term);
        }
        let violation = |expected: String, got: String| {
            Violation::new(format!("{node} transfers leadership to {to}"), expected, got).about_vote_of(node).report()
        };
        if to == own || !view.voters.contains(&to) {
            return violation("another voter as the target".into(), "it is none".into());
        }
        if let Some(other) = self.members[node].better_than(to, self.election_ticks) {
            let got = "the target has been silent for an election timeout".into();
            return violation(format!("a voter that answers, such as {other}"), got);
        }
        let is_healthy = self.is_settled(to);
        let Some(handover) = self.handover(node) else { return Ok(CHECKED) };
        if *handover == Handover::NotBegun {
            *handover = if is_healthy { Handover::Begun } else { Handover::Hindered };
        }
        let Member { view, heard_at, got_snapshots, .. } = &self.members[node];
        let silence_ns = |voter: MemberId| now.0 - heard_at.get(&voter).map_or(0, |at| at.0);
        let is_ready = |voter: &MemberId| silence_ns(*voter) < self.election_ns / 4 && !got_snapshots.contains(voter);
        for other in view.voters.iter().copied().filter(is_ready) {
            if silence_ns(to) >= self.election_ns {
                let got = format!("the target has been silent for {} ms", silence_ns(to) / 1_000_000);
                return violation(format!("a voter that answers, such as {other}"), got);
            }
            if silence_ns(other) <= silence_ns(to) && view.acknowledged(other) > view.acknowledged(to) {
                let got = format!("the target has entries up to {}", view.acknowledged(to));
                return violation(format!("the voter with the longest log, such as {other}"), got);
            }
        }
        Ok(CHECKED)
    }

    /// Checks a valid conf change. It is the last entry that this node has applied.
    fn check_removal(&mut self, node: NodeNumber, index: u64) -> Finding {
        let (term, request) = self.members[node].last_entry;
        let Some(removed) = self.removals.remove(&request) else { return Ok(NOTHING) };
        if self.kept_terms.get(&term) != Some(&removed) {
            return Ok(CHECKED);
        }
        let subject = format!("{removed} has appended its own removal as leader");
        Violation::new(subject, "an attempt to transfer leadership first", "there was none").at_index(index).report()
    }

    fn stopped(&mut self, node: NodeNumber) -> Finding {
        let Some(Operation { began_at, kind: OperationKind::Stop { committed, handover }, .. }) =
            self.operation.take().filter(|operation| operation.node == node)
        else {
            return Ok(NOTHING);
        };
        let Member { applied, checkpoint, .. } = self.members[node];
        let (expected, got) = match handover {
            Handover::NotBegun => ("a transfer of its leadership", "it has tried none".into()),
            Handover::Begun => ("a successor before it exits", "it knows none".into()),
            _ if applied < committed => {
                ("it to apply all that was committed", format!("it has applied {applied} of {committed} entries"))
            }
            _ if checkpoint < applied => {
                ("a last snapshot of all that it has applied", format!("one of {checkpoint} of {applied} entries"))
            }
            _ => return Ok(CHECKED),
        };
        Violation::new(format!("{node}, asked to stop at {began_at}"), expected, got).about_vote_of(node).report()
    }
}
