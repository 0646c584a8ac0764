//! Tests read index requests from followers, including followers that run etcd.
use raft::eraftpb::{Entry, Message as RaftMessage, MessageType};

use super::*;

fn request(from: u64, to: u64, context: &[u8]) -> RaftMessage {
    let mut request = RaftMessage { from, to, ..RaftMessage::default() };
    request.set_msg_type(MessageType::MsgReadIndex);
    request.entries = vec![Entry { data: context.to_vec().into(), ..Entry::default() }].into();
    request
}

/// Takes the read index responses that the leader has sent. Returns `(receiver's id, context)` for each.
fn responses(leader: &mut TestMember) -> Vec<(u64, Vec<u8>)> {
    let responses = leader.sent.extract_if(.., |message| message.msg_type == MessageType::MsgReadIndexResp);
    responses.map(|response| (response.to, response.entries[0].data.to_vec())).collect()
}

/// Confirms the leader by delivering its heartbeats to member 2, and member 2's answers back to it.
fn confirm(members: &mut [TestMember]) {
    let is_heartbeat = |message: &mut RaftMessage| message.msg_type == MessageType::MsgHeartbeat && message.to == 2;
    let heartbeats: Vec<_> = members[0].sent.extract_if(.., is_heartbeat).collect();
    members[1].receive(heartbeats);
    let answers = members[1].sent_to(1);
    members[0].receive(answers);
}

/// The context must be echoed exactly, because a follower that runs etcd ignores a response with a different context
/// and would retry for ever.
#[test]
fn a_response_has_the_context_of_its_request() {
    let mut members = cluster(3);
    elect(&mut members, 0);
    let longest = [7; limits::READ_CONTEXT_BYTES_MAX];
    members[0].receive([request(2, 1, b"8 bytes!"), request(3, 1, b""), request(2, 1, &longest)]);
    assert_eq!(responses(&mut members[0]), [], "no follower has confirmed the leader yet");
    confirm(&mut members);
    let expected = [(2, b"8 bytes!".to_vec()), (2, longest.to_vec()), (3, Vec::new())];
    assert_eq!(responses(&mut members[0]), expected);
    // A second request with the same context needs a confirmation of its own.
    members[0].receive([request(2, 1, b"8 bytes!")]);
    assert_eq!(responses(&mut members[0]), []);
    confirm(&mut members);
    assert_eq!(responses(&mut members[0]), expected[..1]);
}

#[test]
fn a_request_needs_no_heartbeats_if_it_names_the_term_and_its_sender_completes_a_quorum() {
    // Member 9 is not a voter.
    for (size, from, terms_ago, at_once) in [(3, 2, 0, true), (3, 2, 1, false), (3, 9, 0, false), (4, 2, 0, false)] {
        let mut members = cluster(size);
        elect(&mut members, 0);
        let log_term = members[0].replica.status().term.0 - terms_ago;
        members[0].receive([RaftMessage { log_term, ..request(from, 1, b"context") }]);
        let expected = at_once.then(|| (from, b"context".to_vec()));
        assert_eq!(
            responses(&mut members[0]),
            Vec::from_iter(expected),
            "{size} members, from {from}, {terms_ago} terms ago"
        );
    }
}

#[test]
fn a_sole_voter_responds_at_once() {
    let mut members = cluster(1);
    elect(&mut members, 0);
    members[0].receive([request(2, 1, b"learner"), request(2, 1, b"")]);
    assert_eq!(responses(&mut members[0]), [(2, b"learner".to_vec()), (2, Vec::new())]);
}

/// If the leader accepted the request, it would send the oversized context to all members in its heartbeats.
#[test]
fn a_request_with_too_long_a_context_is_ignored() {
    let mut members = cluster(3);
    elect(&mut members, 0);
    members[0].sent.clear();
    members[0].receive([request(2, 1, &[7; limits::READ_CONTEXT_BYTES_MAX + 1])]);
    assert!(members[0].sent.is_empty(), "{:?}", members[0].sent);
}

/// This matches etcd, which serves clients only once the cluster knows the member's name and client URLs.
#[test]
fn the_first_read_after_a_start_shows_the_name_with_which_the_member_started() {
    let mut member = cluster(1).remove(0);
    member.replica.config.name = "renamed".to_owned();
    member.step_all([Input::Read { ticket: Ticket(5) }]);
    while member.answers().is_empty() {
        member.tick();
        member.sync(1);
    }
    assert_eq!(member.answers(), [(5, Ok(()))]);
    assert_eq!(member.replica.state_machine().membership.get(MemberId(1)).expect("the member").name, "renamed");
}
