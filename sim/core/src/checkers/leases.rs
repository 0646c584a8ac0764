//! A lease lives for at least its time to live after a client has sent a grant or a renewal that succeeds. A lease
//! that no client renews ends soon after that, and members then reject its renewal.
//!
//! How it checks: a leader reports which request revokes an expired lease, and the lease ends when the first node applies that
//! request. The checker compares this moment with the calls of clients. Which keys a revocation deletes, and that they go in one
//! revision, is checked by `strict_serializability`.
//!
//! Clocks of nodes run fast or slow, so a lease may end earlier or later by a quarter of its time. The same goes for the time
//! that it is said to have left. No lease ends during the alarm CORRUPT.
use std::collections::BTreeMap;

use detcd_core::event::NodeEvent;

use super::shared::{
    finding::{CHECKED, Checker, Finding, NOTHING, Violation},
    log_replay::LogReplay,
};
use crate::history::{
    AlarmKind, Answer, Body, Event, Grant, Lease, Nanos, OpId, Outcome, Phase, Request, Stamped, TimeToLive,
};
use crate::model::Model;

/// A healthy cluster revokes a lease at most five election timeouts and this after its time to live.
const LATE_MS: u64 = 3_000;

pub struct Leases {
    election_ms: u64,
    /// Whether the cluster is healthy in the recovery phase.
    recovers: bool,
    replay: LogReplay,
    /// Open questions about the time that a lease has left, with its last renewal before them.
    questions: BTreeMap<OpId, (i64, Stamp)>,
    /// Grants and renewals that have not returned.
    calls: BTreeMap<OpId, Call>,
    leases: BTreeMap<i64, State>,
    /// By the id of each revoke request in the log: its lease, and whether the leader revokes it because it has expired.
    revocations: BTreeMap<u64, (i64, bool)>,
    /// Clients' revoke calls that no member has proposed yet.
    revoke_calls: BTreeMap<OpId, i64>,
    /// When all faults had ended, or the alarm CORRUPT after them.
    recovery: Option<Nanos>,
    last: Nanos,
}

struct Call {
    lease: i64,
    called: Stamp,
    /// Whether it is certain that the lease existed when the call began.
    existed: bool,
}

/// A time, and the number of the event.
#[derive(Clone, Copy)]
struct Stamp {
    at: Nanos,
    event: u64,
}

struct State {
    ttl_ms: u64,
    /// The last grant or renewal that has succeeded: when it was called.
    renewed: Option<Stamp>,
    /// When a client last tried to renew the lease, or got an answer.
    touched: Nanos,
    /// When it was revoked, and whether because it had expired.
    ended: Option<(Stamp, bool)>,
}

impl Leases {
    pub fn new(model: Model, election_ms: u64, recovers: bool) -> Leases {
        Leases {
            election_ms,
            recovers,
            replay: LogReplay::new(model),
            questions: BTreeMap::new(),
            calls: BTreeMap::new(),
            leases: BTreeMap::new(),
            revocations: BTreeMap::new(),
            revoke_calls: BTreeMap::new(),
            recovery: None,
            last: Nanos(0),
        }
    }

    fn returned(&mut self, op: OpId, outcome: &Outcome, now: Stamp) -> Finding {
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
                let late_ns = 2 * self.election_ms * 1_000_000;
                if let Some((ended, _)) = state.ended.filter(|(ended, _)| ended.at.0 + late_ns < called.at.0) {
                    let subject = format!("call {op}: renew lease {lease:x}");
                    let expected = format!("no such lease, as a member had applied its revocation at {}", ended.at);
                    let violation = Violation::new(subject, expected, "a renewal".to_owned());
                    return violation.about_lease(lease).between(vec![ended.event, called.event]).report();
                }
                if state.renewed.is_none_or(|last| called.at > last.at) {
                    state.renewed = Some(called);
                }
                state.check_not_too_early(lease)
            }
            Outcome::Failed(_) | Outcome::Unknown(_) => Ok(NOTHING),
        }
    }

    /// A new leader lets each lease live an election timeout longer. Only whole seconds are told.
    fn check_time_left(&self, op: OpId, lease: i64, renewed: Stamp, outcome: &Outcome) -> Finding {
        let &Outcome::Ok(Answer { body: Body::TimeToLive { granted: granted @ 1.., left, .. }, .. }) = outcome else {
            return Ok(NOTHING);
        };
        let passed_ms = (self.last.0 - renewed.at.0) / 1_000_000;
        let least = granted - 1 - (passed_ms * 5 / 4 / 1_000) as i64;
        let most = granted + self.election_ms.div_ceil(1_000) as i64;
        if (least..=most).contains(&left) {
            return Ok(CHECKED);
        }
        let subject = format!("call {op}: time to live of lease {lease:x}");
        let expected = format!("{least} to {most} s, as it was renewed for {granted} s by a call of {}", renewed.at);
        Violation::new(subject, expected, format!("{left} s")).about_lease(lease).about_call(op).report()
    }

    /// Other open calls may be about an earlier lease with this id.
    fn granted(&mut self, grant: OpId, lease: i64, ttl: i64) {
        self.calls.retain(|op, call| *op == grant || call.lease != lease);
        self.questions.retain(|_, (other, _)| *other != lease);
        self.leases.insert(lease, State { ttl_ms: ttl as u64 * 1_000, renewed: None, touched: self.last, ended: None });
    }

    fn revoked(&mut self, request: u64, now: Stamp) -> Finding {
        let Some((lease, expired)) = self.revocations.remove(&request) else { return Ok(NOTHING) };
        let Some(state) = self.leases.get_mut(&lease) else { return Ok(NOTHING) };
        if state.ended.is_none() {
            state.ended = Some((now, expired));
        }
        state.check_not_too_early(lease)
    }
}

impl State {
    /// Checks that the lease has not expired too early.
    fn check_not_too_early(&self, lease: i64) -> Finding {
        let (Some((ended, true)), Some(renewed)) = (self.ended, self.renewed) else { return Ok(NOTHING) };
        let lived_ms = ended.at.0.saturating_sub(renewed.at.0) / 1_000_000;
        if ended.at < renewed.at || lived_ms >= self.ttl_ms * 3 / 4 {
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
        // `strict_serializability` reports what is wrong with the log.
        let write = self.replay.observe(stamped).ok().flatten().and_then(|entry| entry.write);
        if self.recovery.is_some() && self.replay.model.state().has_alarm(AlarmKind::Corrupt) {
            self.recovery = Some(now.at);
        }
        match &stamped.event {
            Event::Call { op, request: Request::TimeToLive(TimeToLive { lease, .. }), .. } => {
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
            Event::Node { event: NodeEvent::LeaseExpired { lease, request }, .. } => {
                self.revocations.insert(request.0, (lease.0, true));
            }
            Event::Node {
                event: NodeEvent::Applied { request, .. } | NodeEvent::Previewed { request, .. }, ..
            } if request.0 != 0 => {
                match write.map(|write| (write.op, write.answer)) {
                    Some((op, Ok(Body::Grant { lease, ttl }))) => self.granted(op, lease, ttl),
                    Some((_, Err(_))) => drop(self.revocations.remove(&request.0)),
                    _ => {}
                }
                return self.revoked(request.0, now);
            }
            Event::Phase(Phase::Recovery) => self.recovery = Some(now.at),
            Event::Phase(Phase::Over) => return self.check_not_overdue(),
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl Leases {
    /// Checks that a lease has ended if no client renewed it for a long time.
    fn check_not_overdue(&self) -> Finding {
        let Some(recovery) = self.recovery.filter(|_| self.recovers) else { return Ok(NOTHING) };
        let mut counts = NOTHING;
        for (lease, state) in self.leases.iter().filter(|(_, state)| state.renewed.is_some()) {
            // Members raise a shorter time to live to 1.5 election timeouts, rounded up to whole seconds.
            let shortest_ms = 3 * self.election_ms / 2 + 1_000;
            let bound_ms = state.ttl_ms.max(shortest_ms) * 5 / 4 + 5 * self.election_ms + LATE_MS;
            let idle_ms = (self.last.0 - state.touched.max(recovery).0) / 1_000_000;
            if state.ended.is_some() {
                counts += CHECKED;
                continue;
            }
            if idle_ms <= bound_ms {
                continue;
            }
            let expected = format!("it to end within {bound_ms} ms, as it lives for {} ms", state.ttl_ms);
            let got = format!("it exists, although no client has renewed it for {idle_ms} ms");
            return Violation::new(format!("lease {lease:x}"), expected, got).about_lease(*lease).report();
        }
        Ok(counts)
    }
}
