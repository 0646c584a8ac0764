//! Every call at a healthy member succeeds within a bound.
//!
//! How it checks: the checker measures the latency of each call. This finds bugs such as a missed wake-up, which does
//! not stop the cluster but delays a call until the next tick. A call must return in time if its member, the leader and
//! a quorum have been healthy for [`SETTLED`] election timeouts before it, and stay healthy. Healthy means that no
//! fault affects them and that they can talk to each other. Some errors count as correct answers: the store refuses
//! some requests, a learner rejects what only voters answer, and queues that the scenario has shortened are full now
//! and then.
//!
//! A member without a leader must answer, too. It must return an error once the request has waited for
//! `request_timeout_ms`. This is checked only if the client waits that long, and only if the member is affected by no
//! fault other than a partition between members. That includes a member that has only just started.
//!
//! Healthy connections may also lose bytes, and deliver them late. Time in which the network delays a message that the
//! call needs does not count ([`NetworkDelays`]). If a client gives up while the time that does count is still within
//! the bound, the call is undecided.
//!
//! Time in which the call waits legitimately does not count either. It may wait for its turn in a lock or an election,
//! or for the end of an expired lease, which no leader can revoke during a CORRUPT alarm.
//!
//! What it does not see: delays during elections and shortly after faults (see `availability` and `recovery`), delays
//! of watches (see `watch`), writes at a member that receives a snapshot meanwhile, and changes of users and roles
//! while authentication is off.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use detcd_history::{
    AlarmKind, Auth, Concurrency, Event, NO_ANSWER, Nanos, NodeNumber, OpId, Outcome, Request, Stamped, WAITED_ENOUGH,
    is_broken_connection, node::NodeEvent,
};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Stop, UNDECIDED, Violation},
        healthy::{Healthy, SETTLED},
        latest_config::LatestConfig,
        log_replay::LogReplay,
        network_delays::NetworkDelays,
        per_node::PerNode,
    },
};
use crate::{
    describe,
    model::{self, Model, concurrency},
};

pub struct BoundedLatency {
    bound_ns: u64,
    /// The longest that a member may take to answer with an error, in simulated nanoseconds.
    timeout_ns: u64,
    /// The same for a call of one step whose client has lost no packet. `None` if delays or queues may add to it.
    exact_timeout_ns: Option<u64>,
    /// [`SETTLED`], in simulated nanoseconds.
    settled_ns: u64,
    has_short_queues: bool,
    signs_tokens: bool,
    healthy: Healthy,
    latest_config: LatestConfig,
    delays: NetworkDelays,
    replay: LogReplay,
    /// The time at which each node last started.
    started_at: PerNode<Nanos>,
    /// The time since which each running process has accepted clients.
    serving_since: PerNode<Option<Nanos>>,
    /// The current connection of each client.
    connected: BTreeMap<u64, Connection>,
    /// The time at which each client last got an answer. A late answer from a member that the client has already moved
    /// away from does not count, and neither does one from a process that has ended.
    answered_at: BTreeMap<u64, Nanos>,
    /// The open `Observe` calls. The client decides when such a call returns, so its answer may have arrived long
    /// before it returns.
    observers: BTreeSet<OpId>,
    /// Calls at healthy members that have not returned, in the order in which they began.
    calls: VecDeque<Call>,
    /// The node and the time of each open call at an unaffected member, and whether the call has only one timeout.
    unaffected_calls: BTreeMap<OpId, (NodeNumber, Nanos, bool)>,
}

struct Connection {
    node: NodeNumber,
    /// The client's first call over this connection.
    first: OpId,
    /// The time of that call.
    opened_at: Nanos,
    /// Whether an answer has shown that a process has accepted the connection.
    is_established: bool,
}

struct Call {
    op: OpId,
    client: u64,
    node: NodeNumber,
    request: Request,
    /// Whether the call needs a leader. Even a serializable request does if it has a token, because the member may have
    /// to wait for the log entry of the login.
    needs_leader: bool,
    called_at: Nanos,
    /// Whether the node has restarted, or was affected by a fault, since the client's last answer. If so, the client
    /// may notice only during this call that its connection is broken.
    is_disconnected: bool,
    /// The call's latency up to `measured_at`, in nanoseconds. Time in which the network delayed the call is not
    /// included.
    latency_ns: u64,
    measured_at: Nanos,
}

impl BoundedLatency {
    pub fn new(config: &CheckerConfig) -> BoundedLatency {
        BoundedLatency {
            bound_ns: config.latency_bound_ms * 1_000_000,
            timeout_ns: (config.limits.request_timeout_ms + 2 * config.election_ms + config.latency_bound_ms)
                * 1_000_000,
            exact_timeout_ns: (config.is_orderly() && config.has_full_speed())
                .then_some((config.limits.request_timeout_ms + 3 * config.election_ms) * 1_000_000),
            settled_ns: SETTLED * config.election_ms * 1_000_000,
            has_short_queues: config.has_short_queues,
            signs_tokens: config.signs_tokens,
            healthy: Healthy::new(config.election_ms, config.peer_silence_ms()),
            latest_config: LatestConfig::default(),
            delays: NetworkDelays::default(),
            replay: LogReplay::default(),
            started_at: PerNode::default(),
            serving_since: PerNode::default(),
            connected: BTreeMap::new(),
            answered_at: BTreeMap::new(),
            observers: BTreeSet::new(),
            calls: VecDeque::new(),
            unaffected_calls: BTreeMap::new(),
        }
    }
}

impl Checker for BoundedLatency {
    fn observe(&mut self, event: &Stamped) -> Finding {
        // Late calls are checked before the event is handled. A call that is late now was already late before this
        // event, so the event must not excuse it.
        self.check_late_calls(event.at)?;
        let finding = self.update(event);
        self.healthy.observe(event);
        self.latest_config.observe(event);
        self.delays.observe(event);
        let _ = self.replay.observe(event); // `strict_serializability` reports what is wrong with the log.
        if let Event::Node { event: NodeEvent::Applied { .. } | NodeEvent::Previewed { .. }, .. } = event.event {
            // Authentication may have been turned off before the member looked at the call.
            self.calls.retain(|call| !asks_all_members(&self.replay.model, &call.request));
        }
        finding
    }
}

impl BoundedLatency {
    fn update(&mut self, event: &Stamped) -> Finding {
        match &event.event {
            Event::Started { node, .. } => self.started_at[*node] = event.at,
            Event::Node { node, event: NodeEvent::Serving } => self.serving_since[*node] = Some(event.at),
            Event::Killed { node, .. } | Event::Exited { node, .. } => self.process_ended(*node),
            Event::Call { op, client, node, request, token, .. } => {
                if observes(request) {
                    self.observers.insert(*op);
                }
                self.connect(*op, *node, event.at);
                let answered_at = self.answered_at.get(client).copied().unwrap_or_default();
                // A fault that has ended since the client's last answer may have reset its connection, too.
                let unaffected_since = self.healthy.unaffected_since(*node);
                let is_disconnected =
                    unaffected_since.is_none_or(|since| answered_at < since.max(self.started_at[*node]));
                let is_settled = unaffected_since.is_some_and(|since| since.0 + self.settled_ns <= event.at.0);
                if (is_settled && !is_disconnected || self.has_new_connection(op.client(), event.at))
                    && !request.waits()
                {
                    self.unaffected_calls.insert(*op, (*node, event.at, has_one_timeout(request)));
                }
                let serves_since = self.healthy.serves_since(*node, &self.latest_config);
                if serves_since.is_some_and(|since| since.0 + self.settled_ns <= event.at.0)
                    && !asks_all_members(&self.replay.model, request)
                {
                    let (op, client, node, request) = (*op, *client, *node, request.clone());
                    self.calls.push_back(Call {
                        op,
                        client,
                        node,
                        needs_leader: !request.is_serializable() || token.is_some(),
                        request,
                        called_at: event.at,
                        is_disconnected,
                        latency_ns: 0,
                        measured_at: event.at,
                    });
                }
            }
            Event::Return { op, outcome } => {
                if !self.observers.remove(op) && matches!(outcome, Outcome::Ok(_)) {
                    self.answered(*op, event.at);
                }
                self.check_hung_call(event.at, *op, outcome)?;
                self.measure(event.at);
                if let Some(at) = self.calls.iter().position(|call| call.op == *op) {
                    let call = self.calls.remove(at).expect("its position was just found");
                    return self.returned(&call, outcome);
                }
            }
            // The snapshot may cover the member's open writes. The member then never learns their results.
            Event::Node { node, event: NodeEvent::SnapshotInstalled { .. } } => {
                self.calls.retain(|call| call.node != *node || !has_entry(&call.request, self.signs_tokens));
            }
            // These events change which delays count, so latencies up to now are measured first, with the old delays.
            Event::Delayed { .. }
            | Event::Silent { .. }
            | Event::Healthy { .. }
            | Event::Node { event: NodeEvent::ConfChangeApplied { .. }, .. } => {
                self.measure(event.at);
            }
            Event::Node { event: NodeEvent::Applied { .. } | NodeEvent::Previewed { .. }, .. }
                if self.calls.iter().any(|call| must_wait(&self.replay.model, &call.request)) =>
            {
                self.measure(event.at);
            }
            _ => {}
        }
        Ok(NOTHING)
    }

    /// Notes a new connection, unless the client of this call already has one to the node.
    fn connect(&mut self, op: OpId, node: NodeNumber, now: Nanos) {
        if self.connected.get(&op.client()).is_none_or(|known| known.node != node) {
            self.connected.insert(op.client(), Connection { node, first: op, opened_at: now, is_established: false });
        }
    }

    /// Whether the client has connected to a process that was already serving, and no fault or lost packet has been in
    /// its way since. Such a client need not wait until its member has settled.
    fn has_new_connection(&self, client: u64, now: Nanos) -> bool {
        let Connection { node, opened_at, .. } = self.connected[&client];
        let delayed_until = self.delays.end_for_request(client, node, false, &self.healthy, &self.latest_config);
        let is_earlier = |since: Option<Nanos>| since.is_some_and(|since| since < opened_at);
        is_earlier(self.serving_since[node]) && is_earlier(self.healthy.unaffected_since(node)) && delayed_until < now
    }

    /// The connections that a process has accepted end with it, although its last answers may still arrive.
    fn process_ended(&mut self, node: NodeNumber) {
        self.serving_since[node] = None;
        self.connected.retain(|_, connection| connection.node != node || !connection.is_established);
    }

    fn answered(&mut self, op: OpId, now: Nanos) {
        if let Some(connection) = self.connected.get_mut(&op.client()).filter(|connection| op >= connection.first) {
            connection.is_established = true;
            self.answered_at.insert(op.client(), now);
        }
    }

    /// Updates the latency of each call to the current time.
    fn measure(&mut self, now: Nanos) {
        let BoundedLatency { calls, delays, latest_config, healthy, settled_ns, replay, .. } = self;
        // Keep only the calls whose member, leader and quorum have stayed healthy since well before the call. All other
        // calls are excused.
        calls.retain(|call| {
            let serves_since = healthy.serves_since(call.node, latest_config);
            serves_since.is_some_and(|since| since.0 + *settled_ns <= call.called_at.0)
        });
        for call in calls {
            let delayed_until =
                delays.end_for_request(call.client, call.node, call.needs_leader, healthy, latest_config);
            if !must_wait(&replay.model, &call.request) {
                call.latency_ns += now.0.saturating_sub(delayed_until.max(call.measured_at).0);
            }
            call.measured_at = now;
        }
    }

    fn check_late_calls(&mut self, now: Nanos) -> Result<(), Stop> {
        let may_be_late = |call: &Call| now.0 > call.called_at.0 + self.bound_ns;
        if !self.calls.front().is_some_and(may_be_late) {
            return Ok(());
        }
        self.measure(now);
        // The client decides when an `Observe` call returns, so such a call is not checked here. It is late only if the
        // client has heard nothing by the time it returns.
        match self.calls.iter().find(|call| call.latency_ns > self.bound_ns && !observes(&call.request)) {
            Some(call) => self
                .violation(call, format!("none within {} ms, until {now}", (now.0 - call.called_at.0) / 1_000_000))
                .report(),
            None => Ok(()),
        }
    }

    /// Checks a call that has timed out, or on which the client has given up. The member should have answered in time,
    /// if only with an error.
    fn check_hung_call(&mut self, now: Nanos, op: OpId, outcome: &Outcome) -> Result<(), Stop> {
        let Some((node, called_at, has_one_timeout)) = self.unaffected_calls.remove(&op) else { return Ok(()) };
        let is_unaffected = self.healthy.unaffected_since(node).is_some_and(|since| since < called_at);
        let delayed_until = self.delays.end_for_request(op.client(), node, false, &self.healthy, &self.latest_config);
        let exact_ns = self.exact_timeout_ns.filter(|_| has_one_timeout && delayed_until < called_at);
        let timeout_ns = exact_ns.map_or(self.timeout_ns, |exact_ns| exact_ns.min(self.timeout_ns));
        let is_timeout = |error: &str| error == NO_ANSWER || exact_ns.is_some() && error.contains("etcdserver: ");
        let has_hung = outcome.trouble().is_some_and(is_timeout) && now.0 > called_at.0 + timeout_ns;
        if !has_hung || !is_unaffected || self.latest_config.removed_at(node).is_some() {
            return Ok(());
        }
        let expected = format!("an answer or an error within {} ms", timeout_ns / 1_000_000);
        let got = format!("none by {now}, although no fault but partitions affects this member");
        Violation::new(format!("call {op} at {node}, called at {called_at}"), expected, got).report()
    }

    fn returned(&self, call: &Call, outcome: &Outcome) -> Finding {
        match outcome.trouble() {
            None => Ok(CHECKED),
            Some(error) if self.is_right_error(call, error) => Ok(CHECKED),
            Some(error)
                if call.request.waits() && error.starts_with(WAITED_ENOUGH) && call.latency_ns <= self.bound_ns =>
            {
                Ok(if must_wait(&self.replay.model, &call.request) { CHECKED } else { UNDECIDED })
            }
            Some(NO_ANSWER) if call.latency_ns < self.bound_ns => Ok(UNDECIDED),
            Some(error) => self.violation(call, format!("the error {error:?}")).report(),
        }
    }

    fn is_right_error(&self, call: &Call, error: &str) -> bool {
        // Other checkers verify that refusals are correct.
        let is_refusal = model::is_refusal(error);
        // A learner that was promoted may not have applied the conf change yet.
        let since = Nanos(call.called_at.0.saturating_sub(self.bound_ns));
        let is_learners_error =
            self.latest_config.is_learners_error(call.node, since, self.delays.end_for_peers(call.node), error);
        let is_broken = call.is_disconnected && is_broken_connection(error);
        let is_full = self.has_short_queues && error.contains("etcdserver: too many requests");
        is_refusal || is_broken || is_full || !call.request.is_for_learners() && is_learners_error
    }

    fn violation(&self, call: &Call, got: String) -> Violation {
        let Call { op, node, request, called_at, latency_ns, .. } = call;
        let subject = format!("call {op} at {node}: {}, called at {called_at}", describe::request(request));
        let expected =
            format!("success within {} ms, as no fault affects this member and the leader", self.bound_ns / 1_000_000);
        let got = format!("{got}, after {} ms without the network's own delays", latency_ns / 1_000_000);
        Violation::new(subject, expected, got).about_call(*op)
    }
}

/// Whether the request needs a log entry. A login does, unless its token is signed.
fn has_entry(request: &Request, signs_tokens: bool) -> bool {
    let logs_in = matches!(request, Request::Auth(Auth::LogIn(..)));
    request.writes() || request.entrant().is_some() || logs_in && !signs_tokens
}

/// Whether one request timeout covers all steps of this request.
fn has_one_timeout(request: &Request) -> bool {
    !matches!(request, Request::Auth(_) | Request::Concurrency(_) | Request::Maintenance(_))
}

fn observes(request: &Request) -> bool {
    matches!(request, Request::Concurrency(Concurrency::Observe { .. }))
}

/// Whether the member must ask all other members for their versions before it handles this request. Such a request can
/// be delayed by any member that does not respond.
fn asks_all_members(model: &Model, request: &Request) -> bool {
    matches!(request, Request::Auth(request) if request.changes()) && !model.state().users.is_enabled
}

/// Whether even a correct member would have to make this request wait, given the model's current state.
fn must_wait(model: &Model, request: &Request) -> bool {
    let state = model.state();
    let first = |name: &str| concurrency::first(&model.store, name, state.revision);
    match request {
        Request::Concurrency(Concurrency::Observe { name, .. }) => first(name).is_none(),
        _ if let Some(own) = request.entrant() => first(&own.name).is_some_and(|first| first.key != own.key()),
        _ => request.is_about_lease_time() && state.has_alarm(AlarmKind::Corrupt),
    }
}
