//! Tests with members that leave out a step of a stop, or hand over to the wrong member.
use detcd_history::{
    Event, OperatorError, OperatorRequest,
    node::{Digest, Index, MemberId, MessageKind, NodeEvent, RequestId, Revision, Role, Term},
};

use super::story::{Story, TERM, node};

const HANDOVERS: &str = "handovers";

fn fault(story: Story) -> Story {
    story.then(Event::Fault { fault: "a fault".into(), on: true, is_harmless: false })
}

fn asked_to_stop(story: Story, member: u64) -> Story {
    fault(story).then(Event::AskedToStop { node: node(member) })
}

fn transfers(story: Story, to: u64) -> Story {
    story.at(1, NodeEvent::LeaderTransferStarted { to: MemberId(to) })
}

fn exits(story: Story, member: u64) -> Story {
    story.at(member, NodeEvent::Stopped { reason: "asked to".into() })
}

fn applied(index: u64, request: u64) -> NodeEvent {
    let request = RequestId(request);
    NodeEvent::Applied { index: Index(index), term: TERM, request, revision: Revision(1), digest: Digest(0) }
}

#[test]
fn a_leader_has_a_successor_before_it_exits() {
    let asked = asked_to_stop(Story::of_quiet_voters(3), 1);
    let follows = NodeEvent::RoleChanged { role: Role::Follower, term: Term(3), leader: Some(MemberId(2)) };
    exits(transfers(asked.clone(), 2).at(1, follows), 1).holds(HANDOVERS);
    exits(asked.clone(), 1).breaks(HANDOVERS, "a transfer");
    exits(transfers(asked.clone(), 2), 1).breaks(HANDOVERS, "a successor");
    asked.clone().after_ms(201).at(1, NodeEvent::Serving).breaks(HANDOVERS, "its exit within 200 ms");
    exits(fault(transfers(asked, 2).after_ms(1)), 1).holds(HANDOVERS);
}

#[test]
fn the_successor_is_a_voter_that_answers_and_has_the_longest_log() {
    let answers = |story: Story, from, index| story.messages(&[from], 1, MessageKind::AppendResponse, index);
    let picks = |story, to| transfers(asked_to_stop(story, 1), to);
    let both = answers(answers(Story::of_quiet_voters(3), 2, 7), 3, 8);
    picks(both.clone(), 3).holds(HANDOVERS);
    picks(both.clone(), 4).breaks(HANDOVERS, "another voter");
    picks(both.clone(), 2).breaks(HANDOVERS, "the longest log");
    picks(answers(both.after_ms(400), 2, 8), 3).breaks(HANDOVERS, "a voter that answers");
}

#[test]
fn a_silent_voter_is_passed_over_whichever_faults_are_active() {
    let answers = fault(Story::of_quiet_voters(3)).messages(&[2], 1, MessageKind::AppendResponse, 7).ticks(1, 1);
    transfers(answers.clone(), 2).holds(HANDOVERS);
    transfers(answers.clone(), 3).breaks(HANDOVERS, "a voter that answers");
    let what = OperatorRequest::MoveLeader { to: 3 };
    transfers(answers.then(Event::OperatorCall { change: 1, node: node(1), what }), 3).holds(HANDOVERS);
}

#[test]
fn the_last_snapshot_has_every_entry_that_was_committed() {
    let asked = asked_to_stop(Story::of_quiet_voters(3).at(1, NodeEvent::Committed { index: Index(2) }), 2);
    exits(asked.clone(), 2).breaks(HANDOVERS, "all that was committed");
    let caught_up = asked.at(2, applied(2, 0));
    exits(caught_up.clone(), 2).breaks(HANDOVERS, "a last snapshot");
    exits(caught_up.at(2, NodeEvent::CheckpointDone { index: Index(2) }), 2).holds(HANDOVERS);
}

#[test]
fn a_leader_tries_a_transfer_before_it_removes_itself() {
    let removes = |story: Story, member| {
        let change = OperatorRequest::Remove { member };
        let voters = [1, 2, 3].into_iter().filter(|voter| *voter != member).map(MemberId).collect();
        let accepted = story.then(Event::Accepted { node: node(2), request: 9, change, member, connected: [].into() });
        let changed = NodeEvent::ConfChangeApplied { index: Index(2), voters, learners: Vec::new(), valid: true };
        accepted.at(1, applied(2, 9)).at(1, changed)
    };
    removes(Story::of_quiet_voters(3), 3).holds(HANDOVERS);
    removes(transfers(Story::of_quiet_voters(3), 2), 1).holds(HANDOVERS);
    removes(Story::of_quiet_voters(3), 1).breaks(HANDOVERS, "transfer leadership first");
}

#[test]
fn a_transfer_to_a_healthy_voter_does_not_time_out() {
    let what = OperatorRequest::MoveLeader { to: 2 };
    let asked = fault(Story::of_quiet_voters(3)).then(Event::OperatorCall { change: 1, node: node(1), what });
    let returns = |outcome| asked.clone().then(Event::OperatorReturn { change: 1, outcome });
    returns(Ok(Vec::new())).holds(HANDOVERS);
    returns(Err(OperatorError { definite: false, why: "timed out".into() })).breaks(HANDOVERS, "to succeed");
}
