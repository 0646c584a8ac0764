//! Tests that the contract check detects violations of the rules that no injected bug exercises.
use detcd_core::{
    consensus::{Entry, Message},
    event::{NodeEvent, Role},
    limits::Limits,
    proto::raftpb::{self, MessageType},
    replica::{Answer, Peers, Persist, Replica, Snapshot, SnapshotRecord, Status, Work},
    state_machine::{
        Response, StateMachine,
        membership::{ConfChange, Member},
    },
    types::{Digest, Index, PersistId, RequestId, Revision, Term, Ticket, TraceId},
};
use prost::Message as _;

use super::*;

const OWN: u64 = 1;
const REMOVED: u64 = 2;
const READ: Input = Input::Read { ticket: Ticket(1) };

/// A replica that gives the same outputs for every input.
struct Scripted {
    replica: Replica,
    outputs: Vec<Output>,
}

impl Step for Scripted {
    fn step(&mut self, _: Input, out: &mut Vec<Output>) {
        out.append(&mut self.outputs);
    }

    fn state_machine(&self) -> &StateMachine {
        self.replica.state_machine()
    }

    fn status(&self) -> Status {
        self.replica.status()
    }

    fn unfinished(&self) -> Option<Work> {
        None
    }
}

/// Returns the state that a member recovers from a snapshot of three entries.
fn files() -> Recovered {
    let add =
        |id| ConfChange::Add(Member { id: MemberId(id), ..Member::initial("", vec![format!("http://m{id}")], "") });
    let mut files = Recovered { before: (Index(3), Term(1)), ..Recovered::default() };
    for (index, change) in (1..).zip([add(OWN), add(REMOVED), ConfChange::Remove(MemberId(REMOVED))]) {
        files.snapshot.0.apply_conf_change(Index(index), Term(1), change, 1).unwrap();
    }
    files.hard_state.term = Term(1);
    files.hard_state.commit = Index(3);
    files
}

#[track_caller]
fn check(input: Input, outputs: &[Output], breach: &str) {
    let config = Config {
        id: MemberId(OWN),
        name: String::new(),
        client_urls: Vec::new(),
        cluster_version: String::new(),
        heartbeat_ms: 100,
        election_ms: 1_000,
        request_bytes_max: 1_000,
        limits: Limits::DEFAULT,
        watch_progress_ms: 1_000,
        lease_checkpoint_ms: None,
        strict_reconfig_check: true,
        pre_vote: true,
        learners_max: 1,
        seed: 1,
    };
    let mut contract = Contract::new(&config, &files());
    let mut replica = Scripted { replica: Replica::new(config, files()), outputs: outputs.to_vec() };
    let mut ledger = Ledger::default();
    let step = |input| contract.step(&mut replica, input, &mut Vec::new(), &files(), &mut ledger);
    let error = [input, Input::InboxEmpty].into_iter().try_for_each(step).unwrap_err();
    assert!(error.contains(breach), "{error}");
}

fn message(kind: MessageType, from: u64) -> Message {
    let message = raftpb::Message { r#type: Some(kind as i32), from: Some(from), ..raftpb::Message::default() };
    Message::decode(&message.encode_to_vec()).unwrap()
}

fn applies(index: u64) -> Output {
    let request = RequestId(5);
    Output::Note(NodeEvent::Applied {
        index: Index(index),
        term: Term(1),
        request,
        revision: Revision(1),
        digest: Digest(0),
    })
}

#[test]
fn wrong_messages_are_found() {
    let pre_vote = |from| message(MessageType::MsgPreVote, from);
    let campaigns = Output::Note(NodeEvent::RoleChanged { role: Role::PreCandidate, term: Term(1), leader: None });
    check(Input::InboxEmpty, &[Output::Send(pre_vote(OWN))], "before its first input");
    check(READ, &[Output::Send(pre_vote(3))], "in the name of");
    check(READ, &[campaigns, Output::Send(pre_vote(OWN))], "wrongly claims a log");
    check(Input::Message(pre_vote(REMOVED)), &[Output::Send(pre_vote(OWN))], "knows to be removed");
}

#[test]
fn wrong_answers_are_found() {
    let ticket = Ticket(1);
    let rejects = || Output::Note(NodeEvent::Rejected { request: RequestId(5), definite: true });
    let acknowledges = Output::Note(NodeEvent::Acknowledged { request: RequestId(5), index: Index(5) });
    let answer = Answer { result: Ok(Response::Done), revision: Revision(1), term: Term(1) };
    let done = [Output::Respond { ticket, answer }];
    let change = ConfChange::Remove(MemberId(3));
    check(READ, &[applies(4), applies(5)], "again in entry 5");
    check(READ, &[rejects(), applies(4)], "applies a rejected request");
    check(READ, &[applies(4), rejects()], "rejects the applied request");
    check(READ, &[applies(4), acknowledges], "that entry 5 lacks");
    check(READ, &[Output::Stopped], "ends without answering");
    check(READ, &done, "does not fit");
    check(Input::Transfer { ticket, to: MemberId(3) }, &done, "does not fit");
    check(Input::ConfChange { ticket, trace: TraceId(0), change, peers: Peers::default() }, &done, "does not fit");
}

#[test]
fn wrong_batches_and_snapshots_are_found() {
    let batch = || Persist { id: PersistId(1), hard_state: None, entries: Vec::new(), snapshot: None, sync: true };
    let record = SnapshotRecord { index: Index(3), term: Term(1), configuration: Default::default() };
    let from = |from| message(MessageType::MsgSnap, from);
    let receives = |sender| Input::Snapshot { message: from(sender), snapshot: files().snapshot };
    check(READ, &[Output::Persist(Persist { id: PersistId(0), ..batch() })], "writes batch 0 after");
    check(READ, &[Output::Persist(Persist { entries: vec![Entry::default()], ..batch() })], "another entry");
    check(READ, &[Output::Persist(Persist { snapshot: Some(record), ..batch() })], "has not received");
    check(READ, &[Output::DropSnapshot { index: Index(3) }], "does not have");
    check(READ, &[Output::SendSnapshot { message: from(OWN), snapshot: Snapshot::default() }], "not of its state");
    check(READ, &[applies(4)], "in another state");
    check(receives(3), &[], "neither installs nor drops");
    check(receives(REMOVED), &[], "knows to be removed");
}
