//! Tests which circumstances excuse a call that is late or fails.
use detcd_history::{
    Answer, Auth, Body, Concurrency, Event, Identity, Nanos, NodeNumber, OpId, Outcome, ROOT, Request, Stamped,
    node::{Index, MemberId, Members, NodeEvent, RequestId, Revision, Role, Term, TraceId},
};

use super::{
    CONFIG, Checkers, Verdict,
    access::{OTHER, applied, enabling},
    all,
};
use crate::checkers::shared::latest_config::LatestConfig;

const SECOND: u64 = 1_000_000_000;

/// The events in which the only member starts and becomes leader.
fn start() -> Vec<Event> {
    let voters = vec![MemberId(2)];
    let added = NodeEvent::ConfChangeApplied { index: Index(1), voters, learners: Vec::new(), valid: true };
    let leads = NodeEvent::RoleChanged { role: Role::Leader, term: Term(2), leader: Some(MemberId(2)) };
    let [added, leads] = [added, leads].map(|event| Event::Node { node: OTHER, event });
    vec![Event::Started { node: OTHER, member: 2 }, added, leads, healthy()]
}

fn healthy() -> Event {
    Event::Healthy { nodes: vec![OTHER].into(), unaffected: vec![OTHER].into(), is_changing: false }
}

fn call(op: OpId, request: Request) -> Event {
    Event::Call { op, client: op.client(), node: OTHER, request, token: None, requires_leader: false }
}

/// Whether `bounded_latency` reports a violation for these groups of events, which are ten seconds apart.
fn is_violated(moments: Vec<Vec<Event>>) -> bool {
    let mut chosen = all(&CONFIG);
    chosen.retain(|(name, _)| *name == "bounded_latency");
    let mut checkers = Checkers::new(chosen);
    let timed = (0..).zip(moments).flat_map(|(moment, events)| events.into_iter().map(move |event| (moment, event)));
    for (sequence, (moment, event)) in (0..).zip(timed) {
        checkers.observe(&Stamped { at: Nanos(10 * SECOND * moment), sequence, event });
    }
    matches!(checkers.finish()[..], [(_, Verdict::Violated(_))])
}

#[test]
fn the_return_of_an_observer_does_not_show_that_its_connection_works() {
    let [first, second] = [1, 2].map(|number| OpId::new(1, number));
    let after = |request| {
        let broken = Outcome::Failed("no connection: channel closed".into());
        is_violated(vec![
            [start(), vec![call(first, request)]].concat(),
            [
                start(),
                vec![Event::Return {
                    op: first,
                    outcome: Outcome::Ok(Answer {
                        member: 30,
                        revision: 2,
                        term: 2,
                        body: Body::Put { previous: None },
                    }),
                }],
            ]
            .concat(),
            vec![call(second, Request::Leases), Event::Return { op: second, outcome: broken }],
        ])
    };
    assert!(after(Request::Leases));
    assert!(!after(Request::Concurrency(Concurrency::Observe { name: "boss".into(), wait_ms: 500 })));
}

#[test]
fn an_answer_of_an_earlier_member_does_not_show_that_the_connection_works() {
    let [first, second, third] = [1, 2, 3].map(|number| OpId::new(1, number));
    let after_answer_of = |node| {
        let done = || Outcome::Ok(Answer { member: 30, revision: 2, term: 2, body: Body::Leases(Vec::new()) });
        let earlier =
            Event::Call { op: first, client: 1, node, request: Request::Leases, token: None, requires_leader: false };
        let broken = Outcome::Failed("no connection: channel closed".into());
        is_violated(vec![
            [start(), vec![earlier, call(second, Request::Leases), Event::Return { op: second, outcome: done() }]]
                .concat(),
            [start(), vec![Event::Return { op: first, outcome: done() }]].concat(),
            vec![call(third, Request::Leases), Event::Return { op: third, outcome: broken }],
        ])
    };
    assert!(after_answer_of(OTHER));
    assert!(!after_answer_of(NodeNumber(OTHER.0 + 1)));
}

#[test]
fn an_answer_of_an_earlier_process_does_not_show_that_the_connection_works() {
    let ask = |number| call(OpId::new(1, number), Request::Leases);
    let end = |number, outcome| Event::Return { op: OpId::new(1, number), outcome };
    let done = || Outcome::Ok(Answer { member: 30, revision: 2, term: 2, body: Body::Leases(Vec::new()) });
    let restart = || [vec![Event::Killed { node: OTHER, power_loss: false }], start()].concat();
    let after = |events: [Vec<Event>; 2]| {
        is_violated(vec![
            [start(), vec![ask(1), end(1, done())]].concat(),
            [events.concat(), vec![end(2, done())]].concat(),
            vec![ask(3), end(3, Outcome::Failed("no connection: channel closed".into()))],
        ])
    };
    assert!(after([Vec::new(), vec![ask(2)]]), "the member has not restarted");
    assert!(after([restart(), vec![ask(2)]]), "the new process has answered");
    assert!(!after([vec![ask(2)], restart()]), "the earlier process has answered");
}

#[test]
fn a_log_in_may_be_late_if_a_snapshot_may_have_its_entry() {
    let is_late = |request| {
        let members = Box::new(Members { voters: vec![MemberId(2)], ..Members::default() });
        let event = NodeEvent::SnapshotInstalled {
            index: Index(9),
            term: Term(2),
            revision: Revision(2),
            digest: Default::default(),
            members,
        };
        let installs = Event::Node { node: OTHER, event };
        is_violated(vec![start(), vec![call(OpId::new(1, 1), Request::Auth(request)), installs], vec![healthy()]])
    };
    assert!(is_late(Auth::Users));
    assert!(!is_late(Auth::LogIn(ROOT.into(), "first".into())));
}

#[test]
fn a_change_of_roles_may_be_late_if_authentication_is_turned_off_meanwhile() {
    let beside = |request| {
        let proposed =
            Event::Node { node: OTHER, event: NodeEvent::Proposed { trace: TraceId(4), request: RequestId(4) } };
        let as_root =
            Event::OnBehalf { node: OTHER, request: 4, identity: Identity { user: ROOT.into(), revision: 3 } };
        let other = vec![call(OpId(4), Request::Auth(request)), proposed, as_root];
        let late = call(OpId::new(1, 1), Request::Auth(Auth::AddRole("r".into())));
        is_violated(vec![[start(), enabling(), other].concat(), vec![late, applied(OTHER, 4)], vec![healthy()]])
    };
    assert!(beside(Auth::AddRole("other".into())));
    assert!(!beside(Auth::Disable));
}

#[test]
fn a_removed_learner_may_go_on_to_answer_as_one() {
    let may_later = |voters_after: &[u64]| {
        let change = |index, voters: &[u64], learners: &[u64]| {
            let [voters, learners] = [voters, learners].map(|ids| ids.iter().copied().map(MemberId).collect());
            let event = NodeEvent::ConfChangeApplied { index: Index(index), voters, learners, valid: true };
            Event::Node { node: OTHER, event }
        };
        let mut config = LatestConfig::default();
        for event in [Event::Started { node: OTHER, member: 2 }, change(1, &[1], &[2]), change(2, voters_after, &[])] {
            config.observe(&Stamped { at: Nanos(0), sequence: 0, event });
        }
        config.is_learners_error(OTHER, Nanos(SECOND), Nanos(0), "etcdserver: rpc not supported for learner")
    };
    assert!(may_later(&[1]));
    assert!(!may_later(&[1, 2]));
}
