//! Changes to a history that the `leases` checker must detect.
use detcd_history::{
    Answer, Body, Event, Grant, Lease, LeaseAnswer, NodeNumber, OpId, Outcome, Phase, Request,
    node::{LeaseId, NodeEvent, RequestId},
};

use super::{CORRECT, Done, History, breaks, breaks_both, check};
use crate::checkers::Verdict;

/// Returns `(lease id, call)` for each successful grant.
fn granted(history: &History) -> Vec<(i64, Done)> {
    let lease = |done: Done| match done.request {
        Request::Grant(Grant { lease, .. }) => Some((lease, done)),
        _ => None,
    };
    history.done().into_iter().filter_map(lease).collect()
}

/// Whether any client wants to revoke the lease.
fn is_revoked(history: &History, lease: i64) -> bool {
    let revoke = Request::Revoke(Lease { lease });
    history.events.iter().any(|event| matches!(&event.event, Event::Call { request, .. } if *request == revoke))
}

#[test]
fn a_lease_that_expires_too_early_is_found() {
    // The test makes a client's revocation look like a leader's revocation of an expired lease. The client's call then
    // has an answer but no log entry, which these other checkers report, too.
    let others = ["strict_serializability", "serializable_reads", "key_linearizability"];
    breaks_both("leases", &others, |history| {
        let revoked = history.done().into_iter().find_map(|done| match done.request {
            Request::Revoke(Lease { lease }) => Some((lease, done.op)),
            _ => None,
        });
        let Some((lease, op)) = revoked.filter(|(lease, _)| granted(history).iter().any(|(id, _)| id == lease)) else {
            return false;
        };
        let proposed = history.nodes(|event| match event {
            NodeEvent::Proposed { trace, request } if trace.0 == op.0 => Some(*request),
            _ => None,
        });
        let (at, node, request) = { proposed }.next().expect("it was proposed");
        let event = NodeEvent::LeaseExpired { lease: LeaseId(lease), request: RequestId(request.0) };
        history.events[at].event = Event::Node { node, event };
        true
    });
}

#[test]
fn a_lease_that_never_ends_is_found() {
    breaks("leases", |history| {
        let Some((lease, done)) = granted(history).into_iter().find(|(lease, _)| !is_revoked(history, *lease)) else {
            return false;
        };
        let Event::Call { request, .. } = &mut history.events[done.call].event else { unreachable!() };
        *request = Request::Grant(Grant { lease, ttl: 2 });
        history.answer(done.at).body = Body::Grant { lease, ttl: 2 };
        let over = history.events.iter_mut().find(|event| event.event == Event::Phase(Phase::Over));
        over.expect("every run ends").at.0 += 60_000_000_000;
        true
    });
}

#[test]
fn a_renewal_that_finds_no_lease_is_found() {
    breaks_both("leases", &["answers"], |history| {
        let Some((lease, done)) = granted(history).into_iter().find(|(lease, _)| !is_revoked(history, *lease)) else {
            return false;
        };
        let op = OpId(1_000_000);
        let answer = Answer { member: 1, revision: 1, term: 1, body: Body::Renew { ttl: 0 } };
        history.insert(done.at + 1, Event::Return { op, outcome: Outcome::Ok(answer) });
        let request = Request::Renew(Lease { lease });
        history.insert(
            done.at + 1,
            Event::Call { op, client: 1_000, node: NodeNumber(1), request, token: None, requires_leader: false },
        );
        true
    });
}

#[test]
fn a_leader_knows_a_lease_unless_it_was_asked_before_the_grant() {
    let is_missed = |history: &mut History, is_asked_before: bool| {
        let Some((lease, done)) = granted(history).into_iter().find(|(lease, _)| !is_revoked(history, *lease)) else {
            return false;
        };
        let Event::Call { node, .. } = history.events[done.call].event else { unreachable!() };
        let asked_at = history.events[if is_asked_before { done.call } else { done.at + 1 }].at;
        history.insert(done.at + 1, Event::LeaseAnswer { node, lease, asked_at, told: LeaseAnswer::Missing });
        true
    };
    breaks_both("leases", &["quorums"], |history| is_missed(history, false));
    for mut history in CORRECT.iter().cloned() {
        is_missed(&mut history, true);
        let verdict = check("leases", &history.events);
        assert!(!matches!(verdict, Verdict::Violated(_)), "{verdict:?}");
    }
}

#[test]
fn a_renewal_after_the_lease_ended_is_found() {
    breaks_both("leases", &["answers"], |history| {
        let revoked = history.done().into_iter().find_map(|done| match done.request {
            Request::Revoke(Lease { lease }) => Some(lease),
            _ => None,
        });
        let Some(lease) = revoked.filter(|lease| granted(history).iter().any(|(id, _)| id == lease)) else {
            return false;
        };
        let over = history.events.iter().position(|event| event.event == Event::Phase(Phase::Over));
        let (at, op) = (over.expect("every run ends"), OpId(1_000_000));
        let answer = Answer { member: 1, revision: 1, term: 1, body: Body::Renew { ttl: 5 } };
        history.insert(at, Event::Return { op, outcome: Outcome::Ok(answer) });
        let request = Request::Renew(Lease { lease });
        history.insert(
            at,
            Event::Call { op, client: 1_000, node: NodeNumber(1), request, token: None, requires_leader: false },
        );
        true
    });
}
