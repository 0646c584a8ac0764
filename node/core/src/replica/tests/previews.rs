use std::mem::take;

use super::*;
use crate::{
    mvcc::KeyRange,
    proto::etcdserverpb::PutRequest,
    replica::leases::LeaseLeader,
    state_machine::command::{Delete, Op, Txn},
    types::{Revision, StreamId, WatchId},
    watch::{Create, Filter, Payload, Request},
};

fn deletion(ticket: u64) -> Input {
    proposal_of(ticket, Command::Delete(Delete { range: KeyRange::single("k".into()), previous: false }))
}

fn grant(ticket: u64, id: i64) -> Input {
    proposal_of(ticket, Command::LeaseGrant { id: LeaseId(id), ttl: 60, ttl_min: None })
}

/// Builds a one-member cluster that has lease 1 and is in the middle of a long command. The command has ticket 1 and
/// deletes a key at revision 3. Its preview is ready.
fn previewing() -> Vec<TestMember> {
    let mut members = cluster(1);
    elect(&mut members, 0);
    run(&mut members, [proposal(0, 10), grant(9, 1)]);
    members[0].keeps_long_commands = true;
    members[0].replica.config.limits.step_work_max = 1;
    run(&mut members, [deletion(1)]);
    members[0].replica.config.limits = Limits::DEFAULT;
    let previewed = members[0].long_commands[0].preview().expect("a deletion has one");
    run(&mut members, [Input::Previewed(previewed)]);
    members
}

fn run(members: &mut [TestMember], inputs: impl IntoIterator<Item = Input>) -> Vec<Output> {
    members[0].step_all(inputs);
    exchange(members);
    take(&mut members[0].outputs)
}

fn finish(members: &mut [TestMember]) -> Vec<Output> {
    let command = members[0].long_commands.pop().expect("it has begun");
    run(members, [Input::Applied(command.apply())])
}

/// Returns `(ticket, revision)` for each answer to a write in `outputs`.
fn answers(outputs: &[Output]) -> Vec<(u64, i64)> {
    let answers = outputs.iter().filter_map(|output| match output {
        Output::Respond { ticket, answer } => Some((ticket.0, answer.revision.0)),
        _ => None,
    });
    answers.collect()
}

#[test]
fn puts_and_reads_do_not_wait_for_a_long_command() {
    let mut members = previewing();
    assert_eq!(answers(&run(&mut members, [proposal(2, 10), proposal(3, 1 << 20)])), [(2, 4), (3, 5)]);
    let ticket = Ticket(4);
    assert!(run(&mut members, [Input::Read { ticket }]).contains(&Output::ReadReady { ticket, result: Ok(()) }));
    assert_eq!(members[0].replica.status().revision, Revision(5));
    assert!(members[0].replica.status().bytes > 1 << 20, "the quota counts these puts");
    assert_eq!(answers(&finish(&mut members)), [(1, 3)]);
    assert_eq!(answers(&finish(&mut members)), [], "the large put was answered");
    assert_eq!(members[0].replica.state_machine.store.revision(), Revision(5));
}

#[test]
fn nothing_passes_a_command_that_needs_the_records_of_the_long_one() {
    let mut members = previewing();
    assert_eq!(answers(&run(&mut members, [deletion(2), proposal(3, 10)])), []);
    assert_eq!(members[0].replica.unfinished(), None);
    assert_eq!(answers(&finish(&mut members)), [(1, 3), (2, 3), (3, 4)]);
}

#[test]
fn leases_are_revoked_and_granted_again_in_a_preview() {
    let mut members = previewing();
    let revoke = proposal_of(2, Command::LeaseRevoke { id: LeaseId(1) });
    assert_eq!(answers(&run(&mut members, [revoke, grant(3, 2), grant(4, 1)])), [(2, 3), (3, 3), (4, 3)]);
    assert_eq!(answers(&finish(&mut members)), [(1, 3)]);
}

/// The long command takes longer than the first lease's TTL, and longer than five intervals between lease checkpoints.
#[test]
fn a_lease_that_is_granted_again_in_a_preview_inherits_no_deadline_and_no_checkpoint() {
    let id = LeaseId(1);
    let mut members = previewing();
    let replica = &mut members[0].replica;
    replica.config.lease_checkpoint_ms = Some(10_000);
    replica.lease_leader = LeaseLeader::new(&replica.config);
    run(&mut members, [proposal_of(2, Command::LeaseRevoke { id }), grant(3, id.0)]);
    for _ in 0..65_000 / limits::HEARTBEAT_MS {
        members[0].tick();
        exchange(&mut members);
    }
    finish(&mut members);
    assert_eq!(members[0].replica.state_machine.leases.get(id).map(|lease| lease.remaining), Some(0));
}

#[test]
fn a_large_transaction_waits_for_an_earlier_long_command_and_has_a_preview_of_its_own() {
    let put = |number: usize| PutRequest { key: number.to_string().into(), ..PutRequest::default() };
    let success = (0..=limits::STEP_WORK_MAX).map(|number| Op::Put(put(number).into())).collect();
    let large = proposal_of(2, Command::Txn(Txn { success, ..Txn::default() }));
    let mut members = previewing();
    assert_eq!(answers(&run(&mut members, [large, proposal(3, 10)])), []);
    assert_eq!(answers(&finish(&mut members)), [(1, 3)]);
    assert!(members[0].long_commands[0].has_preview());
    let previewed = members[0].long_commands[0].preview().expect("a transaction has one");
    assert_eq!(answers(&run(&mut members, [Input::Previewed(previewed)])), [(3, 5)]);
    assert_eq!(answers(&finish(&mut members)), [(2, 4)]);
    assert_eq!(members[0].replica.state_machine.store.live_keys(), limits::STEP_WORK_MAX + 2);
}

#[test]
fn a_watch_from_now_on_begins_after_the_last_answer() {
    let updates = |outputs: Vec<Output>| {
        outputs.into_iter().filter_map(|output| if let Output::Notify(update) = output { Some(update) } else { None })
    };
    let watch = |request| Input::Watch { stream: StreamId(1), request };
    let create = Create {
        id: WatchId(0),
        range: KeyRange::single("k".into()),
        start: Revision(0),
        filter: Filter::default(),
        previous: false,
        progress: false,
    };
    let mut members = previewing();
    run(&mut members, [proposal(2, 10)]);
    let early = updates(run(&mut members, [watch(Request::Create(create)), watch(Request::Progress), proposal(3, 10)]));
    assert_eq!(early.map(|update| (update.revision.0, update.payload)).collect::<Vec<_>>(), [(4, Payload::Created)]);
    let late: Vec<_> = updates(finish(&mut members)).map(|update| update.payload).collect();
    let [Payload::Events(events)] = &late[..] else { panic!("{late:?}") };
    assert!(events.iter().map(|event| event.record.modified()).eq([Revision(5)]));
}
