use super::*;

const LEASE: LeaseId = LeaseId(1);

fn renewal(ticket: u64, received: u64) -> Input {
    Input::Lease(LeaseRequest { ticket: Ticket(ticket), id: LEASE, renews: true, received: Millis(received) })
}

/// The lease has a TTL of two seconds, and a renewal arrives after one second. The renewal has to wait for a long
/// command that takes three seconds.
#[test]
fn a_lease_does_not_expire_while_its_renewal_waits_for_a_long_command() {
    let mut members = cluster(1);
    elect(&mut members, 0);
    members[0].step_all([proposal_of(1, Command::LeaseGrant { id: LEASE, ttl: 2, ttl_min: None })]);
    exchange(&mut members);
    members[0].keeps_long_commands = true;
    members[0].replica.config.limits.step_work_max = 1;
    members[0].propose(2, 10_000);
    members[0].sync(9);
    for tick in 0..30 {
        if tick == 10 {
            let now = members[0].now;
            members[0].step_all([renewal(3, now)]);
        }
        members[0].tick();
        members[0].sync(9);
    }
    let command = members[0].long_commands.pop().expect("the put is long");
    members[0].step_all([Input::Applied(command.apply())]);
    exchange(&mut members);
    members[0].tick();
    exchange(&mut members);
    assert_eq!(members[0].answers(), [(1, Ok(())), (2, Ok(())), (3, Ok(()))]);
    assert!(members[0].replica.state_machine.leases.get(LEASE).is_some());
}

/// The first lease expires after 25 ticks. Around that time the leader receives a revocation and a new grant of the
/// same id, which are committed two ticks later.
#[test]
fn a_lease_that_is_granted_again_does_not_end_at_the_deadline_of_the_earlier_one() {
    let grant = |ticket| proposal_of(ticket, Command::LeaseGrant { id: LEASE, ttl: 2, ttl_min: None });
    for ticks in 20..30 {
        let mut members = cluster(3);
        elect(&mut members, 0);
        let wait = |members: &mut [TestMember], ticks| {
            exchange(members);
            for _ in 0..ticks {
                members[0].tick();
                exchange(members);
            }
            members[0].replica.state_machine.leases.get(LEASE).is_some()
        };
        members[0].step_all([grant(1)]);
        wait(&mut members, ticks);
        members[1].step_all([proposal_of(2, Command::LeaseRevoke { id: LEASE }), grant(3)]);
        let forwarded = members[1].sent_to(1).into_iter().map(|message| Input::Message(Message(message)));
        members[0].now += limits::HEARTBEAT_MS;
        let tick = Input::Tick { now: Millis(members[0].now) };
        members[0].step_all(forwarded.chain([tick]));
        members[0].tick();
        assert!(wait(&mut members, 20), "granted again after {ticks} ticks, it lives for its time");
        assert!(!wait(&mut members, 10), "and then it expires");
    }
}

/// The renewal must first remove the lease's checkpoint, but uncommitted entries leave no room in the log for that.
/// Once they are committed, the renewal must be answered without waiting for a tick.
#[test]
fn a_renewal_that_waits_for_room_in_the_log_is_answered_once_there_is_some() {
    let mut members = cluster(1);
    elect(&mut members, 0);
    members[0].step_all([proposal_of(1, Command::LeaseGrant { id: LEASE, ttl: 20, ttl_min: None })]);
    exchange(&mut members);
    members[0].step_all([proposal_of(2, Command::LeaseCheckpoint { remaining: vec![(LEASE, 10)] })]);
    exchange(&mut members);
    members[0].tick();
    exchange(&mut members);
    let puts = UNCOMMITTED_BYTES_MAX / 1_000_000 + 1;
    (0..puts).for_each(|number| members[0].propose(10 + number, 1_000_000));
    let now = members[0].now;
    members[0].step_all([renewal(3, now)]);
    assert!(!members[0].answers().contains(&(3, Ok(()))));
    exchange(&mut members);
    assert!(members[0].answers().contains(&(3, Ok(()))));
}

fn question(ticket: u64, received: u64) -> Input {
    Input::Lease(LeaseRequest { ticket: Ticket(ticket), id: LEASE, renews: false, received: Millis(received) })
}

/// The rejection must be immediate, so that the caller can ask the next leader in time.
#[test]
fn a_member_that_does_not_lead_rejects_requests_about_leases_at_once() {
    let mut members = cluster(3);
    elect(&mut members, 0);
    members[0].step_all([proposal_of(1, Command::LeaseGrant { id: LEASE, ttl: 60, ttl_min: None })]);
    exchange(&mut members);
    let rejected = |tickets: &[u64]| Vec::from_iter(tickets.iter().map(|at| (*at, Err(RequestError::NotLeader))));
    members[1].step_all([renewal(2, 0), question(3, 0)]);
    assert_eq!(members[1].answers(), rejected(&[2, 3]), "a follower");

    // These requests arrive long after a quorum last confirmed the leader, so they wait for a new confirmation.
    members[0].outputs.clear();
    let later = members[0].now + 10 * limits::ELECTION_MS;
    members[0].step_all([renewal(4, later), question(5, later)]);
    assert_eq!(members[0].answers(), []);
    elect(&mut members[1..], 0);
    members[1].tick();
    let heartbeats = members[1].sent_to(1).into_iter().map(|message| Input::Message(Message(message)));
    let now = members[0].now;
    members[0].step_all(heartbeats.chain([renewal(6, now), question(7, now)]));
    let mut answers = members[0].answers();
    answers.sort_by_key(|(ticket, _)| *ticket);
    assert_eq!(answers, rejected(&[4, 5, 6, 7]), "a leader that was deposed in this step");
}
