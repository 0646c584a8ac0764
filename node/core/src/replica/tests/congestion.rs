//! Tests a leader that receives more forwarded proposals from a follower than its limit on uncommitted entries allows.
use super::*;

#[test]
fn leases_expire_and_clients_of_the_leader_are_served() {
    let mut members = cluster(2);
    // This limit allows one uncommitted entry at a time.
    let limits = Limits { uncommitted_bytes_max: 1, ..Limits::DEFAULT };
    members[0].replica = Replica::new(Config { limits, ..config(1) }, bootstrap_log(&[1, 2].map(initial_member)));
    elect(&mut members, 0);
    members[0].step_all([proposal_of(1, Command::LeaseGrant { id: LeaseId(1), ttl: 2, ttl_min: None })]);
    exchange(&mut members);
    let [leader, follower] = &mut members[..] else { unreachable!("there are two members") };
    for round in 0..40 {
        follower.propose(2 * round, 10);
        follower.propose(2 * round + 1, 10);
        leader.receive(follower.sent_to(1));
        assert!(leader.replica.consensus.is_congested());
        if round == 5 {
            leader.propose(2, 10);
        }
        leader.tick();
        leader.sync(usize::MAX);
        follower.receive(leader.sent_to(2));
        follower.sync(usize::MAX);
    }
    assert!(leader.replica.state_machine.leases.is_empty());
    assert_eq!(leader.answers(), [(1, Ok(())), (2, Ok(()))]);
}
