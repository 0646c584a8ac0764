//! A lease lives for at least its TTL after a client has sent a successful grant or renewal. A lease that no client
//! renews expires soon after that, and members then reject its renewal.
//!
//! How it checks: a leader reports which request revokes an expired lease, and the lease ends when the first node
//! applies that request. The checker compares this moment with the calls of clients. `strict_serializability` checks
//! that a revocation deletes the right keys, all in one revision.
//!
//! Times are measured on the members' clocks, including their drift. Once a leader has been healthy for [`SETTLED`]
//! election timeouts past a lease's expiry, it must revoke the lease within the latency bound for calls. No lease
//! expires during a CORRUPT alarm, and a pause of the leader's process does not count toward the TTL.
use std::collections::BTreeMap;

use detcd_history::{
    AlarmKind, Answer, Body, Event, Grant, Lease, LeaseAnswer, Nanos, NodeNumber, OpId, Outcome, Phase, Request,
    Stamped, TimeToLive,
    node::{NodeEvent, Role},
};

use super::{
    CheckerConfig,
    shared::{
        clocks::{Clocks, RESOLUTION_NS},
        finding::{CHECKED, Checker, Finding, NOTHING, Stop, Violation},
        healthy::{Healthy, SETTLED},
        latest_config::LatestConfig,
        log_replay::LogReplay,
        network_delays::NetworkDelays,
        per_node::PerNode,
    },
};

const MS: u64 = 1_000_000;

pub struct Leases {
    election_ms: u64,
    latency_bound_ms: u64,
    /// Whether some members run an earlier release. If so, each new leader may extend a lease, and not all leaders
    /// report their answers to lease requests.
    has_earlier_release: bool,
    replay: LogReplay,
    clocks: Clocks,
    healthy: Healthy,
    latest_config: LatestConfig,
    delays: NetworkDelays,
    /// The last entry that each node has applied.
    applied: PerNode<u64>,
    /// The time at which each node last became leader.
    elected_at: PerNode<Nanos>,
    /// Maps each open `TimeToLive` call to `(lease id, last renewal before the call)`.
    questions: BTreeMap<OpId, (i64, Stamp)>,
    /// Maps each open `TimeToLive` call to `(lease id, TTL)`. The TTL is the highest remaining time, in seconds, that a
    /// leader has reported for the lease since the call began. Unlike `questions`, this includes leases without a known
    /// renewal.
    told: BTreeMap<OpId, (i64, Option<i64>)>,
    /// Grants and renewals that have not returned.
    calls: BTreeMap<OpId, Call>,
    leases: BTreeMap<i64, State>,
    /// Maps the id of each revoke request in the log to `(lease id, whether the lease expired)`.
    revocations: BTreeMap<u64, (i64, bool)>,
    /// The lease id of each revoke call that a client has sent and no member has proposed yet.
    revoke_calls: BTreeMap<OpId, i64>,
    /// Each node's last tick, and the time on its clock.
    ticked_at: PerNode<Option<(Nanos, u64)>>,
    /// The start and the length in milliseconds of each pause between two ticks of each node.
    pauses: PerNode<Vec<(Nanos, u64)>>,
    /// The violation to report if the request with this id revokes its lease.
    early_revocations: BTreeMap<u64, Violation>,
    /// The last time at which the CORRUPT alarm was seen.
    alarmed_at: Nanos,
    /// The time at which the checker last looked for overdue leases.
    checked_at: Nanos,
    last: Nanos,
}

struct Call {
    lease: i64,
    called: Stamp,
    /// Whether it is certain that the lease existed when the call began.
    existed: bool,
}

/// The time and the sequence number of an event.
#[derive(Clone, Copy)]
struct Stamp {
    at: Nanos,
    event: u64,
}

struct State {
    ttl_ms: u64,
    /// The index of the entry that granted the lease.
    index: u64,
    /// The time at which the first member applied the grant.
    granted_at: Nanos,
    /// The moment at which the last successful grant or renewal call began.
    renewed: Option<Stamp>,
    /// The time of the last activity on the lease: a client tried to renew it, a client got an answer about it, or a
    /// leader renewed it.
    touched: Nanos,
    /// The moment at which the lease was revoked, and whether the reason was its expiry.
    ended: Option<(Stamp, bool)>,
}

impl Leases {
    pub fn new(config: &CheckerConfig) -> Leases {
        Leases {
            election_ms: config.election_ms,
            latency_bound_ms: config.latency_bound_ms,
            has_earlier_release: config.has_earlier_release,
            replay: LogReplay::new(config.model()),
            clocks: Clocks::default(),
            healthy: Healthy::new(config.election_ms, config.peer_silence_ms()),
            latest_config: LatestConfig::default(),
            delays: NetworkDelays::default(),
            applied: PerNode::default(),
            elected_at: PerNode::default(),
            questions: BTreeMap::new(),
            told: BTreeMap::new(),
            calls: BTreeMap::new(),
            leases: BTreeMap::new(),
            revocations: BTreeMap::new(),
            revoke_calls: BTreeMap::new(),
            ticked_at: PerNode::default(),
            pauses: PerNode::default(),
            early_revocations: BTreeMap::new(),
            alarmed_at: Nanos(0),
            checked_at: Nanos(0),
            last: Nanos(0),
        }
    }

    fn returned(&mut self, op: OpId, outcome: &Outcome, now: Stamp) -> Finding {
        if let Some((lease, Some(most))) = self.told.remove(&op)
            && let Outcome::Ok(Answer { body: Body::TimeToLive { left, .. }, .. }) = outcome
            && *left > most
        {
            let expected = format!("at most {most} s, as no leader has told more during the call");
            let violation =
                Violation::new(format!("call {op}: time to live of lease {lease:x}"), expected, format!("{left} s"));
            return violation.about_lease(lease).about_call(op).report();
        }
        if let Some((lease, renewed)) = self.questions.remove(&op) {
            return self.check_time_left(op, lease, renewed, outcome);
        }
        let Some(Call { lease, called, existed }) = self.calls.remove(&op) else { return Ok(NOTHING) };
        let Some(state) = self.leases.get_mut(&lease) else { return Ok(NOTHING) };
        state.touched = now.at;
        match outcome {
            Outcome::Ok(answer) if answer.body == (Body::Renew { ttl: 0 }) => {
                if !existed || state.ended.is_some() {
                    return Ok(CHECKED);
                }
                let expected = "a renewal, as no member has applied a revocation of the lease".to_owned();
                let subject = format!("call {op}: renew lease {lease:x}");
                Violation::new(subject, expected, "there is no such lease".to_owned()).about_lease(lease).report()
            }
            Outcome::Ok(_) => {
                // A leader that was deposed a moment ago may not know of the revocation.
                let is_late =
                    |ended: Stamp| self.clocks.shortest(ended.at, called.at) > self.election_ms * MS + RESOLUTION_NS;
                if let Some((ended, _)) = state.ended.filter(|(ended, _)| is_late(*ended)) {
                    let subject = format!("call {op}: renew lease {lease:x}");
                    let expected = format!("no such lease, as a member had applied its revocation at {}", ended.at);
                    let violation = Violation::new(subject, expected, "a renewal".to_owned());
                    return violation.about_lease(lease).between(vec![ended.event, called.event]).report();
                }
                if state.renewed.is_none_or(|last| called.at > last.at) {
                    state.renewed = Some(called);
                }
                state.check_not_too_early(lease, &self.clocks)
            }
            Outcome::Failed(_) | Outcome::Unknown(_) => Ok(NOTHING),
        }
    }

    /// Checks the remaining TTL in an answer to `TimeToLive`. The check allows for three things. A new leader extends
    /// each lease by an election timeout. A leader takes the time from its last tick, which may be half an election
    /// timeout ago. Answers have only whole seconds.
    fn check_time_left(&self, op: OpId, lease: i64, renewed: Stamp, outcome: &Outcome) -> Finding {
        let &Outcome::Ok(Answer { body: Body::TimeToLive { granted: granted @ 1.., left, .. }, .. }) = outcome else {
            return Ok(NOTHING);
        };
        let passed_ms = (self.clocks.longest(renewed.at, self.last) + RESOLUTION_NS) / MS + self.election_ms / 2;
        let least = granted - passed_ms.div_ceil(1_000) as i64;
        let most = granted + self.election_ms.div_ceil(1_000) as i64;
        if (least..=most).contains(&left) {
            return Ok(CHECKED);
        }
        let subject = format!("call {op}: time to live of lease {lease:x}");
        let expected = format!("{least} to {most} s, as it was renewed for {granted} s by a call of {}", renewed.at);
        Violation::new(subject, expected, format!("{left} s")).about_lease(lease).about_call(op).report()
    }

    /// Records a grant. Other open calls about this lease id are no longer checked, because they may refer to an
    /// earlier lease with the same id.
    fn granted(&mut self, grant: OpId, index: u64, lease: i64, ttl: i64) {
        self.calls.retain(|op, call| *op == grant || call.lease != lease);
        self.questions.retain(|_, (other, _)| *other != lease);
        let ttl_ms = ttl as u64 * 1_000;
        let state = State { ttl_ms, index, granted_at: self.last, renewed: None, touched: self.last, ended: None };
        self.leases.insert(lease, state);
    }

    /// Checks that a new leader has not revoked the lease during the grace period after its election. A new leader adds
    /// an election timeout to a lease's remaining TTL, because the old leader may have gone on renewing the lease for
    /// that long. The remaining TTL counts as at least one second.
    fn check_grace(&self, node: NodeNumber, lease: i64, now: Stamp) -> Finding {
        let elected_at = self.elected_at[node];
        let led_ms = (self.clocks.own(node, elected_at, now.at) + RESOLUTION_NS) / MS;
        let least_ms = 1_000 + self.election_ms;
        if led_ms >= least_ms || self.leases.get(&lease).is_none_or(|state| state.touched >= elected_at) {
            return Ok(NOTHING);
        }
        let expected = format!("a new leader to let it live for {least_ms} ms at least");
        let got = format!("{node} finds it expired after it has led for {led_ms} ms");
        Violation::new(format!("lease {lease:x}"), expected, got).about_lease(lease).between(vec![now.event]).report()
    }

    /// Returns a violation if this leader has counted a pause of its own process toward the lease's TTL. Clients could
    /// not renew the lease in that time.
    fn counted_pause(&self, node: NodeNumber, lease: i64, now: Nanos) -> Option<Violation> {
        let state = self.leases.get(&lease).filter(|state| state.ended.is_none())?;
        let renewed = state.renewed.filter(|renewed| renewed.at > self.elected_at[node])?;
        let paused_ms: u64 = self.pauses[node].iter().filter(|(at, _)| *at >= renewed.at).map(|(_, ms)| ms).sum();
        let lived_ms = (self.clocks.own(node, renewed.at, now) + RESOLUTION_NS) / MS;
        (paused_ms > 0 && lived_ms < state.ttl_ms + paused_ms).then(|| {
            let expected = format!("it to live for {} ms beside its leader's pause of {paused_ms} ms", state.ttl_ms);
            let got = format!("it expired {lived_ms} ms after the call of {}", renewed.at);
            Violation::new(format!("lease {lease:x}"), expected, got).about_lease(lease)
        })
    }

    /// Checks a leader's answer about a lease. A leader must know the lease from when it applies the grant until it
    /// applies the revocation. A request that arrived before the grant may or may not find the lease.
    fn told(&mut self, node: NodeNumber, lease: i64, told: LeaseAnswer, asked_at: Nanos, now: Stamp) -> Finding {
        if let LeaseAnswer::TimeLeft { seconds } = told {
            let questions = self.told.values_mut().filter(|(asked, _)| *asked == lease);
            questions.for_each(|(_, most)| *most = Some(seconds).max(*most));
        }
        let Some(state) = self.leases.get_mut(&lease) else { return Ok(NOTHING) };
        if told == LeaseAnswer::Renewed {
            state.touched = now.at;
        }
        let must_know = state.ended.is_none() && state.granted_at < asked_at && self.applied[node] >= state.index;
        if told != LeaseAnswer::Missing || !must_know {
            return Ok(NOTHING);
        }
        let expected = "the lease to exist, as no member has applied its revocation";
        let violation =
            Violation::new(format!("{node} is asked about lease {lease:x}"), expected, "there is no such lease");
        violation.about_lease(lease).between(vec![now.event]).report()
    }

    fn revoked(&mut self, request: u64, now: Stamp) -> Finding {
        let Some((lease, expired)) = self.revocations.remove(&request) else { return Ok(NOTHING) };
        let Some(state) = self.leases.get_mut(&lease) else { return Ok(NOTHING) };
        if state.ended.is_none() {
            state.ended = Some((now, expired));
            self.early_revocations.remove(&request).map_or(Ok(()), Violation::report)?;
        }
        state.check_not_too_early(lease, &self.clocks)
    }
}

impl State {
    /// Checks that the lease has not expired too early.
    fn check_not_too_early(&self, lease: i64, clocks: &Clocks) -> Finding {
        let (Some((ended, true)), Some(renewed)) = (self.ended, self.renewed) else { return Ok(NOTHING) };
        let lived_ms = (clocks.longest(renewed.at, ended.at) + RESOLUTION_NS) / MS;
        if ended.at < renewed.at || lived_ms >= self.ttl_ms {
            return Ok(CHECKED);
        }
        let expected = format!("it to live for {} ms after the call of {}", self.ttl_ms, renewed.at);
        let got = format!("it was revoked as expired after {lived_ms} ms");
        let violation = Violation::new(format!("lease {lease:x}"), expected, got).at_event(ended.event);
        violation.about_lease(lease).between(vec![renewed.event, ended.event]).report()
    }
}

impl Checker for Leases {
    fn observe(&mut self, stamped: &Stamped) -> Finding {
        let now = Stamp { at: stamped.at, event: stamped.sequence };
        self.last = now.at;
        self.check_not_overdue(stamped)?;
        self.observe_cluster(stamped);
        // Errors of the replay are ignored here, because `strict_serializability` reports them.
        let write = self.replay.observe(stamped).ok().flatten().and_then(|entry| entry.write);
        match &stamped.event {
            Event::Call { op, request: Request::TimeToLive(TimeToLive { lease, .. }), .. } => {
                self.told.extend((!self.has_earlier_release).then_some((*op, (*lease, None))));
                let renewed = self.leases.get(lease).and_then(|state| state.renewed);
                self.questions.extend(renewed.map(|renewed| (*op, (*lease, renewed))));
            }
            Event::Call { op, request: Request::Grant(Grant { lease, .. }), .. } => {
                self.calls.insert(*op, Call { lease: *lease, called: now, existed: false });
            }
            Event::Call { op, request: Request::Renew(Lease { lease }), .. } => {
                if let Some(state) = self.leases.get_mut(lease) {
                    state.touched = now.at;
                    let existed = state.renewed.is_some() && state.ended.is_none();
                    self.calls.insert(*op, Call { lease: *lease, called: now, existed });
                }
            }
            Event::Call { op, request: Request::Revoke(Lease { lease }), .. } => {
                self.revoke_calls.insert(*op, *lease);
            }
            Event::Return { op, outcome } => return self.returned(*op, outcome, now),
            Event::Node { event: NodeEvent::Proposed { trace, request }, .. } => {
                if let Some(lease) = self.revoke_calls.remove(&OpId(trace.0)) {
                    self.revocations.insert(request.0, (lease, false));
                }
            }
            Event::Node { node, event: NodeEvent::RoleChanged { role: Role::Leader, .. } } => {
                self.elected_at[*node] = now.at
            }
            Event::Node { node, event: NodeEvent::LeaseExpired { lease, request } } => {
                self.revocations.insert(request.0, (lease.0, true));
                self.early_revocations.extend(self.counted_pause(*node, lease.0, now.at).map(|it| (request.0, it)));
                return self.check_grace(*node, lease.0, now);
            }
            Event::Node {
                event: NodeEvent::Applied { request, index, .. } | NodeEvent::Previewed { request, index, .. },
                ..
            } if request.0 != 0 => {
                match write.map(|write| (write.op, write.answer)) {
                    Some((op, Ok(Body::Grant { lease, ttl }))) => self.granted(op, index.0, lease, ttl),
                    Some((_, Err(_))) => drop(self.revocations.remove(&request.0)),
                    _ => {}
                }
                return self.revoked(request.0, now);
            }
            Event::LeaseAnswer { node, lease, told, asked_at } => {
                return self.told(*node, *lease, *told, *asked_at, now);
            }
            _ => {}
        }
        Ok(NOTHING)
    }

    /// Counts the leases that have ended in time.
    fn finish(&mut self) -> Finding {
        Ok(self.leases.values().filter(|state| state.ended.is_some()).fold(NOTHING, |counts, _| counts + CHECKED))
    }
}

impl Leases {
    fn observe_cluster(&mut self, stamped: &Stamped) {
        self.clocks.observe(stamped);
        self.healthy.observe(stamped);
        self.latest_config.observe(stamped);
        self.delays.observe(stamped);
        match stamped.event {
            Event::Started { node, .. } => self.ticked_at[node] = None,
            Event::Tick { node, clock_ms } => {
                let last = self.ticked_at[node].replace((stamped.at, clock_ms));
                let gap = last.map(|(at, last_ms)| (at, clock_ms.saturating_sub(last_ms)));
                self.pauses[node].extend(gap.filter(|(_, ms)| *ms > self.election_ms / 2));
            }
            _ => {}
        }
        if self.replay.model.state().has_alarm(AlarmKind::Corrupt) {
            self.alarmed_at = stamped.at;
        }
        if let Event::Node {
            node,
            event: NodeEvent::Applied { index, .. } | NodeEvent::Recovered { applied: index, .. },
        } = &stamped.event
        {
            self.applied[*node] = index.0;
        }
    }

    /// Checks that a lease has ended if no client renewed it for a long time. This runs once in each election timeout.
    fn check_not_overdue(&mut self, stamped: &Stamped) -> Result<(), Stop> {
        let now = stamped.at;
        if now.0 < self.checked_at.0 + self.election_ms * MS && stamped.event != Event::Phase(Phase::Over) {
            return Ok(());
        }
        self.checked_at = now;
        let Some((leader, _)) = self.healthy.leader() else { return Ok(()) };
        let Some(serves_since) = self.healthy.serves_since(leader, &self.latest_config) else { return Ok(()) };
        let delayed_until = self.delays.end_for_quorum(leader, &self.healthy, &self.latest_config);
        let is_alarmed = self.replay.model.state().has_alarm(AlarmKind::Corrupt);
        if is_alarmed || self.has_earlier_release || delayed_until.0 + self.latency_bound_ms * MS > now.0 {
            return Ok(());
        }
        for (lease, state) in self.leases.iter().filter(|(_, state)| state.ended.is_none()) {
            let bound_ms = state.ttl_ms + SETTLED * self.election_ms + self.latency_bound_ms;
            let idle_ms = self.clocks.own(leader, state.touched.max(serves_since).max(self.alarmed_at), now) / MS;
            if idle_ms > bound_ms {
                let expected = format!("it to end within {bound_ms} ms, as it lives for {} ms", state.ttl_ms);
                let got = format!("it exists, although no client has renewed it for {idle_ms} ms");
                return Violation::new(format!("lease {lease:x}"), expected, got).about_lease(*lease).report();
            }
        }
        Ok(())
    }
}
