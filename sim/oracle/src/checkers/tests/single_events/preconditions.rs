//! Tests with members that accept what they must refuse.
use detcd_history::{
    Damage, Event, OperatorRequest,
    node::{Index, MemberId, MessageKind, NodeEvent, PersistId},
};

use super::story::{Story, TERM, node};

const PRECONDITIONS: &str = "preconditions";

fn accepts(story: Story, member: u64, change: OperatorRequest, connected: &[u64]) -> Story {
    story.then(Event::Accepted { node: node(member), request: 1, change, member: 0, connected: connected.into() })
}

#[test]
fn a_removal_needs_a_connected_quorum_of_the_voters_that_remain() {
    let removes =
        |count, connected| accepts(Story::of_voters(count), 1, OperatorRequest::Remove { member: 2 }, connected);
    removes(3, &[3]).holds(PRECONDITIONS);
    removes(5, &[3, 4]).holds(PRECONDITIONS);
    removes(5, &[2, 3]).breaks(PRECONDITIONS, "a refusal");
    removes(3, &[2, 4]).breaks(PRECONDITIONS, "a refusal");
}

#[test]
fn a_new_voter_is_not_needed_for_the_quorum() {
    let add = || OperatorRequest::Add { url: "http://n9".into(), learner: false };
    accepts(Story::of_voters(3), 1, add(), &[2, 3]).holds(PRECONDITIONS);
    accepts(Story::of_voters(3), 1, add(), &[2]).breaks(PRECONDITIONS, "a refusal");
}

#[test]
fn only_the_leader_promotes_and_only_a_learner_that_has_caught_up() {
    let promotes = |member, acknowledged| {
        let persist = PersistId(1);
        let last = Some((Index(100), TERM));
        let written = NodeEvent::PersistStarted {
            persist,
            term: TERM,
            vote: Some(MemberId(1)),
            commit: Index(1),
            last,
            snapshot: None,
        };
        let story = Story::of_voters(3).at(1, written).at(1, NodeEvent::Persisted { persist });
        let story = story.messages(&[4], 1, MessageKind::AppendResponse, acknowledged);
        accepts(story, member, OperatorRequest::Promote { member: 4 }, &[2, 3, 4])
    };
    promotes(1, 90).holds(PRECONDITIONS);
    promotes(1, 89).breaks(PRECONDITIONS, "90 %");
    promotes(2, 100).breaks(PRECONDITIONS, "a leader");
}

#[test]
fn a_member_with_a_wrong_directory_hears_nothing_from_those_that_can_tell() {
    let wrong = Story::of_voters(3).then(Event::WrongDirectory { node: node(3), known_to: [1].into() });
    wrong.clone().messages(&[2], 3, MessageKind::PreVote, 0).holds(PRECONDITIONS);
    wrong.clone().messages(&[1], 3, MessageKind::Heartbeat, 0).breaks(PRECONDITIONS, "no message from 1");
    let forgotten = wrong.then(Event::Tampered { node: node(1), damage: Damage::Replaced });
    forgotten.messages(&[1], 3, MessageKind::Heartbeat, 0).holds(PRECONDITIONS);
}
