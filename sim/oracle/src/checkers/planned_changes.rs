//! Clients and operators are served while a healthy cluster goes through a planned change: a member stops, the
//! leadership moves, or the membership changes.
//!
//! The other checkers of time excuse such a period, because the leader may change in it.
//!
//! How it checks: a change is *undisturbed* if three or more voters have all been healthy for a while when it begins,
//! and as long as no other fault begins, no packet is lost and none of these voters needs a snapshot.
//! - A call at one of the voters succeeds within twice the latency bound. That includes a member that stops. A read may
//!   fail because the leader has changed. As in etcd, a call with the require-leader option fails while its member
//!   knows no leader.
//! - An operator learns the outcome of each request, and is not told that the cluster is unhealthy.
//!
//! What it does not see: calls at the member that is removed, calls that wait for a lock or an election, calls about
//! users or for maintenance, and a client's first call over a connection.
use std::collections::BTreeMap;

use detcd_history::{
    Event, ExitKind, NO_CONNECTION, Nanos, NodeNumber, OpId, OperatorError, Outcome, Phase, Request, Stamped,
    node::NodeEvent,
};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Violation},
        healthy::Healthy,
        latest_config::LatestConfig,
        per_node::PerNode,
    },
};
use crate::{describe, model};

pub struct PlannedChanges {
    bound_ns: u64,
    /// The time for which the voters must have been healthy.
    settling_ns: u64,
    /// The further time after which the members count each other as healthy.
    trusted_ns: u64,
    /// Whether the delays are constant. A member is then sure to learn of its removal from the leader, before another
    /// member turns it away.
    is_exact: bool,
    /// The time until which each member has known no leader. It is the highest time while the member knows none.
    leaderless_until: PerNode<Nanos>,
    healthy: Healthy,
    config: LatestConfig,
    active_faults: u64,
    /// The time until which the network holds back a lost packet.
    delayed_until: Nanos,
    /// Whether an alarm was ever raised. A call about a lease may have to wait for its end.
    has_alarm: bool,
    change: Option<Change>,
    /// The node from which each client has got its last answer, and the time of that answer.
    connected: BTreeMap<u64, (NodeNumber, Nanos)>,
    calls: BTreeMap<OpId, Call>,
}

/// A fault that has begun in a healthy cluster, and has been undisturbed so far.
struct Change {
    /// The time since which the cluster had been healthy when the fault began.
    healthy_since: Nanos,
    voters: Vec<NodeNumber>,
    /// Whether the fault has turned out to be a planned change.
    is_planned: bool,
    /// Whether all voters must count each other as healthy. That ends with the first change of the membership.
    is_trusted: bool,
    /// The node that each open request of an operator was sent to.
    requests: BTreeMap<u64, NodeNumber>,
}

struct Call {
    node: NodeNumber,
    request: Request,
    requires_leader: bool,
    called_at: Nanos,
    /// When the client last got an answer over this connection.
    connected_at: Option<Nanos>,
}

impl Checker for PlannedChanges {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let finding = self.update(event.at, &event.event);
        self.healthy.observe(event);
        self.config.observe(event);
        finding
    }
}

impl PlannedChanges {
    pub fn new(config: &CheckerConfig) -> PlannedChanges {
        PlannedChanges {
            bound_ns: 2 * config.latency_bound_ms * 1_000_000,
            settling_ns: config.reconnection_ms() * 1_000_000,
            trusted_ns: config.limits.peer_healthy_after_ms * 1_000_000,
            is_exact: config.is_exact,
            leaderless_until: PerNode::default(),
            healthy: Healthy::new(config.election_ms, config.peer_silence_ms()),
            config: LatestConfig::default(),
            active_faults: 0,
            delayed_until: Nanos(0),
            has_alarm: false,
            change: None,
            connected: BTreeMap::new(),
            calls: BTreeMap::new(),
        }
    }

    fn update(&mut self, now: Nanos, event: &Event) -> Finding {
        if self.disturbs(event) {
            self.change = None;
        }
        match event {
            Event::Fault { on: true, .. } => {
                self.change = self.begin(now);
                self.active_faults += 1;
            }
            Event::Fault { on: false, .. } => {
                self.active_faults -= 1;
                // What an operator does after an unplanned fault is not part of that fault.
                self.change.take_if(|change| !change.is_planned);
            }
            Event::Delayed { until, .. } => self.delayed_until = self.delayed_until.max(*until),
            // The next process on this node is none of those that were healthy.
            Event::Started { node, .. } => {
                self.change.iter_mut().for_each(|it| it.voters.retain(|other| other != node))
            }
            Event::Tables { tables, .. } => self.has_alarm |= !tables.alarms.is_empty(),
            Event::Node { event: NodeEvent::ConfChangeApplied { .. }, .. } => {
                self.change.iter_mut().for_each(|change| change.is_trusted = false);
            }
            Event::Node { node, event: NodeEvent::RoleChanged { leader, .. } } => {
                let until = &mut self.leaderless_until[*node];
                *until = if leader.is_some() { now.min(*until) } else { Nanos(u64::MAX) };
            }
            Event::AskedToStop { .. } => self.change.iter_mut().for_each(|change| change.is_planned = true),
            Event::OperatorCall { change: number, node, .. } if let Some(change) = &mut self.change => {
                change.is_planned = true;
                change.requests.insert(*number, *node);
            }
            Event::OperatorReturn { change, outcome } => return self.check_operator(*change, outcome.as_ref().err()),
            Event::Call { op, client, node, request, requires_leader, .. } => {
                self.connected.retain(|other, (at, _)| other != client || at == node);
                let connected_at = self.connected.get(client).map(|(_, at)| *at);
                let call = Call {
                    node: *node,
                    request: request.clone(),
                    requires_leader: *requires_leader,
                    called_at: now,
                    connected_at,
                };
                self.calls.insert(*op, call);
            }
            Event::Return { op, outcome } => return self.returned(now, *op, outcome),
            _ => {}
        }
        Ok(NOTHING)
    }

    /// Whether this event is more than the current change explains.
    fn disturbs(&self, event: &Event) -> bool {
        let Some(change) = &self.change else { return false };
        match event {
            Event::Delayed { .. } | Event::Tampered { .. } | Event::Phase(Phase::Recovery) => true,
            Event::AskedToStop { .. } => change.is_planned,
            Event::Exited { kind: ExitKind::Stopped | ExitKind::Removed, .. } => false,
            Event::Killed { node, .. }
            | Event::Exited { node, .. }
            | Event::Node { node, event: NodeEvent::SnapshotReceived { .. } } => change.voters.contains(node),
            _ => false,
        }
    }

    /// Returns the change that a fault begins, if the cluster is healthy.
    fn begin(&self, now: Nanos) -> Option<Change> {
        let voters: Vec<_> = self.config.voters().collect::<Option<_>>()?;
        let serves_since = |voter: &NodeNumber| self.healthy.serves_since(*voter, &self.config);
        let times: Vec<_> = voters.iter().map(serves_since).collect::<Option<_>>()?;
        let healthy_since = times.into_iter().max()?.max(self.delayed_until);
        let is_settled = self.active_faults == 0 && voters.len() >= 3 && healthy_since.0 + self.settling_ns <= now.0;
        let is_trusted = healthy_since.0 + self.settling_ns + self.trusted_ns <= now.0;
        is_settled.then_some(Change { healthy_since, voters, is_planned: false, is_trusted, requests: BTreeMap::new() })
    }

    fn check_operator(&mut self, number: u64, error: Option<&OperatorError>) -> Finding {
        let Some(change) = &mut self.change else { return Ok(NOTHING) };
        let Some(node) = change.requests.remove(&number).filter(|node| change.voters.contains(node)) else {
            return Ok(NOTHING);
        };
        let is_excused = self.config.removed_at(node).is_some() && !self.is_exact;
        let expected = match error {
            Some(error) if !error.definite && !is_excused => "a success or a refusal, as the cluster is healthy",
            Some(error) if change.is_trusted && error.why.ends_with("unhealthy cluster") => {
                "all voters to count as healthy"
            }
            _ => return Ok(CHECKED),
        };
        let subject = format!("the operator's request {number} to {node}");
        Violation::new(subject, expected, error.map_or("", |error| &error.why)).report()
    }

    fn returned(&mut self, now: Nanos, op: OpId, outcome: &Outcome) -> Finding {
        let Some(call) = self.calls.remove(&op) else { return Ok(NOTHING) };
        let error = outcome.trouble().filter(|error| !model::is_refusal(error));
        if error.is_some() {
            self.connected.remove(&op.client());
        } else if !call.request.waits() {
            self.connected.insert(op.client(), (call.node, call.called_at));
        }
        if !self.is_covered(&call) {
            return Ok(NOTHING);
        }
        let took_ns = now.0 - call.called_at.0;
        let may_lack_leader = call.requires_leader && self.leaderless_until[call.node] >= call.called_at;
        let is_excused =
            |error: &str| is_harmless(&call.request, error) || may_lack_leader && error.ends_with("no leader");
        let got = match error.filter(|error| !is_excused(error)) {
            Some(error) => format!("the error {error:?}"),
            None if took_ns > self.bound_ns => format!("an answer after {} ms", took_ns / 1_000_000),
            None => return Ok(CHECKED),
        };
        let subject = format!("call {op} at {}: {}", call.node, describe::request(&call.request));
        let expected = format!("success within {} ms, as the change is planned", self.bound_ns / 1_000_000);
        Violation::new(subject, expected, got).about_call(op).report()
    }

    fn is_covered(&self, call: &Call) -> bool {
        let Some(change) = self.change.as_ref().filter(|change| change.is_planned) else { return false };
        let is_simple = match &call.request {
            Request::Auth(_) | Request::Maintenance(_) | Request::Concurrency(_) => false,
            request => !(request.is_about_lease_time() && self.has_alarm),
        };
        let has_connection = call.connected_at.is_some_and(|at| at > change.healthy_since);
        let stays = change.voters.contains(&call.node) && self.config.removed_at(call.node).is_none();
        is_simple && has_connection && stays
    }
}

/// Whether etcd's clients repeat the request after this error, and no member could have avoided it.
fn is_harmless(request: &Request, error: &str) -> bool {
    // A renewal follows the opening of its stream, and a member that stops may end the stream in between.
    let is_unread = matches!(request, Request::Renew(_)) && error.ends_with("server stopped");
    is_unread || error.starts_with(NO_CONNECTION) || error.ends_with("leader changed") && !request.writes()
}
