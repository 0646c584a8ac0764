//! Replica tests. Messages are delivered and disk writes complete only when a test says so.
use raft::eraftpb::{self, MessageType};

use super::*;
use crate::{
    consensus::LogConflict,
    format::wal::HardState,
    limits::{APPEND_BYTES_MAX, Limits, PENDING_WRITES_BYTES_MAX, UNCOMMITTED_BYTES_MAX},
    replica::test_driver::{BatchDisk, carry_out, conf_change, config, initial_member, proposal_of, put},
    state_machine::{
        command::Put,
        membership::{ConfChange, ConfChangeError, Member},
    },
    types::{Index, LeaseId, Term},
};

mod congestion;
mod elections;
mod leader_queue;
mod leases;
mod long_commands;
mod previews;
mod read_index;
mod snapshots;
mod untrusted;

pub(super) struct TestMember {
    pub replica: Replica,
    now: u64,
    /// Messages that were sent and not delivered yet.
    pub sent: Vec<eraftpb::Message>,
    disk: BatchDisk,
    /// All other outputs that [`carry_out`] has returned.
    pub outputs: Vec<Output>,
    /// Whether long commands are kept in `long_commands`. Otherwise they are applied at once.
    keeps_long_commands: bool,
    long_commands: Vec<LongCommand>,
}

/// The members 1 to `count` of a new cluster. Member 1 is at position 0.
pub(super) fn cluster(count: u64) -> Vec<TestMember> {
    let initial_members: Vec<_> = (1..=count).map(initial_member).collect();
    let log = bootstrap_log(&initial_members);
    let start = |id| TestMember {
        replica: Replica::new(config(id), log.clone()),
        now: 0,
        sent: Vec::new(),
        disk: BatchDisk::new(log.clone()),
        outputs: Vec::new(),
        keeps_long_commands: false,
        long_commands: Vec::new(),
    };
    (1..=count).map(start).collect()
}

impl TestMember {
    /// Steps the replica with these inputs and [`Input::InboxEmpty`].
    pub fn step_all(&mut self, inputs: impl IntoIterator<Item = Input>) {
        let mut out = Vec::new();
        for input in inputs.into_iter().chain([Input::InboxEmpty]) {
            if !self.replica.has_ended {
                if let Input::Snapshot { snapshot, .. } = &input {
                    self.disk.receive(snapshot);
                }
                self.replica.step(input, &mut out);
            }
        }
        for output in out {
            match carry_out(output, &mut self.disk) {
                Some(Output::Send(message)) => self.sent.push(message.0),
                Some(Output::Apply(command)) if self.keeps_long_commands => self.long_commands.push(command),
                Some(Output::Apply(command)) => self.step_all([Input::Applied(command.apply())]),
                other => self.outputs.extend(other),
            }
        }
    }

    pub fn tick(&mut self) {
        self.now += limits::HEARTBEAT_MS;
        self.step_all([Input::Tick { now: Millis(self.now) }]);
    }

    /// Completes pending disk writes in order, until `count` batches with `sync` have become durable.
    fn sync(&mut self, count: usize) {
        for _ in 0..count {
            let Some(persisted) = self.disk.sync(1) else { return };
            self.step_all([persisted]);
        }
    }

    fn receive(&mut self, messages: impl IntoIterator<Item = eraftpb::Message>) {
        self.step_all(messages.into_iter().map(|message| Input::Message(Message(message))));
    }

    fn propose(&mut self, ticket: u64, bytes: usize) {
        self.step_all([proposal(ticket, bytes)]);
    }

    /// Removes and returns the undelivered messages that are addressed to the member `to`.
    fn sent_to(&mut self, to: u64) -> Vec<eraftpb::Message> {
        self.sent.extract_if(.., |message| message.to == to).collect()
    }

    fn role(&self) -> Role {
        self.replica.consensus.role()
    }

    /// The highest commit index in all messages that were sent.
    fn sent_commit(&self) -> u64 {
        self.sent.iter().map(|message| message.commit).max().unwrap_or(0)
    }

    fn written_bytes(&self) -> u64 {
        self.disk.pending().flat_map(|batch| &batch.entries).map(|entry| entry.data.len() as u64).sum()
    }

    /// Returns `(ticket, result)` for each request that has been answered.
    fn answers(&self) -> Vec<(u64, Result<(), RequestError>)> {
        let answers = self.outputs.iter().filter_map(|output| match output {
            Output::Respond { ticket, answer } => Some((ticket.0, answer.result.clone().map(|_| ()))),
            Output::ReadReady { ticket, result } => Some((ticket.0, *result)),
            _ => None,
        });
        answers.collect()
    }
}

fn proposal(ticket: u64, bytes: usize) -> Input {
    proposal_of(ticket, put("k".into(), vec![7; bytes].into()))
}

fn removal(ticket: u64, id: u64) -> Input {
    conf_change(ticket, ConfChange::Remove(MemberId(id)), &[1, 2, 3])
}

/// Delivers all messages among these members and makes all their batches durable, until nothing is left to do.
pub(super) fn exchange(members: &mut [TestMember]) {
    loop {
        let mut messages = Vec::new();
        for member in members.iter_mut() {
            member.sync(usize::MAX);
            messages.append(&mut member.sent);
        }
        if messages.is_empty() && members.iter().all(|member| member.disk.awaited().next().is_none()) {
            return;
        }
        for message in messages {
            let to = members.iter_mut().find(|member| member.replica.config.id.0 == message.to);
            to.into_iter().for_each(|member| member.receive([message.clone()]));
        }
    }
}

/// Ticks until `members[at]` is the leader. Any other member that is elected transfers its leadership there.
fn elect(members: &mut [TestMember], at: usize) {
    let to = members[at].replica.config.id;
    while members[at].role() != Role::Leader {
        for member in members.iter_mut() {
            match member.role() {
                Role::Leader => member.step_all([Input::Transfer { ticket: Ticket(0), to }]),
                _ => member.tick(),
            }
        }
        exchange(members);
    }
    members[at].tick();
    exchange(members);
    members.iter_mut().for_each(|member| member.outputs.clear());
}

#[test]
fn a_deposed_leader_with_many_uncommitted_entries_forwards_proposals() {
    let mut members = cluster(3);
    elect(&mut members, 0);
    for ticket in 0..=UNCOMMITTED_BYTES_MAX / 1_500_000 {
        members[0].propose(ticket, 1_500_000);
        members[0].sent.clear();
    }
    assert!(!members[0].replica.consensus.can_propose());
    elect(&mut members[1..], 0);
    members[1].tick();
    let heartbeats = members[1].sent_to(1);
    members[0].receive(heartbeats);
    assert_eq!(members[0].role(), Role::Follower);
    members[0].sync(usize::MAX);
    members[0].sent.clear();
    members[0].propose(1_000, 10);
    let forwarded = members[0].sent_to(2);
    assert!(forwarded.iter().any(|message| message.msg_type == MessageType::MsgPropose), "{forwarded:?}");
}

/// The put before the conf change has more bytes than are applied in one ready.
#[test]
fn a_leader_sends_the_commit_of_a_conf_change_once_it_is_durable() {
    let mut members = cluster(2);
    elect(&mut members, 0);
    members[0].step_all([proposal(1, 1_200_000), removal(2, 2)]);
    members[0].sync(9);
    let change = members[0].replica.consensus.last_index().0;
    let appends = members[0].sent_to(2);
    members[1].receive(appends);
    members[1].sync(9);
    let acknowledged = members[1].sent_to(1);
    members[0].receive(acknowledged);
    assert_eq!(members[0].replica.consensus.committed(), Index(change));
    assert!(members[0].sent_commit() < change, "{:?}", members[0].sent);
    members[0].sync(1);
    assert_eq!(members[0].sent_commit(), change);
}

#[test]
fn a_leader_with_a_slow_disk_withholds_the_commit_of_a_conf_change() {
    let mut members = cluster(3);
    elect(&mut members, 0);
    members[0].step_all([removal(1, 3)]);
    let change = members[0].replica.consensus.last_index().0;
    for at in [1, 2] {
        let appends = members[0].sent_to(at as u64 + 1);
        members[at].receive(appends);
        members[at].sync(9);
        let acknowledged = members[at].sent_to(1);
        // Deliver the acknowledgements together with a new proposal, which gives the leader more to write.
        let inputs = acknowledged.into_iter().map(|message| Input::Message(Message(message)));
        members[0].step_all(inputs.chain([proposal(9 + at as u64, 10)]));
    }
    assert_eq!(members[0].replica.consensus.committed(), Index(change));
    assert!(members[0].sent_commit() < change, "{:?}", members[0].sent);
    // The entry becomes durable and is applied. Its commit is not durable yet.
    while members[0].replica.state_machine.applied() < Index(change) {
        assert!(members[0].sent_commit() < change);
        members[0].sync(1);
    }
    let commit_is_durable = |member: &TestMember| !member.disk.pending().any(|batch| batch.hard_state.is_some());
    while !commit_is_durable(&members[0]) {
        assert_eq!((members[0].sent_commit() >= change, members[0].answers()), (false, vec![]));
        members[0].sync(1);
    }
    assert_eq!(members[0].answers(), [(1, Ok(()))]);
    assert!(members[0].sent_commit() >= change);
}

/// The request to remove member 2 comes while member 2 is disconnected for a moment and member 3 is down. Without
/// member 2 there would be no quorum.
#[test]
fn a_member_is_not_removed_in_the_moment_in_which_its_connection_is_replaced() {
    let mut members = cluster(3);
    elect(&mut members, 0);
    let unsafe_removal = conf_change(1, ConfChange::Remove(MemberId(2)), &[]);
    let removal_of_a_dead_member = conf_change(2, ConfChange::Remove(MemberId(3)), &[2]);
    members[0].step_all([unsafe_removal, removal_of_a_dead_member]);
    exchange(&mut members);
    assert_eq!(members[0].answers(), [(1, Err(RequestError::UnhealthyCluster)), (2, Ok(()))]);
}

#[test]
fn a_follower_whose_disk_hangs_accepts_a_limited_number_of_bytes() {
    let mut members = cluster(3);
    elect(&mut members, 0);
    let last = members[1].replica.consensus.last_index().0;
    let term = members[0].replica.consensus.term().0;
    let append = |index: u64| {
        let data: bytes::Bytes = vec![7; APPEND_BYTES_MAX as usize].into();
        let entry = eraftpb::Entry { index: index + 1, term, data, ..Default::default() };
        let mut message = eraftpb::Message { to: 2, from: 1, term, index, log_term: term, ..Default::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.mut_entries().push(entry);
        message
    };
    let many = 2 * PENDING_WRITES_BYTES_MAX / APPEND_BYTES_MAX;
    (last..last + many).for_each(|index| members[1].receive([append(index)]));
    let accepted = members[1].written_bytes();
    assert!(
        (PENDING_WRITES_BYTES_MAX / 2..PENDING_WRITES_BYTES_MAX + 2 * APPEND_BYTES_MAX).contains(&accepted),
        "{accepted} bytes"
    );
    // Once its disk has completed the pending writes, the follower accepts entries again.
    members[1].sync(usize::MAX);
    let next = members[1].replica.consensus.last_index().0;
    members[1].receive((next..next + many).map(append));
    let accepted = members[1].written_bytes();
    assert!(
        (PENDING_WRITES_BYTES_MAX / 2..PENDING_WRITES_BYTES_MAX + 2 * APPEND_BYTES_MAX).contains(&accepted),
        "in one iteration: {accepted} bytes"
    );
}

#[test]
fn a_leader_accepts_a_limited_number_of_forwarded_bytes() {
    let mut members = cluster(3);
    elect(&mut members, 0);
    let forwarded = |ticket: u64| {
        let Input::Propose(proposal) = proposal(ticket, 1 << 20) else { unreachable!() };
        let data = proposal.command.with_header(RequestId(ticket).into());
        let mut message = eraftpb::Message { to: 1, from: 2, ..Default::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.mut_entries().push(Entry { data, ..Entry::default() });
        message
    };
    let many = 3 * (UNCOMMITTED_BYTES_MAX >> 20);
    (1..=many).for_each(|ticket| {
        members[0].receive([forwarded(ticket)]);
        members[0].sent.clear();
    });
    let accepted = members[0].written_bytes();
    assert!(accepted <= UNCOMMITTED_BYTES_MAX + (2 << 20), "{accepted} bytes");
    // The deferred proposals are appended once the earlier ones are committed. Those that exceeded the limit on
    // deferred proposals are lost.
    members[0].replica.consensus.report_unreachable(MemberId(2));
    (0..40).for_each(|_| {
        members[0].tick();
        exchange(&mut members[..2]);
    });
    let applied = members[0].replica.state_machine.store.revision().0 as u64 - 1;
    let expected = UNCOMMITTED_BYTES_MAX >> 19;
    assert!((expected - 4..=expected + 2).contains(&applied), "{applied} puts");
}

#[test]
fn a_member_without_a_leader_queues_a_limited_number_of_bytes() {
    let mut members = cluster(3);
    (0..100).for_each(|ticket| members[0].propose(ticket, 1_500_000));
    let rejected: Vec<_> = members[0].answers();
    let queued = 100 - rejected.len();
    assert_eq!(
        rejected,
        (queued as u64..100).map(|ticket| (ticket, Err(RequestError::TooManyRequests))).collect::<Vec<_>>()
    );
    assert!(
        queued * 1_500_000 <= limits::PENDING_PROPOSALS_BYTES_MAX + 1_500_000 && queued > 30,
        "{queued} are queued"
    );
    // Once there is a leader, the queued proposals are forwarded in messages small enough for a peer stream.
    elect(&mut members[1..], 0);
    members[1].tick();
    let heartbeats = members[1].sent_to(1);
    members[0].receive(heartbeats);
    members[0].sync(usize::MAX);
    let forwarded = members[0].sent_to(2);
    let largest = forwarded.iter().map(|message| Message(message.clone()).encoded_len()).max();
    assert!(largest.is_some_and(|bytes| bytes < 3 << 20), "{largest:?} bytes");
}

#[test]
fn entries_after_a_long_command_take_a_limited_amount_of_memory() {
    let mut member = cluster(1).remove(0);
    elect(std::slice::from_mut(&mut member), 0);
    let log_bytes_max = 20 << 20;
    member.replica.config.limits.log_bytes_max = log_bytes_max;
    // A large value is applied on another thread. Nothing else is applied meanwhile.
    let (mut out, mut answers, mut command) = (Vec::new(), Vec::new(), None);
    for ticket in 0..100 {
        for input in [proposal(ticket, 1_000_000), Input::InboxEmpty] {
            member.replica.step(input, &mut out);
        }
        while let Some(output) = out.pop() {
            match output {
                Output::Persist(batch) => member.replica.step(Input::Persisted(batch.id), &mut out),
                Output::Apply(long) => command = Some(long),
                Output::Respond { answer, .. } => answers.push(answer.result.map(|_| ())),
                _ => {}
            }
        }
    }
    assert!(command.is_some());
    assert!(member.replica.consensus.log_bytes() < log_bytes_max + 2_000_000);
    assert!(answers.len() > 70 && answers.iter().all(|answer| *answer == Err(RequestError::TooManyRequests)));
}

#[test]
fn a_member_without_a_leader_queues_a_limited_number_of_reads() {
    let mut members = cluster(3);
    let count = limits::PENDING_READS_MAX as u64 + 2;
    members[0].step_all((0..count).map(|ticket| Input::Read { ticket: Ticket(ticket) }));
    let rejected = |ticket| (ticket, Err(RequestError::TooManyRequests));
    assert_eq!(members[0].answers(), [rejected(count - 2), rejected(count - 1)]);
}

/// Builds the recovered state of a member whose log has `entries` committed entries after the bootstrap entries. The
/// cluster has three members, so that this member cannot win an election by itself.
fn recovered(entries: u64) -> Recovered {
    let initial_members = [1, 2, 3].map(initial_member);
    let mut recovered = bootstrap_log(&initial_members);
    let last = recovered.last().0 + entries;
    let command = Command::MemberAttributes { member: MemberId(2), name: "n".repeat(300), client_urls: Vec::new() };
    let data = command.encode().with_header(RequestId(7).into());
    let entry = |index| eraftpb::Entry { index, term: 1, data: data.clone(), ..eraftpb::Entry::default() };
    let more = (recovered.last().0 + 1..=last).map(entry);
    recovered.entries.extend(more);
    recovered.hard_state = HardState { term: Term(1), vote: None, commit: Index(last) };
    recovered
}

#[test]
fn a_long_log_is_applied_in_several_steps() {
    let recovered = recovered(3 * limits::STEP_WORK_MAX as u64);
    let last = recovered.last();
    let (mut replica, mut steps) = (Replica::new(config(1), recovered), 0);
    loop {
        let mut out = Vec::new();
        replica.step(Input::InboxEmpty, &mut out);
        assert!(out.len() < 2 * limits::STEP_WORK_MAX, "{} outputs at once", out.len());
        steps += 1;
        if replica.unfinished().is_none() {
            break;
        }
    }
    assert_eq!(replica.state_machine().applied(), last);
    assert!(steps >= 3, "{steps} steps");
}

/// Starts member `id` from these files, and returns the ids of the members that it then knows.
fn members_after_start(id: u64, files: &Recovered) -> Vec<u64> {
    let mut replica = Replica::new(config(id), files.clone());
    replica.step(Input::InboxEmpty, &mut Vec::new());
    assert_eq!(replica.state_machine().applied(), files.last());
    replica.state_machine().membership.members().map(|member| member.id.0).collect()
}

#[test]
fn a_member_that_removes_the_others_goes_on_alone_and_keeps_its_log() {
    let mut files = recovered(5);
    // Lower the commit index on disk, as if this member had not yet learned that its last entry is committed.
    files.hard_state.commit = Index(files.hard_state.commit.0 - 1);
    let (before, last) = (files.clone(), files.last());
    let batches = files.remove_others(MemberId(1), 1).unwrap();
    assert_eq!((batches.len(), files.last()), (3, Index(last.0 + 2)));
    assert_eq!(members_after_start(1, &files), [1]);
    // A second start with `--force-new-cluster` changes nothing.
    assert_eq!(files.remove_others(MemberId(1), 1), Ok(Vec::new()));
    assert_eq!(files.remove_others(MemberId(2), 1), Err(ConfChangeError::Unknown(MemberId(2))));

    // The member loses power while it writes these batches. The next start completes the removal of the others.
    for written in 0..=batches.len() {
        for is_torn in [false, true] {
            let mut files = before.clone();
            for batch in &batches[..written] {
                files.entries.extend(batch.entries.iter().cloned());
                files.hard_state = batch.hard_state.unwrap();
            }
            if is_torn && let Some(batch) = batches.get(written) {
                files.entries.extend(batch.entries.iter().cloned());
            }
            files.remove_others(MemberId(1), 1).unwrap();
            assert_eq!(members_after_start(1, &files), [1], "after {written} batches");
        }
    }
}

#[test]
fn an_uncommitted_removal_does_not_keep_a_member_from_removing_the_others() {
    for removed in [1, 2] {
        let mut files = recovered(0);
        let entry = conf_change_entry::encode(ConfChange::Remove(MemberId(removed)), RequestId(0));
        files.entries.push(Entry { term: 1, index: files.last().0 + 1, ..entry });
        files.remove_others(MemberId(1), 1).unwrap();
        assert_eq!(members_after_start(1, &files), [1]);
    }
}

#[test]
fn a_learner_that_removes_the_others_becomes_a_voter() {
    let mut members = [1, 2, 3].map(initial_member);
    members[2].is_learner = true;
    let mut files = bootstrap_log(&members);
    files.remove_others(MemberId(3), 1).unwrap();
    assert_eq!(members_after_start(3, &files), [3]);
}

/// The scenario: the disks of other members were rolled back, and those members elected a leader that lacks committed
/// entries.
#[test]
fn a_member_halts_if_a_leader_contradicts_a_committed_entry() {
    #[track_caller]
    fn check(before: (u64, u64), entries: &[(u64, u64)], halts_at: Option<u64>) {
        let recovered = recovered(10);
        assert_eq!(recovered.hard_state.commit, Index(13));
        let mut append = eraftpb::Message { from: 2, to: 1, term: 7, commit: 3, ..Default::default() };
        append.set_msg_type(MessageType::MsgAppend);
        (append.index, append.log_term) = before;
        let entry = |(index, term): &(u64, u64)| eraftpb::Entry { index: *index, term: *term, ..Default::default() };
        append.entries = entries.iter().map(entry).collect::<Vec<_>>().into();
        let (mut replica, mut out) = (Replica::new(config(1), recovered), Vec::new());
        replica.step(Input::Message(Message(append)), &mut out);
        let halts = out.into_iter().find_map(|output| match output {
            Output::Halt(Halt::LogConflict(LogConflict::DifferentHistory { index, .. })) => Some(index.0),
            _ => None,
        });
        assert_eq!(halts, halts_at);
    }
    check((13, 1), &[(14, 7)], None);
    check((9, 1), &[(10, 1), (11, 1)], None);
    check((9, 1), &[(10, 1), (11, 7)], Some(11));
    // Without the check, raft-rs would answer this append by acknowledging entry 13.
    check((9, 5), &[(10, 7)], Some(9));
    check((13, 6), &[], Some(13));
}

/// A pre-vote for the member's previous campaign arrives when the member is already collecting pre-votes for the next
/// campaign.
#[test]
fn an_old_pre_vote_does_not_count() {
    let mut member = cluster(3).remove(0);
    while member.role() != Role::PreCandidate {
        member.tick();
    }
    let own = member.replica.status().term.0;
    let granted = |term: u64| {
        let mut message = eraftpb::Message { to: 1, from: 2, term, ..eraftpb::Message::default() };
        message.set_msg_type(MessageType::MsgRequestPreVoteResponse);
        message
    };
    member.receive([granted(own)]);
    assert_eq!(member.role(), Role::PreCandidate);
    member.receive([granted(own + 1)]);
    assert_eq!(member.role(), Role::Candidate);
}
