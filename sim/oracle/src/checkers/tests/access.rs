//! Tests the `access` checker on the rules that are not already exercised by a deliberately injected bug.
use detcd_history::{
    Answer, Auth, Body, Event, Identity, KeyValue, Keys, Nanos, NodeNumber, OpId, Outcome, ROOT, Request, Stamped,
    TimeToLive, Token, Watch, Watched, WatchedEvent, WatcherId,
    node::{Digest, Index, NodeEvent, RequestId, Revision, Term, TraceId},
};

use super::{CONFIG, CheckerConfig, Checkers, Verdict, all};
use crate::model::Refusal;

const LAGGING: NodeNumber = NodeNumber(1);
pub(super) const OTHER: NodeNumber = NodeNumber(2);

#[test]
fn a_restarted_member_gives_no_events_by_rights_that_had_ended() {
    let keys = Keys::all();
    let watch = Watch {
        keys,
        start: 0,
        previous: false,
        no_puts: false,
        no_deletes: false,
        progress: false,
        is_slow: false,
        token: None,
    };
    let put = WatchedEvent { kv: KeyValue { modified: 2, ..KeyValue::default() }, deleted: false, previous: None };
    let watching = [
        Watched::Asked { node: LAGGING, stream: 1, watch },
        Watched::Created { revision: 1 },
        Watched::Events { revision: 2, events: vec![put] },
    ];
    let [asked, created, events] = watching.map(|what| Event::Watch { watcher: WatcherId(0), what });
    let created = vec![applied(LAGGING, 1), asked, created];
    let events = vec![events];
    let start = vec![Event::Started { node: LAGGING, member: 1 }];
    assert!(holds("access", [start.clone(), enabling(), created.clone(), events.clone()].concat()));
    let outdated = [enabling(), start, created].concat();
    assert!(!holds("access", [outdated.clone(), events.clone()].concat()));

    // Access control is disabled again. The watch may get events only once the lagging member has applied that entry.
    let disabled = [outdated, disabling()].concat();
    assert!(!holds("access", [disabled.clone(), events.clone()].concat()));
    assert!(holds("access", [disabled, vec![applied(LAGGING, 4)], events].concat()));
}

#[test]
fn a_denial_needs_a_reason_in_the_state_of_its_member() {
    let denied = |node| {
        let (op, request) = (OpId::new(1, 1), Request::Leases);
        let outcome = Outcome::Failed(Refusal::NoUser.error(&request));
        vec![
            Event::Call { op, client: 1, node, request, token: None, requires_leader: false },
            Event::Return { op, outcome },
        ]
    };
    let history = |node| [enabling(), vec![applied(LAGGING, 1)], denied(node)].concat();
    assert!(holds("access", history(OTHER)));
    assert!(!holds("access", history(LAGGING)));
}

#[test]
fn the_keys_of_a_lease_may_be_decided_in_a_state_that_only_the_leader_has() {
    let history = |keys| {
        let op = OpId::new(1, 1);
        let request = Request::TimeToLive(TimeToLive { lease: 7, keys });
        let outcome = Outcome::Failed(Refusal::NoUser.error(&request));
        let denied = vec![
            Event::Call { op, client: 1, node: LAGGING, request, token: None, requires_leader: false },
            Event::Return { op, outcome },
        ];
        [enabling(), vec![applied(LAGGING, 1)], denied].concat()
    };
    assert!(holds("access", history(true)));
    assert!(!holds("access", history(false)));
}

#[test]
fn a_call_has_failed_if_its_client_must_log_in_again_and_again() {
    let outcome = Outcome::Failed(Refusal::InvalidToken.error(&Request::Leases));
    let refused = |call| Event::Return { op: OpId::new(1, call), outcome: outcome.clone() };
    assert!(holds("failed_calls", (1..=3).map(refused).collect()));
    assert!(!holds("failed_calls", (1..=4).map(refused).collect()));
}

/// Returns the events in which the up-to-date member enables access control, using the first three log entries.
pub(super) fn enabling() -> Vec<Event> {
    let requests = [Auth::AddUser(ROOT.into(), "a".into()), Auth::GrantRole(ROOT.into(), ROOT.into()), Auth::Enable];
    let write = |(index, request)| {
        let proposed = NodeEvent::Proposed { trace: TraceId(index), request: RequestId(index) };
        [
            Event::Call {
                op: OpId(index),
                client: 0,
                node: OTHER,
                request: Request::Auth(request),
                token: None,
                requires_leader: false,
            },
            Event::Node { node: OTHER, event: proposed },
            applied(OTHER, index),
        ]
    };
    let has_a_past = Event::Node { node: OTHER, event: NodeEvent::Committed { index: Index(0) } };
    [has_a_past].into_iter().chain((1..).zip(requests).flat_map(write)).collect()
}

/// Returns the events in which root logs in at the up-to-date member and disables access control, using the fourth log
/// entry.
fn disabling() -> Vec<Event> {
    let login = OpId::new(1, 1);
    let call = |op, request, token| Event::Call {
        op,
        client: 1,
        node: OTHER,
        request: Request::Auth(request),
        token,
        requires_leader: false,
    };
    let answer = Answer { member: 2, revision: 1, term: 2, body: Body::Done };
    vec![
        call(login, Auth::LogIn(ROOT.into(), "a".into()), None),
        Event::Return { op: login, outcome: Outcome::Ok(answer) },
        call(OpId(4), Auth::Disable, Some(Token::new(ROOT.into(), login.0))),
        Event::Node { node: OTHER, event: NodeEvent::Proposed { trace: TraceId(4), request: RequestId(4) } },
        Event::OnBehalf { node: OTHER, request: 4, identity: Identity { user: ROOT.into(), revision: 3 } },
        applied(OTHER, 4),
    ]
}

pub(super) fn applied(node: NodeNumber, index: u64) -> Event {
    let (request, revision) = (RequestId(index), Revision(1));
    let event = NodeEvent::Applied { index: Index(index), term: Term(2), request, revision, digest: Digest(0) };
    Event::Node { node, event }
}

/// Whether this checker accepts the events. The other checkers are not run, because they need a complete history.
fn holds(checker: &str, events: Vec<Event>) -> bool {
    let mut chosen = all(&CheckerConfig { has_users: true, failed_calls_max: Some(0), ..CONFIG });
    chosen.retain(|(name, _)| *name == checker);
    let mut checkers = Checkers::new(chosen);
    (0..).zip(events).for_each(|(sequence, event)| checkers.observe(&Stamped { at: Nanos(0), sequence, event }));
    match &checkers.finish()[..] {
        [(_, Verdict::Holds { .. })] => true,
        [(_, Verdict::Violated(_))] => false,
        other => panic!("{checker} has no verdict: {other:?}"),
    }
}
