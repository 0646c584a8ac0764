use super::*;
use crate::state_machine::command::{Op, Txn};

/// A transaction with this many puts is too much work for one step, and must wait in the leader's queue.
const LONG: u16 = 2_001;

fn long_write(ticket: u64) -> Input {
    let put = |number: u16| {
        let key = number.to_be_bytes().to_vec().into();
        let (value, lease, previous, ignore_value, ignore_lease) = Default::default();
        Op::Put(Put { key, value, lease, previous, ignore_value, ignore_lease })
    };
    proposal_of(ticket, Command::Txn(Txn { success: (0..LONG).map(put).collect(), ..Txn::default() }))
}

/// Builds a cluster in which each of three members has proposed a long write. The leader, `members[0]`, has started to
/// apply the first of these writes.
fn with_three_long_writes() -> Vec<TestMember> {
    let mut members = cluster(3);
    elect(&mut members, 0);
    tick_leader(&mut members, proposals::FORWARDING_TICKS);
    members[0].keeps_long_commands = true;
    members.iter_mut().for_each(|member| member.step_all([long_write(1)]));
    exchange(&mut members);
    members
}

fn finish_applying(members: &mut [TestMember]) {
    let command = members[0].long_commands.pop().expect("a long write is being applied");
    members[0].step_all([Input::Applied(command.apply())]);
    if members[0].replica.unfinished() == Some(Work::Entries) {
        members[0].step_all([]);
    }
    exchange(members);
}

fn tick_leader(members: &mut [TestMember], ticks: u64) {
    for _ in 0..ticks {
        members[0].tick();
        exchange(members);
    }
}

#[test]
fn an_ordinary_write_waits_for_one_long_write_only() {
    let mut members = with_three_long_writes();
    members[2].propose(2, 10);
    exchange(&mut members);
    assert_eq!([&members[1], &members[2]].map(TestMember::answers), [vec![], vec![(2, Ok(()))]]);
    finish_applying(&mut members);
    finish_applying(&mut members);
    finish_applying(&mut members);
    assert!(members.iter().all(|member| member.answers().contains(&(1, Ok(())))));
}

#[test]
fn the_leader_pauses_after_a_write_that_took_long() {
    for (took, pause) in [(1, 2), (3, 4), (20, limits::LONG_WRITE_PAUSE_TICKS_MAX)] {
        let mut members = with_three_long_writes();
        tick_leader(&mut members, took);
        finish_applying(&mut members);
        tick_leader(&mut members, pause - 1);
        assert!(members[0].long_commands.is_empty(), "after {took} ticks");
        tick_leader(&mut members, 1);
        assert_eq!(members[0].long_commands.len(), 1, "after {took} ticks");
    }
}

#[test]
fn a_fast_leader_leaves_a_slow_member_its_time() {
    let mut members = with_three_long_writes();
    // The leader assumes that a slow member needs 10 ms for each of these writes.
    members[0].replica.config.heartbeat_ms = 4;
    finish_applying(&mut members);
    finish_applying(&mut members);
    tick_leader(&mut members, 1);
    assert!(members[0].long_commands.is_empty());
    tick_leader(&mut members, 1);
    assert_eq!(members[0].long_commands.len(), 1);
}

#[test]
fn queued_writes_go_on_to_the_next_leader() {
    let mut members = with_three_long_writes();
    members[0].step_all([Input::Transfer { ticket: Ticket(9), to: MemberId(2) }]);
    // Keep the new leader from finishing long commands, so that it gets the second queued write before it has applied
    // the first.
    members[1].keeps_long_commands = true;
    exchange(&mut members);
    assert_eq!(members[1].role(), Role::Leader);
    assert_eq!(members[2].answers(), [(1, Ok(()))]);
}

#[test]
fn a_write_whose_client_has_given_up_is_not_appended() {
    let mut members = with_three_long_writes();
    let last = members[0].replica.consensus.last_index();
    let timeout = members[0].replica.config.request_ticks();
    tick_leader(&mut members, timeout);
    finish_applying(&mut members);
    tick_leader(&mut members, 2 * limits::LONG_WRITE_PAUSE_TICKS_MAX);
    assert_eq!(members[0].replica.consensus.last_index(), last);
}

#[test]
fn only_so_many_writes_wait_at_the_leader() {
    let mut members = cluster(1);
    elect(&mut members, 0);
    tick_leader(&mut members, proposals::FORWARDING_TICKS);
    members[0].replica.config.limits.deferred_proposals_max = 2;
    members[0].step_all((1..=3).map(long_write));
    for _ in 0..4 {
        tick_leader(&mut members, 1);
    }
    assert_eq!(members[0].answers(), [(1, Ok(())), (2, Ok(()))]);
}
