//! Tests with calls that fail or are slow while a member of a healthy cluster stops, or an operator changes it.
use detcd_history::{
    Event, OperatorError, OperatorRequest, Outcome,
    node::{MemberId, NodeEvent, Role},
};

use super::story::{Story, TERM, node, success};

const PLANNED: &str = "planned_changes";

fn fault(story: Story) -> Story {
    story.then(Event::Fault { fault: "a fault".into(), on: true, is_harmless: false })
}

#[test]
fn calls_succeed_in_time_while_the_leader_stops() {
    let connected = Story::of_quiet_voters(3).writes(2, 1, success());
    let stops = fault(connected).then(Event::AskedToStop { node: node(1) }).writes(2, 120, success());
    let timed_out = Outcome::Unknown("Unavailable: etcdserver: request timed out".into());
    stops.holds(PLANNED);
    stops.clone().writes(2, 121, success()).breaks(PLANNED, "success within 120 ms");
    stops.clone().writes(2, 1, timed_out.clone()).breaks(PLANNED, "success");
    fault(stops).writes(2, 1, timed_out).holds(PLANNED);
}

#[test]
fn a_call_that_requires_a_leader_may_fail_only_while_its_member_knows_none() {
    let role = |leader| NodeEvent::RoleChanged { role: Role::Follower, term: TERM, leader };
    let no_leader = Outcome::Failed("Unavailable: etcdserver: no leader".into());
    let connected = Story::of_quiet_voters(3).writes(2, 1, success());
    let leaderless = fault(connected).then(Event::AskedToStop { node: node(1) }).at(2, role(None));
    leaderless.clone().writes(2, 1, no_leader.clone()).breaks(PLANNED, "success");
    let requiring = leaderless.writes(2, 1, no_leader.clone()).requiring_leader();
    requiring.holds(PLANNED);
    let follows = requiring.at(2, role(Some(MemberId(3)))).writes(2, 1, success());
    follows.writes(2, 1, no_leader).requiring_leader().breaks(PLANNED, "success");
}

#[test]
fn an_operator_learns_the_outcome() {
    let call = Event::OperatorCall { change: 1, node: node(2), what: OperatorRequest::Remove { member: 2 } };
    let fails = |definite, why: &str| {
        let outcome = Err(OperatorError { definite, why: why.into() });
        fault(Story::of_quiet_voters(3)).then(call.clone()).then(Event::OperatorReturn { change: 1, outcome })
    };
    fails(true, "etcdserver: member not found").holds(PLANNED);
    fails(false, "etcdserver: server stopped").breaks(PLANNED, "a success or a refusal");
    fails(true, "etcdserver: unhealthy cluster").breaks(PLANNED, "to count as healthy");
}

#[test]
fn a_request_after_an_unplanned_fault_is_no_planned_change() {
    let ends = Event::Fault { fault: "a fault".into(), on: false, is_harmless: false };
    let call = Event::OperatorCall { change: 1, node: node(2), what: OperatorRequest::Remove { member: 2 } };
    let outcome = Err(OperatorError { definite: true, why: "etcdserver: unhealthy cluster".into() });
    let connected = Story::of_quiet_voters(3).writes(2, 1, success());
    let planned =
        fault(connected).then(Event::AskedToStop { node: node(1) }).writes(2, 1, success()).then(ends.clone());
    fault(planned).then(ends).then(call).then(Event::OperatorReturn { change: 1, outcome }).holds(PLANNED);
}

#[test]
fn a_member_that_stops_sends_its_clients_elsewhere() {
    let outcome = Outcome::Unknown("Unknown: etcdserver: server stopped".into());
    Story::default().writes(1, 1, outcome).breaks("answers", "the code Unavailable");
}
