//! Tests that the checkers detect wrong memberships.
use detcd_history::{
    CHANGE_TRACE, Event, NodeNumber, OperatorError, OperatorRequest, Peer,
    node::{Index, MemberId, Members, NodeEvent, TraceId},
};

use super::{History, breaks, breaks_both, cluster::id, nodes::change_second_apply};

const AVAILABILITY: &str = "availability";
const DURABILITY: &str = "durability";
const MEMBERSHIP: &str = "membership";

/// Lets `change` edit the voters and learners that each member reports for the conf change at `index`.
fn at_change(history: &mut History, index: u64, change: impl Fn(&mut Vec<MemberId>, &mut Vec<MemberId>)) {
    for event in &mut history.events {
        if let Event::Node { event: NodeEvent::ConfChangeApplied { index: at, voters, learners, .. }, .. } =
            &mut event.event
            && at.0 == index
        {
            change(voters, learners);
        }
    }
}

#[test]
fn an_impossible_membership_breaks_membership() {
    // One member has a different membership.
    breaks(MEMBERSHIP, |history| {
        let change = |event: &NodeEvent| match event {
            NodeEvent::ConfChangeApplied { index, .. } if index.0 == 2 => Some(()),
            _ => None,
        };
        let (at, ..) = history.nodes(change).nth(1).expect("all apply it");
        let NodeEvent::ConfChangeApplied { voters, learners, .. } = history.node_event(at) else { unreachable!() };
        learners.extend(voters.pop());
        true
    });
    // One member installs a snapshot with a different membership.
    breaks_both(MEMBERSHIP, &[DURABILITY, "quorums"], |history| {
        change_second_apply(history, |event| {
            let NodeEvent::Applied { index, term, revision, digest, .. } = *event else { unreachable!() };
            let voters = [0, 1].map(|at| MemberId(id(at))).to_vec();
            let members = Box::new(Members { voters, ..Members::default() });
            *event = NodeEvent::SnapshotInstalled { index, term, revision, digest, members };
        })
    });
    // A conf change that is not valid has an effect.
    breaks_both(MEMBERSHIP, &[DURABILITY, "quorums"], |history| {
        let applied = |event: &NodeEvent| matches!(event, NodeEvent::Applied { index: Index(20), .. }).then_some(());
        let Some((at, node, ())) = history.nodes(applied).next() else { return false };
        let voters = [0, 1].map(|at| MemberId(id(at))).to_vec();
        let event = NodeEvent::ConfChangeApplied { index: Index(20), voters, learners: Vec::new(), valid: false };
        history.insert(at + 1, Event::Node { node, event });
        true
    });
    // Two members are added at once.
    breaks(MEMBERSHIP, |history| {
        at_change(history, 2, |voters, _| voters.push(MemberId(id(2))));
        true
    });
    // A removed member returns.
    breaks_both(MEMBERSHIP, &[DURABILITY, AVAILABILITY], |history| {
        at_change(history, 2, |voters, _| *voters = vec![MemberId(id(1))]);
        true
    });
    // No voter is left.
    breaks_both(MEMBERSHIP, &[DURABILITY], |history| {
        at_change(history, 1, |voters, _| voters.clear());
        true
    });
}

#[test]
fn a_wrong_membership_after_a_restart_breaks_membership() {
    // At index 0 there are no members, but the member recovers some.
    breaks(MEMBERSHIP, |history| {
        let Some(NodeEvent::Recovered { members, .. }) = history.recovered(|_| true) else { return false };
        members.learners.push(MemberId(id(1)));
        true
    });
    // The member recovers a removed member, but none was removed.
    breaks(MEMBERSHIP, |history| {
        let Some(NodeEvent::Recovered { members, .. }) = history.recovered(|_| true) else { return false };
        members.removed.push(MemberId(id(1)));
        true
    });
}

/// Inserts an operator's request, the events in `meanwhile`, and the answer. They go to position `at`, or to the end of
/// the history if `at` is `None`.
fn ask(
    history: &mut History,
    at: Option<usize>,
    what: OperatorRequest,
    meanwhile: Vec<Event>,
    outcome: Result<Vec<Peer>, OperatorError>,
) {
    let at = at.unwrap_or(history.events.len() - 1);
    let asked = Event::OperatorCall { change: 9, node: NodeNumber(1), what };
    let events = [vec![asked], meanwhile, vec![Event::OperatorReturn { change: 9, outcome }]].concat();
    events.into_iter().rev().for_each(|event| history.insert(at, event));
}

#[test]
fn a_rejected_change_that_takes_effect_breaks_membership() {
    let rejected = |definite| Err(OperatorError { definite, why: "no".into() });
    let made = |history: &mut History, first: bool, definite: bool| {
        let applied = |event: &NodeEvent| match event {
            NodeEvent::Applied { index, request, .. } if index.0 == 20 => Some((*index, *request)),
            _ => None,
        };
        let (at, node, (index, request)) = history.nodes(applied).next().expect("it is applied");
        let members = || [0, 1, 2].map(|at| MemberId(id(at))).to_vec();
        let learners = vec![MemberId(1 << 32)];
        let configuration = NodeEvent::ConfChangeApplied { index, voters: members(), learners, valid: true };
        history.insert(at + 1, Event::Node { node, event: configuration });
        let proposed = NodeEvent::Proposed { trace: TraceId(CHANGE_TRACE | 9), request };
        let meanwhile = vec![Event::Node { node, event: proposed }];
        let what = OperatorRequest::Add { url: "x".into(), learner: true };
        ask(history, Some(if first { at } else { at + 2 }), what, meanwhile, rejected(definite));
        if !first {
            // Move the proposal ahead of the event in which the member applies the change.
            let proposed = history.events.remove(at + 3);
            history.events.insert(at, proposed);
        }
        true
    };
    breaks(MEMBERSHIP, |history| made(history, true, true));
    breaks(MEMBERSHIP, |history| made(history, false, true));
    // If the outcome is unknown, the change may take effect.
    let mut history = super::correct(0);
    made(&mut history, true, false);
    let verdict = super::check(MEMBERSHIP, &history.events);
    assert!(matches!(verdict, super::Verdict::Holds { .. }), "{verdict:?}");
}

#[test]
fn a_leader_transfer_without_the_target_as_leader_breaks_membership() {
    let other = |history: &History| id(history.last_leader().0.0 % 3);
    breaks(MEMBERSHIP, |history| {
        let to = other(history);
        ask(history, None, OperatorRequest::MoveLeader { to }, vec![], Ok(vec![]));
        true
    });
    // The target was leader, but lost this role before the request.
    breaks(MEMBERSHIP, |history| {
        let (leader, _) = history.last_leader();
        history.insert(history.events.len() - 1, Event::Killed { node: leader, power_loss: false });
        ask(history, None, OperatorRequest::MoveLeader { to: id(leader.0 - 1) }, vec![], Ok(vec![]));
        true
    });
    // The first transfer may succeed, because its target already leads. The second is acknowledged although its target
    // never becomes leader.
    breaks(MEMBERSHIP, |history| {
        let (to, leader) = (other(history), id(history.last_leader().0.0 - 1));
        ask(history, None, OperatorRequest::MoveLeader { to: leader }, vec![], Ok(vec![]));
        ask(history, None, OperatorRequest::MoveLeader { to }, vec![], Ok(vec![]));
        true
    });
}

#[test]
fn a_learner_that_stands_for_election_breaks_membership() {
    breaks_both(MEMBERSHIP, &[DURABILITY, "quorums", "availability"], |history| {
        let (leader, _) = history.last_leader();
        let leader = MemberId(id(leader.0 - 1));
        at_change(history, 3, |voters, learners| {
            voters.retain(|voter| *voter != leader);
            learners.push(leader);
        });
        // The test applies only if the leader is the last of the three members. Otherwise the conf change would affect
        // more than one member.
        leader == MemberId(id(2))
    });
}

#[test]
fn a_wrong_answer_to_an_operator_breaks_membership() {
    let told = |history: &mut History, what: OperatorRequest, peers: Vec<Peer>| {
        let mut event = history.events.last().expect("it ends").clone();
        event.event = Event::OperatorCall { change: 1, node: NodeNumber(1), what };
        history.events.push(event.clone());
        event.event = Event::OperatorReturn { change: 1, outcome: Ok(peers) };
        history.events.push(event);
    };
    let peer = |at: usize| Peer { member: id(at), name: "".into(), urls: vec!["x".into()], learner: false };
    // This answer is correct.
    let correct = |history: &mut History| {
        told(history, OperatorRequest::Update { member: id(0), urls: vec!["x".into()] }, (0..3).map(peer).collect());
    };
    breaks(MEMBERSHIP, |history| {
        correct(history);
        told(history, OperatorRequest::Remove { member: id(2) }, (0..3).map(peer).collect());
        true
    });
    breaks(MEMBERSHIP, |history| {
        correct(history);
        told(history, OperatorRequest::Remove { member: id(0) }, vec![peer(1), peer(2)]);
        true
    });
    breaks(MEMBERSHIP, |history| {
        correct(history);
        told(history, OperatorRequest::Add { url: "x".into(), learner: true }, (0..3).map(peer).collect());
        true
    });
    breaks(MEMBERSHIP, |history| {
        let mut event = history.events.last().expect("it ends").clone();
        event.event = Event::Node { node: NodeNumber(2), event: NodeEvent::Removed };
        history.events.push(event);
        true
    });
}
