//! Tests with a snapshot that arrives while its receiver is busy with something else.
use super::*;
use crate::{mvcc::KeyRange, state_machine::command::Delete};

/// Returns the input by which the member `to` receives the state of `sender`, which is one of three voters.
fn snapshot_of(sender: &Replica, to: u64) -> Input {
    let snapshot = Snapshot(Box::new(sender.state_machine().clone()));
    let term = sender.consensus.term().0;
    let mut message = eraftpb::Message { from: sender.config.id.0, to, term, ..Default::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    let metadata = message.mut_snapshot().mut_metadata();
    metadata.index = snapshot.0.applied().0;
    metadata.term = snapshot.0.applied_term().0;
    metadata.mut_conf_state().voters = vec![1, 2, 3];
    Input::Snapshot { message: Message(message), snapshot }
}

/// Lets the leader, which is member 1, commit a put that member 3 never hears of.
fn write_without_third(members: &mut [TestMember]) {
    members[0].propose(9, 10);
    exchange(&mut members[..2]);
    members[0].sent_to(3);
}

#[test]
fn a_snapshot_that_arrives_while_a_long_log_is_applied_replaces_the_state_machine() {
    let backlog = 3 * limits::STEP_WORK_MAX as u64;
    let mut ahead = Replica::new(config(2), recovered(backlog + 100));
    while ahead.unfinished().is_some() || ahead.state_machine().applied() < recovered(backlog + 100).last() {
        ahead.step(Input::InboxEmpty, &mut Vec::new());
    }
    let mut replica = Replica::new(config(1), recovered(backlog));
    replica.step(Input::InboxEmpty, &mut Vec::new());
    assert!(replica.unfinished().is_some());
    let mut out = Vec::new();
    replica.step(snapshot_of(&ahead, 1), &mut out);
    let mut batches: Vec<_> = out.extract_if(.., |output| matches!(output, Output::Persist(_))).collect();
    let Some(Output::Persist(batch)) = batches.pop() else { panic!("no batch was written") };
    assert!(batch.snapshot.is_some());
    replica.step(Input::Persisted(batch.id), &mut out);
    assert_eq!(replica.state_machine().applied(), ahead.state_machine().applied());
    replica.step(Input::InboxEmpty, &mut out);
    assert!(replica.unfinished().is_none());
}

#[test]
fn a_preview_is_dropped_if_a_snapshot_has_replaced_the_state_that_it_was_made_of() {
    let mut members = cluster(3);
    elect(&mut members, 0);
    members[0].propose(1, 10);
    exchange(&mut members);
    members[2].keeps_long_commands = true;
    members[2].replica.config.limits.step_work_max = 1;
    let deletion = Command::Delete(Delete { range: KeyRange::single("k".into()), previous: false });
    members[0].step_all([proposal_of(2, deletion)]);
    exchange(&mut members);
    let previewed = members[2].long_commands[0].preview().expect("a deletion has one");
    write_without_third(&mut members);

    let snapshot = snapshot_of(&members[0].replica, 3);
    members[2].step_all([snapshot]);
    members[2].sync(9);
    members[2].step_all([Input::Previewed(previewed)]);
    assert!(!members[2].outputs.iter().any(|output| matches!(output, Output::Preview(_))));
    assert_eq!(members[2].replica.status().revision, members[0].replica.status().revision);
}

/// raft-rs cannot read the log while a snapshot is being written.
#[test]
fn a_member_takes_over_the_leadership_only_once_its_snapshot_is_durable() {
    let mut members = cluster(3);
    elect(&mut members, 0);
    write_without_third(&mut members);
    let term = members[0].replica.consensus.term().0;
    let mut order = eraftpb::Message { from: 1, to: 3, term, ..Default::default() };
    order.set_msg_type(MessageType::MsgTimeoutNow);

    let snapshot = snapshot_of(&members[0].replica, 3);
    members[2].step_all([snapshot]);
    members[2].receive([order.clone()]);
    assert_eq!(members[2].role(), Role::Follower);
    members[2].sync(9);
    members[2].receive([order]);
    assert_eq!(members[2].role(), Role::Candidate);
}
