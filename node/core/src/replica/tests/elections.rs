//! Elections without pre-votes.
use super::*;

/// Lets member 2 request member 1's vote before each tick, each time in a new term. The arguments describe the last
/// entry in member 2's log. Returns whether member 1 still campaigns within two election timeouts.
fn campaigns_beside_a_candidate(last_index: u64, last_term: u64) -> bool {
    let mut member = cluster(3).remove(0);
    let initial_members: Vec<_> = (1..=3).map(initial_member).collect();
    member.replica = Replica::new(Config { pre_vote: false, ..config(1) }, bootstrap_log(&initial_members));
    (0..2 * limits::ELECTION_MS / limits::HEARTBEAT_MS).any(|_| {
        let term = member.replica.status().term.0 + 1;
        let mut request =
            eraftpb::Message { to: 1, from: 2, term, index: last_index, log_term: last_term, ..Default::default() };
        request.set_msg_type(MessageType::MsgRequestVote);
        member.receive([request]);
        assert_eq!(member.replica.status().term.0, term);
        member.sync(1);
        member.tick();
        member.role() == Role::Candidate
    })
}

#[test]
fn only_a_granted_vote_restarts_the_election_timer() {
    assert!(campaigns_beside_a_candidate(1, 1), "this log is too short");
    assert!(!campaigns_beside_a_candidate(100, 1));
}

fn ticks_until_candidate(member: &mut TestMember) -> usize {
    let campaigns = |_: &usize| {
        member.tick();
        member.role() == Role::Candidate
    };
    (1..100).find(campaigns).expect("it campaigns")
}

/// Returns the number of ticks until member `id` of a two-member cluster campaigns again, after the other member has
/// refused to vote for it.
fn ticks_after_a_split_vote(id: u64, seed: u64) -> usize {
    let mut member = cluster(2).remove(0);
    let initial_members: Vec<_> = (1..=2).map(initial_member).collect();
    member.replica = Replica::new(Config { pre_vote: false, seed, ..config(id) }, bootstrap_log(&initial_members));
    ticks_until_candidate(&mut member);
    member.sync(1);
    let term = member.replica.status().term.0;
    let mut refusal = eraftpb::Message { to: id, from: 3 - id, term, reject: true, ..Default::default() };
    refusal.set_msg_type(MessageType::MsgRequestVoteResponse);
    member.receive([refusal]);
    assert_eq!(member.role(), Role::Follower);
    ticks_until_candidate(&mut member)
}

#[test]
fn candidates_that_have_refused_each_other_do_not_campaign_together_again() {
    for seed in 0..100 {
        assert_ne!(ticks_after_a_split_vote(1, seed), ticks_after_a_split_vote(2, seed), "seed {seed}");
    }
}
