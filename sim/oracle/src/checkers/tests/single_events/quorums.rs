//! Tests with members that act without a quorum, although nothing goes wrong.
use detcd_history::{
    Answer, Body, Event, Keys, LeaseAnswer, OpId, Outcome, Range, Request,
    node::{Digest, Index, MemberId, MessageKind, NodeEvent, RequestId, Revision},
};

use super::story::{Story, TERM, node};
use crate::checkers::tests::CONFIG;

const QUORUMS: &str = "quorums";

/// Adds a read at this member. The events that `meanwhile` adds happen during the read, which then returns revision 1.
fn read(before: Story, member: u64, meanwhile: impl FnOnce(Story) -> Story) -> Story {
    let request = Request::Range(Range::new(Keys::all()));
    let called = before.then(Event::Call {
        op: OpId(1),
        client: 0,
        node: node(member),
        request,
        token: None,
        requires_leader: false,
    });
    let answer = Answer { member, revision: 1, term: 2, body: Body::Done };
    meanwhile(called).then(Event::Return { op: OpId(1), outcome: Outcome::Ok(answer) })
}

fn confirmed_by(story: Story, voters: &[u64]) -> Story {
    story
        .messages(voters, 1, MessageKind::HeartbeatResponse, 0)
        .at(1, NodeEvent::ReadConfirmed { index: Index(1), term: TERM })
}

#[test]
fn a_read_needs_a_quorum_of_voters_after_its_call() {
    let at_leader = |count, voters: &[u64]| read(Story::of_voters(count), 1, |story| confirmed_by(story, voters));
    at_leader(1, &[]).holds(QUORUMS);
    at_leader(3, &[2]).holds(QUORUMS);
    at_leader(4, &[2, 3]).holds(QUORUMS);
    at_leader(4, &[2]).breaks(QUORUMS, "a quorum to confirm");
    at_leader(3, &[4]).breaks(QUORUMS, "a quorum to confirm");
    read(confirmed_by(Story::of_voters(3), &[2, 3]), 1, |story| confirmed_by(story, &[]))
        .breaks(QUORUMS, "after the call");
}

#[test]
fn a_follower_and_its_leader_are_a_quorum_of_three_but_not_of_five() {
    let asks = |story: Story| {
        story.messages(&[2], 1, MessageKind::ReadIndex, 0).messages(&[1], 2, MessageKind::ReadIndexResponse, 1)
    };
    read(Story::of_voters(3), 2, asks).holds(QUORUMS);
    read(Story::of_voters(5), 2, asks).breaks(QUORUMS, "a quorum to confirm");
    read(Story::of_voters(3), 2, |story| confirmed_by(story, &[2, 3])).breaks(QUORUMS, "a quorum to confirm");
}

#[test]
fn a_read_has_what_was_applied_before_although_no_client_knew_of_it() {
    let applied = NodeEvent::Applied {
        index: Index(2),
        term: TERM,
        request: RequestId(0),
        revision: Revision(2),
        digest: Digest(0),
    };
    let story = read(Story::of_voters(3).at(3, applied), 1, |story| confirmed_by(story, &[2]));
    story.breaks(QUORUMS, "revision 2 or later");
}

#[test]
fn a_renewal_needs_a_quorum_within_an_election_timeout_on_the_leaders_clock() {
    let renews = |ppm, after_ms| {
        let story = Story::of_voters(3).after_ms(1_000).then(Event::Drift { node: node(1), ppm });
        let story = confirmed_by(story, &[2]).after_ms(after_ms);
        let asked_at = story.now();
        story.then(Event::LeaseAnswer { node: node(1), lease: 7, asked_at, told: LeaseAnswer::Renewed })
    };
    renews(0, CONFIG.election_ms).holds(QUORUMS);
    renews(0, CONFIG.election_ms + 2).breaks(QUORUMS, "at most an election timeout");
    renews(-100_000, CONFIG.election_ms + 40).holds(QUORUMS);
    renews(100_000, CONFIG.election_ms - 30).breaks(QUORUMS, "at most an election timeout");
}

#[test]
fn a_commit_needs_the_acknowledgements_of_a_quorum_of_voters() {
    let commits = |from: &[u64], index| {
        Story::of_voters(4)
            .messages(from, 1, MessageKind::AppendResponse, index)
            .at(1, NodeEvent::Committed { index: Index(5) })
    };
    commits(&[2, 3], 5).holds(QUORUMS);
    commits(&[2, 3], 4).breaks(QUORUMS, "to have acknowledged");
    commits(&[2, 5], 5).breaks(QUORUMS, "to have acknowledged");
}

#[test]
fn a_repair_needs_one_hash_from_a_quorum_or_from_all_others() {
    let repairs = |count, hashes: &[u32]| {
        let told = (2..).zip(hashes).fold(Story::of_voters(count), |story, (from, hash)| {
            story.at(1, NodeEvent::HashReceived { from: MemberId(from), revision: Revision(9), hash: *hash })
        });
        told.at(1, NodeEvent::Repairing { index: Index(9), term: TERM })
    };
    repairs(2, &[7]).holds(QUORUMS);
    repairs(5, &[7, 7, 8, 7]).holds(QUORUMS);
    repairs(5, &[7, 7, 8]).breaks(QUORUMS, "the same hash");
    repairs(3, &[7]).breaks(QUORUMS, "the same hash");
}

#[test]
fn both_hashes_of_a_source_count_at_one_revision() {
    let repairs = |later: i64| {
        let hashes = [(2, 9, 7), (3, 9, 7), (2, later, 8), (4, later, 8)];
        let told = hashes.into_iter().fold(Story::of_voters(5), |story, (from, revision, hash)| {
            story.at(1, NodeEvent::HashReceived { from: MemberId(from), revision: Revision(revision), hash })
        });
        told.at(1, NodeEvent::Repairing { index: Index(9), term: TERM })
    };
    repairs(9).holds(QUORUMS);
    repairs(10).breaks(QUORUMS, "the same hash");
}
