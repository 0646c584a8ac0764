//! Tests that no message from a peer can make a member panic.
use proptest::{collection::vec, prelude::*, sample::select};
use raft::eraftpb::{Entry, EntryType, Message as RaftMessage, MessageType};

use super::*;
use crate::{
    proto::raftpb::{self, ConfChangeType},
    state_machine::command::LoggedCommand,
};

/// A generated value for a numeric field of a message: either an offset from the value that the receiver expects, or an
/// exact value.
#[derive(Debug, Clone, Copy)]
enum Number {
    Near(i64),
    Exactly(u64),
}

impl Number {
    fn value(self, expected: u64) -> u64 {
        match self {
            Number::Near(by) => expected.saturating_add_signed(by),
            Number::Exactly(number) => number,
        }
    }
}

fn number() -> impl Strategy<Value = Number> {
    let exactly = select(vec![0, 1, u64::MAX - 1, u64::MAX, 1 << 32, 1 << 63]);
    prop_oneof![4 => Just(Number::Near(0)), 3 => (-4i64..5).prop_map(Number::Near), 1 => exactly.prop_map(Number::Exactly)]
}

/// A template for a message. Its terms and indexes may be given relative to the receiver's state.
#[derive(Debug, Clone)]
struct Template {
    kind: MessageType,
    from: u64,
    term: Number,
    index: Number,
    log_term: Number,
    commit: Number,
    others: [Number; 4],
    entries: Vec<(Number, Number, Entry)>,
    reject: bool,
    context: Vec<u8>,
}

impl Template {
    fn to(&self, replica: &Replica) -> RaftMessage {
        let (term, last) = (replica.consensus.term().0, replica.consensus.last_index().0);
        let committed = replica.consensus.committed().0;
        let [hint, commit_term, request_snapshot, priority] = self.others;
        let mut message =
            RaftMessage { to: replica.config.id.0, from: self.from, reject: self.reject, ..RaftMessage::default() };
        message.set_msg_type(self.kind);
        message.term = self.term.value(term);
        message.index = self.index.value(last);
        message.log_term = self.log_term.value(term);
        message.commit = self.commit.value(committed);
        message.commit_term = commit_term.value(term);
        message.reject_hint = hint.value(last);
        message.request_snapshot = request_snapshot.value(0);
        message.priority = priority.value(0) as i64;
        message.context = self.context.clone().into();
        for ((index, entry_term, entry), offset) in self.entries.iter().zip(1..) {
            let index = index.value(message.index.saturating_add(offset));
            message.mut_entries().push(Entry { index, term: entry_term.value(term), ..entry.clone() });
        }
        let metadata = message.mut_snapshot().mut_metadata();
        (metadata.index, metadata.term) = (self.index.value(committed), self.log_term.value(term));
        message
    }
}

fn change(kind: ConfChangeType, id: u64, context: &str) -> Entry {
    let (r#type, node_id) = (Some(kind as i32), Some(id));
    let context = Some(context.as_bytes().to_vec().into());
    let change = raftpb::ConfChange { id: Some(7), r#type, node_id, context };
    let mut entry = Entry { data: prost::Message::encode_to_vec(&change).into(), ..Entry::default() };
    entry.set_entry_type(EntryType::EntryConfChange);
    entry
}

fn plain(data: &[u8]) -> Entry {
    Entry { data: data.to_vec().into(), ..Entry::default() }
}

fn put_of(key: &'static [u8]) -> Put {
    let (key, value) = (key.into(), b"v"[..].into());
    Put { key, value, lease: LeaseId(0), previous: false, ignore_value: false, ignore_lease: false }
}

/// Entries that no member can apply.
fn inapplicable() -> Vec<Entry> {
    use crate::state_machine::command::{Op, Txn};
    let nested = |op| Txn { failure: vec![op], ..Txn::default() };
    let empty_key = Op::Txn(nested(Op::Put(put_of(b""))));
    let mut entries = vec![
        plain(b"\xff\xff"),
        plain(b"\x08\x01"), // This request has an id and nothing else.
        plain(&Command::Put(put_of(b"")).encode().with_header(RequestId(1).into())),
        plain(&Command::Txn(nested(empty_key)).encode().with_header(RequestId(1).into())),
        change(ConfChangeType::ConfChangeAddNode, 9, "no JSON"),
        change(ConfChangeType::ConfChangeAddNode, 9, r#"{"id":8,"peerURLs":[]}"#),
    ];
    for kind in [EntryType::EntryConfChange, EntryType::EntryConfChangeV2] {
        let mut garbage = plain(b"\xff\xff");
        garbage.set_entry_type(kind);
        entries.push(garbage);
    }
    entries
}

fn entry() -> impl Strategy<Value = Entry> {
    let mut entries = inapplicable();
    entries.push(plain(b""));
    entries.push(plain(&Command::Put(put_of(b"k")).encode().with_header(RequestId(1).into())));
    entries.push(change(ConfChangeType::ConfChangeAddNode, 0, r#"{"id":0,"peerURLs":[]}"#));
    entries.push(change(ConfChangeType::ConfChangeAddLearnerNode, 4, r#"{"id":4,"peerURLs":["http://m4:1"]}"#));
    entries.extend((0..4).map(|id| change(ConfChangeType::ConfChangeRemoveNode, id, "")));
    entries.push(Entry { context: vec![1].into(), ..plain(b"") });
    select(entries)
}

fn template() -> impl Strategy<Value = Template> {
    use MessageType::*;
    let kinds = vec![
        MsgHup,
        MsgBeat,
        MsgPropose,
        MsgAppend,
        MsgAppendResponse,
        MsgRequestVote,
        MsgRequestVoteResponse,
        MsgSnapshot,
        MsgHeartbeat,
        MsgHeartbeatResponse,
        MsgUnreachable,
        MsgSnapStatus,
        MsgCheckQuorum,
        MsgTransferLeader,
        MsgTimeoutNow,
        MsgReadIndex,
        MsgReadIndexResp,
        MsgRequestPreVote,
        MsgRequestPreVoteResponse,
    ];
    let entries = vec((number(), number(), entry()), 0..4);
    let context = select(vec![vec![], vec![1; 8], b"CampaignTransfer".to_vec()]);
    let numbers = (number(), number(), number(), number(), [number(), number(), number(), number()]);
    (select(kinds), 0u64..5, numbers, entries, any::<bool>(), context).prop_map(
        |(kind, from, (term, index, log_term, commit, others), entries, reject, context)| Template {
            kind,
            from,
            term,
            index,
            log_term,
            commit,
            others,
            entries,
            reject,
            context,
        },
    )
}

#[derive(Debug, Clone)]
enum Step {
    /// Receive all these messages at once. If the `bool` is true, a tick follows them.
    Receive(Vec<Template>, bool),
    /// Let this many ticks pass.
    Wait(usize),
    /// Receive the votes of the other members.
    Win,
    Sync(usize),
    Request,
    Remove(u64),
    Transfer(u64),
    Unreachable(u64),
    /// Receive a snapshot with this message. It matches the message if that is possible.
    Snapshot(Template),
    SnapshotSent(u64, bool),
    Renew,
    Stop,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => (vec(template(), 1..4), any::<bool>()).prop_map(|(messages, tick)| Step::Receive(messages, tick)),
        2 => (1usize..30).prop_map(Step::Wait),
        3 => Just(Step::Win),
        3 => (1usize..4).prop_map(Step::Sync),
        2 => Just(Step::Request),
        1 => (1u64..4).prop_map(Step::Remove),
        1 => (1u64..4).prop_map(Step::Transfer),
        1 => (0u64..5).prop_map(Step::Unreachable),
        3 => template().prop_map(Step::Snapshot),
        1 => (0u64..5, any::<bool>()).prop_map(|(to, delivered)| Step::SnapshotSent(to, delivered)),
        1 => Just(Step::Renew),
        1 => Just(Step::Stop),
    ]
}

impl TestMember {
    fn run(&mut self, step: Step) {
        match step {
            Step::Receive(templates, tick) => {
                let messages: Vec<_> = templates.iter().map(|template| Message(template.to(&self.replica))).collect();
                let now = Millis(self.now);
                let tick = tick.then_some(Input::Tick { now });
                self.step_all(messages.into_iter().map(Input::Message).chain(tick));
            }
            Step::Wait(ticks) => (0..ticks).for_each(|_| self.tick()),
            Step::Win => self.win(),
            Step::Sync(count) => self.sync(count),
            Step::Request => self.step_all([proposal(1, 10), Input::Read { ticket: Ticket(2) }]),
            Step::Remove(id) => self.step_all([removal(3, id)]),
            Step::Transfer(to) => self.step_all([Input::Transfer { ticket: Ticket(4), to: MemberId(to) }]),
            Step::Unreachable(id) => self.step_all([Input::Unreachable(MemberId(id))]),
            Step::Snapshot(template) => self.receive_snapshot(template),
            Step::SnapshotSent(to, delivered) => self.step_all([Input::SnapshotSent { to: MemberId(to), delivered }]),
            Step::Renew => {
                let request =
                    LeaseRequest { ticket: Ticket(5), id: LeaseId(1), renews: true, received: Millis(self.now) };
                self.step_all([Input::Lease(request)]);
            }
            Step::Stop => self.step_all([Input::Stop]),
        }
    }

    /// Receives a snapshot of the members 1 to 3. It lacks the receiver if the template is a rejection.
    fn receive_snapshot(&mut self, template: Template) {
        let mut message =
            Template { kind: MessageType::MsgSnapshot, entries: Vec::new(), ..template }.to(&self.replica);
        let voters = if message.reject { vec![2, 3] } else { vec![1, 2, 3] };
        let metadata = message.mut_snapshot().mut_metadata();
        let mut state_machine = StateMachine::default();
        for id in &voters {
            std::sync::Arc::make_mut(&mut state_machine.membership).add(initial_member(*id));
        }
        (1..=metadata.index.min(100)).for_each(|index| state_machine.skip_entry(Index(index), Term(metadata.term)));
        metadata.mut_conf_state().voters = voters;
        self.step_all([Input::Snapshot { message: Message(message), snapshot: Snapshot(Box::new(state_machine)) }]);
    }

    fn win(&mut self) {
        for (kind, above) in [(MessageType::MsgRequestPreVoteResponse, 1), (MessageType::MsgRequestVoteResponse, 0)] {
            self.sync(9);
            for from in [2, 3] {
                let term = self.replica.consensus.term().0 + above;
                let mut vote = RaftMessage { to: self.replica.config.id.0, from, term, ..RaftMessage::default() };
                vote.set_msg_type(kind);
                self.receive([vote]);
            }
        }
    }
}

/// Set `PROPTEST_CASES` to run more cases.
fn config() -> ProptestConfig {
    let default = ProptestConfig::default();
    ProptestConfig { cases: default.cases.max(3_000), failure_persistence: None, ..default }
}

proptest! {
    #![proptest_config(config())]
    #[test]
    fn no_message_makes_a_member_panic(count in 1u64..4, steps in vec(step(), 1..40)) {
        let mut member = cluster(count).swap_remove(0);
        for step in steps {
            member.run(step);
        }
    }
}

/// raft-rs panics if a sole voter wins an election while entries from another leader are not durable yet.
#[test]
fn a_sole_voter_starts_an_election_once_its_log_is_durable() {
    let mut members = cluster(1);
    elect(&mut members, 0);
    let (last, term) = (members[0].replica.consensus.last_index().0, members[0].replica.consensus.term().0);
    let message = |kind, term, entries: Vec<Entry>| {
        let mut raw = RaftMessage { to: 1, from: 9, term, index: last, log_term: term - 1, ..RaftMessage::default() };
        raw.set_msg_type(kind);
        raw.set_entries(entries.into());
        Input::Message(Message(raw))
    };
    let entry = Entry { index: last + 1, term: term + 1, ..Entry::default() };
    let append = message(MessageType::MsgAppend, term + 1, vec![entry]);
    let now = Millis(members[0].now);
    members[0].step_all([append, message(MessageType::MsgTimeoutNow, term + 1, Vec::new()), Input::Tick { now }]);
    assert_eq!((members[0].role(), members[0].replica.consensus.last_index()), (Role::Follower, Index(last + 1)));
    elect(&mut members, 0);
}

#[test]
fn a_snapshot_does_not_replace_the_last_committed_entry() {
    let mut member = cluster(3).swap_remove(0);
    member.tick();
    let same = Number::Near(0);
    member.receive_snapshot(Template {
        kind: MessageType::MsgSnapshot,
        from: 2,
        term: Number::Near(1),
        index: same,
        log_term: Number::Near(1),
        commit: same,
        others: [same; 4],
        entries: Vec::new(),
        reject: false,
        context: Vec::new(),
    });
    member.sync(9);
    assert!(member.disk.received.is_empty());
    assert_eq!(member.disk.durable.snapshot.0.applied(), Index(0), "the snapshot is dropped, not installed");
}

#[test]
fn an_entry_that_cannot_be_applied_is_not_replicated() {
    let mut members = cluster(1);
    elect(&mut members, 0);
    let last = members[0].replica.consensus.last_index();
    for entry in inapplicable() {
        let mut message = RaftMessage { to: 1, from: 2, ..RaftMessage::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.mut_entries().push(entry);
        members[0].receive([message]);
        exchange(&mut members);
    }
    assert!(!members[0].replica.has_ended);
    assert_eq!(members[0].replica.consensus.last_index(), last);
}

/// raft-rs would panic if it were given a configuration without voters.
#[test]
fn a_log_that_begins_with_a_learner_halts_the_member() {
    let mut member = cluster(1).swap_remove(0);
    member.replica = Replica::new(super::config(1), bootstrap_log(&[Member { is_learner: true, ..initial_member(1) }]));
    member.tick();
    assert!(member.outputs.iter().any(|output| matches!(output, Output::Halt(Halt::InvalidEntry { .. }))));
}

#[test]
fn a_replicated_put_without_a_key_is_rejected() {
    for command in inapplicable().into_iter().skip(2).take(2) {
        let mut state_machine = StateMachine::default();
        let logged = LoggedCommand::decode(command.data).expect("the entry is applied, and its command is rejected");
        let outcome = state_machine.apply(Index(1), Term(1), logged, true);
        assert_eq!((outcome.result, state_machine.applied()), (Err(RequestError::EmptyKey), Index(1)));
    }
}
