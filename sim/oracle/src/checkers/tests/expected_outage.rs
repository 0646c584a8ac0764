//! Tests with members that stop or refuse to start, both when the scenario expects this and when it does not.
use detcd_history::{
    Answer, Body, Event, ExitKind, Keys, Lease, Nanos, NodeNumber, OpId, Outcome, Phase, Put, Range, Request, Stamped,
    node::{Index, MemberId, NodeEvent},
    outcome::ExpectedOutcome,
};

use super::CONFIG;
use crate::checkers::{
    CheckerConfig, Checkers, Verdict, all, expected_outage::ExpectedOutage, shared::finding::Checker,
};

/// Returns events in which three voters start, and then the first two exit for the reason `kind`.
fn ended(kind: ExitKind) -> Vec<Event> {
    let mut events: Vec<_> = (1..=3).map(started).collect();
    let voters = vec![MemberId(10), MemberId(20), MemberId(30)];
    let event = NodeEvent::ConfChangeApplied { index: Index(3), voters, learners: vec![], valid: true };
    events.push(Event::Node { node: NodeNumber(1), event });
    events.extend([1, 2].map(|node| Event::Exited { node: NodeNumber(node), kind }));
    events
}

fn started(node: usize) -> Event {
    Event::Started { node: NodeNumber(node), member: node as u64 * 10 }
}

/// Returns the call event and the return event of a request to the third member.
fn called(request: Request, is_acknowledged: bool) -> [Event; 2] {
    let body = Body::Put { previous: None };
    let answer = Answer { member: 30, revision: 2, term: 2, body };
    let outcome = if is_acknowledged { Outcome::Ok(answer) } else { Outcome::Unknown("no answer in time".into()) };
    let op = OpId(1);
    [
        Event::Call { op, client: 0, node: NodeNumber(3), request, token: None, requires_leader: false },
        Event::Return { op, outcome },
    ]
}

fn put() -> Request {
    Request::Put(Put { key: "k".into(), value: Some("v".into()), ..Put::default() })
}

fn get(serializable: bool) -> Request {
    let keys = Keys { start: "k".into(), end: None };
    Request::Range(Range { serializable, ..Range::new(keys) })
}

fn verdict(expected_outcome: ExpectedOutcome, events: Vec<Event>) -> Verdict {
    let mut checkers = Checkers::new(all(&CheckerConfig { expected_outcome, ..CONFIG }));
    for (sequence, event) in (0..).zip(events.into_iter().chain([Event::Phase(Phase::Over)])) {
        checkers.observe(&Stamped { at: Nanos(sequence), sequence, event });
    }
    checkers
        .finish()
        .into_iter()
        .find(|(checker, _)| *checker == "expected_outage")
        .expect("these scenarios have this checker")
        .1
}

#[track_caller]
fn holds(expected_outcome: ExpectedOutcome, events: Vec<Event>) {
    let verdict = verdict(expected_outcome, events);
    assert!(matches!(verdict, Verdict::Holds { checked: 1.., .. }), "{verdict:?}");
}

#[track_caller]
fn is_undecided(expected_outcome: ExpectedOutcome, events: Vec<Event>) {
    let verdict = verdict(expected_outcome, events);
    assert!(matches!(verdict, Verdict::Undecided { .. }), "{verdict:?}");
}

#[test]
fn a_cluster_without_a_quorum_acknowledges_nothing() {
    for (expected_outcome, kind) in
        [(ExpectedOutcome::Stops, ExitKind::Disk), (ExpectedOutcome::Refuses, ExitKind::Damage)]
    {
        holds(expected_outcome, [&ended(kind)[..], &called(put(), false)].concat());
        holds(expected_outcome, [&ended(kind)[..], &called(get(true), true)].concat());
        for request in [put(), get(false)] {
            let events = [&ended(kind)[..], &called(request, true)].concat();
            assert!(matches!(verdict(expected_outcome, events), Verdict::Violated(_)), "{expected_outcome:?}");
        }
        // An acknowledgement is no violation if the call began before the outage, or if a member restarts before the
        // call returns.
        let [call, outcome] = called(put(), true);
        let late = [&[call.clone()][..], &ended(kind), std::slice::from_ref(&outcome)].concat();
        holds(expected_outcome, late);
        let back = [&ended(kind)[..], &[call, started(1), outcome]].concat();
        let back = verdict(expected_outcome, back);
        assert!(!matches!(back, Verdict::Violated(_)), "{back:?}");
    }
}

#[test]
fn a_leader_without_a_quorum_renews_leases_for_one_election_timeout() {
    for (after_ms, is_allowed) in [(CONFIG.election_ms, true), (CONFIG.election_ms + 1, false)] {
        let mut checker = ExpectedOutage::new(ExpectedOutcome::Stops, CONFIG.election_ms);
        let before = ended(ExitKind::Disk).into_iter().map(|event| (Nanos(0), event));
        let renewal =
            called(Request::Renew(Lease { lease: 1 }), true).map(|event| (Nanos(after_ms * 1_000_000), event));
        let mut events =
            (0..).zip(before.chain(renewal)).map(|(sequence, (at, event))| Stamped { at, sequence, event });
        assert_eq!(events.all(|event| checker.observe(&event).is_ok()), is_allowed, "after {after_ms} ms");
    }
}

#[test]
fn a_run_without_the_expected_outage_is_undecided() {
    is_undecided(ExpectedOutcome::Stops, ended(ExitKind::Damage));
    is_undecided(ExpectedOutcome::Refuses, ended(ExitKind::Removed));
    for (expected_outcome, kind) in
        [(ExpectedOutcome::Stops, ExitKind::Disk), (ExpectedOutcome::Refuses, ExitKind::Damage)]
    {
        let mut one = ended(kind);
        one.pop();
        is_undecided(expected_outcome, one);
    }
    // Members that stopped may restart. Members that refuse to start must not run at the end.
    let back = |kind| [&ended(kind)[..], &[started(1)]].concat();
    holds(ExpectedOutcome::Stops, back(ExitKind::Disk));
    is_undecided(ExpectedOutcome::Refuses, back(ExitKind::Damage));
}
