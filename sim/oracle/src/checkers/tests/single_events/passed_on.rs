//! Tests with members that promise "no effect" for a request that has left them.
use detcd_history::{
    CHANGE_TRACE, Delete, Event, Keys, OpId, OperatorError, OperatorRequest, Outcome, Request,
    node::{NodeEvent, RequestId, TraceId},
};

use super::story::{Story, node};

const OPEN: &str = "leaves the outcome open";
const NO_LEADER: &str = "Unavailable: etcdserver: no leader";

fn passes_on(story: Story, member: u64) -> Story {
    story.then(Event::PassedOn { node: node(member), request: 9 })
}

#[test]
fn a_write_that_has_left_its_member_does_not_fail_for_certain() {
    let op = OpId::new(0, 1);
    let request = Request::Delete(Delete { keys: Keys::one("k".into()), previous: false });
    let called = Story::of_voters(3).then(Event::Call {
        op,
        client: 0,
        node: node(2),
        request,
        token: None,
        requires_leader: false,
    });
    let proposed = called.at(2, NodeEvent::Proposed { trace: TraceId(op.0), request: RequestId(9) });
    let fails = |story: Story| story.then(Event::Return { op, outcome: Outcome::Failed(NO_LEADER.into()) });
    let rejected = NodeEvent::Rejected { request: RequestId(9), definite: true };
    fails(passes_on(proposed.clone(), 2)).breaks("strict_serializability", OPEN);
    passes_on(proposed.clone(), 2).at(2, rejected).breaks("strict_serializability", OPEN);
    passes_on(fails(proposed), 2).breaks("strict_serializability", OPEN);
}

#[test]
fn a_conf_change_that_has_left_its_member_does_not_fail_for_certain() {
    let asks = |what| Story::of_founders().then(Event::OperatorCall { change: 1, node: node(2), what });
    let fails = |story: Story, definite| {
        story.then(Event::OperatorReturn { change: 1, outcome: Err(OperatorError { definite, why: NO_LEADER.into() }) })
    };
    let proposes = NodeEvent::Proposed { trace: TraceId(CHANGE_TRACE | 1), request: RequestId(9) };
    let proposed = asks(OperatorRequest::Remove { member: 3 }).at(2, proposes);
    fails(proposed.clone(), true).holds("membership");
    fails(passes_on(proposed.clone(), 2), false).holds("membership");
    fails(passes_on(proposed, 2), true).breaks("membership", OPEN);

    // A follower forwards a promotion without the number of the request.
    let change = OperatorRequest::Promote { member: 4 };
    let accepted =
        Event::Accepted { node: node(1), request: 9, change: change.clone(), member: 4, connected: [].into() };
    fails(passes_on(asks(change).then(accepted), 1), true).breaks("membership", OPEN);
}
