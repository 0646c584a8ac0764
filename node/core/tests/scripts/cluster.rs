//! A test cluster in which the test triggers every tick, every delivery of a message and every completed batch.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use detcd_core::{
    consensus::Message,
    limits::{self, Limits},
    proto::raftpb,
    replica::{
        Config, Input, LongCommand, Output, Replica, Snapshot, bootstrap_log,
        test_driver::{BatchDisk, Survivors, carry_out, conf_change, config, initial_member, proposal_of},
    },
    state_machine::{command::Command, membership::ConfChange},
    types::{Index, MemberId, Millis, StreamId, Term, Ticket},
    watch,
};

use crate::show::Names;

#[derive(Default)]
struct Member {
    /// The member's replica, or `None` while it is not running.
    replica: Option<Replica>,
    disk: BatchDisk,
    /// The outputs that were collected since `hold`. `None` if the member is not being held.
    held: Option<Vec<Output>>,
    long_command: Option<LongCommand>,
    /// The member's clock, in milliseconds.
    now: u64,
    /// The number of times that the member has been started.
    starts: u64,
}

struct SnapshotInFlight {
    from: u64,
    to: u64,
    message: Message,
    snapshot: Snapshot,
}

pub struct Cluster {
    members: BTreeMap<u64, Member>,
    /// Encoded messages in flight, by sender and receiver.
    links: BTreeMap<(u64, u64), VecDeque<Vec<u8>>>,
    snapshots: Vec<SnapshotInFlight>,
    tail_bytes: u64,
    isolated: BTreeSet<u64>,
    stalled: BTreeSet<u64>,
    names: Names,
    tickets: u64,
    /// Outputs as lines of text.
    pub trace: String,
    /// Outputs and encoded messages in full detail.
    pub record: Vec<String>,
    /// The size of the largest message that was sent, in bytes.
    pub largest: usize,
}

impl Cluster {
    /// A new cluster that has bootstrapped. `tail_bytes` is the size of applied entries that a member keeps in memory.
    pub fn new(count: u64, tail_bytes: u64) -> Cluster {
        let initial_members: Vec<_> = (1..=count).map(initial_member).collect();
        let log = bootstrap_log(&initial_members);
        let member = |id| (id, Member { disk: BatchDisk::new(log.clone()), ..Member::default() });
        let mut cluster = Cluster {
            members: (1..=count).map(member).collect(),
            links: BTreeMap::new(),
            snapshots: Vec::new(),
            tail_bytes,
            isolated: BTreeSet::new(),
            stalled: BTreeSet::new(),
            names: Names::default(),
            tickets: 0,
            trace: String::new(),
            record: Vec::new(),
            largest: 0,
        };
        (1..=count).for_each(|id| cluster.start(id));
        cluster.trace.clear();
        cluster
    }

    pub fn ids(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).unwrap_or_else(|| panic!("there is no member {id}"))
    }

    pub fn replica(&self, id: u64) -> Option<&Replica> {
        self.members[&id].replica.as_ref()
    }

    /// Returns the index and term of the last entry that is durable on member `id`.
    pub fn durable(&self, id: u64) -> (Index, Term) {
        let durable = &self.members[&id].disk.durable;
        durable.entries.last().map_or(durable.before, |entry| (Index(entry.index), Term(entry.term)))
    }

    /// Starts a member. A member that has never run starts with empty files.
    pub fn start(&mut self, id: u64) {
        let limits = Limits { log_tail_bytes: self.tail_bytes, ..Limits::DEFAULT };
        let member = self.members.entry(id).or_default();
        member.starts += 1;
        let config = Config { limits, seed: member.starts << 8 | id, ..config(id) };
        member.replica = Some(Replica::new(config, member.disk.durable.clone()));
        self.input(id, Input::InboxEmpty);
    }

    /// Simulates a power failure. The member loses the batches that are not durable, and also the last `lost` durable
    /// entries.
    pub fn crash(&mut self, id: u64, lost: usize) {
        let member = self.member(id);
        member.replica = None;
        member.disk.crash(Survivors::default());
        let durable = &mut member.disk.durable;
        durable.entries.truncate(durable.entries.len() - lost);
        durable.hard_state.commit = durable.hard_state.commit.min(durable.last());
    }

    /// Simulates a power failure in which the member loses only the hard state of its last batch.
    pub fn tear(&mut self, id: u64) {
        let disk = &mut self.member(id).disk;
        disk.crash(disk.outcomes().into_iter().nth_back(1).expect("a batch is being written"));
        self.crash(id, 0);
    }

    /// Holds back the member's outputs until `release`. The member handles all inputs in between as one iteration of
    /// its driver's loop.
    pub fn hold(&mut self, id: u64) {
        self.member(id).held = Some(Vec::new());
    }

    pub fn release(&mut self, id: u64) {
        let out = self.member(id).held.take().expect("the member is held");
        out.into_iter().for_each(|output| self.output(id, output));
        self.input(id, Input::InboxEmpty);
    }

    pub fn unreachable(&mut self, id: u64, peer: u64) {
        self.input(id, Input::Unreachable(MemberId(peer)));
    }

    /// From now on, all messages from and to this member are lost.
    pub fn isolate(&mut self, id: u64) {
        self.isolated.insert(id);
    }

    /// Reconnects all isolated members.
    pub fn join(&mut self) {
        self.isolated.clear();
    }

    /// Stalls the disk of member `id`, so that no write completes until `heal` is called.
    pub fn stall(&mut self, id: u64) {
        self.stalled.insert(id);
    }

    pub fn heal(&mut self, id: u64) {
        self.stalled.remove(&id);
    }

    pub fn tick(&mut self, id: u64) {
        let member = self.member(id);
        member.now += limits::HEARTBEAT_MS;
        let now = Millis(member.now);
        self.input(id, Input::Tick { now });
    }

    pub fn propose(&mut self, id: u64, command: Command) {
        self.tickets += 1;
        self.input(id, proposal_of(self.tickets, command));
    }

    pub fn read(&mut self, id: u64) {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        self.input(id, Input::Read { ticket });
    }

    /// Requests a conf change while all members are connected.
    pub fn conf_change(&mut self, id: u64, change: ConfChange) {
        self.tickets += 1;
        self.input(id, conf_change(self.tickets, change, &self.ids()));
    }

    pub fn transfer(&mut self, id: u64, to: u64) {
        self.tickets += 1;
        self.input(id, Input::Transfer { ticket: Ticket(self.tickets), to: MemberId(to) });
    }

    pub fn watch(&mut self, id: u64, request: watch::Request) {
        self.input(id, Input::Watch { stream: StreamId(1), request });
    }

    pub fn stop(&mut self, id: u64) {
        self.input(id, Input::Stop);
    }

    /// Delivers up to `count` messages from one member to another.
    pub fn deliver(&mut self, from: u64, to: u64, count: usize) {
        for _ in 0..count {
            let Some(bytes) = self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front) else { return };
            self.input(to, Input::Message(Message::decode(&bytes).expect("it was encoded before")));
        }
    }

    /// Duplicates the first message in flight from one member to another.
    pub fn duplicate(&mut self, from: u64, to: u64) {
        let link = self.links.get_mut(&(from, to)).expect("a message is in flight");
        link.push_front(link.front().expect("a message is in flight").clone());
    }

    /// Delivers or loses the snapshots in flight from one member to another. If `is_answered`, the sender learns the
    /// result. Returns the number of snapshots.
    pub fn end_snapshots(&mut self, from: u64, to: u64, delivered: bool, is_answered: bool) -> usize {
        let is_on_link = |snapshot: &mut SnapshotInFlight| (snapshot.from, snapshot.to) == (from, to);
        let snapshots: Vec<_> = self.snapshots.extract_if(.., is_on_link).collect();
        let count = snapshots.len();
        for SnapshotInFlight { message, snapshot, .. } in snapshots {
            if delivered {
                let is_stored = self.member(to).disk.receive(&snapshot);
                assert!(is_stored, "there is one snapshot of an index at a time");
                self.input(to, Input::Snapshot { message, snapshot });
            }
            if is_answered {
                self.input(from, Input::SnapshotSent { to: MemberId(to), delivered });
            }
        }
        count
    }

    /// Alters the messages of all snapshots in flight.
    pub fn alter_snapshot_messages(&mut self, alter: impl Fn(&mut raftpb::Message)) {
        for SnapshotInFlight { message, .. } in &mut self.snapshots {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            let mut altered = <raftpb::Message as prost::Message>::decode(&bytes[..]).expect("it was encoded before");
            alter(&mut altered);
            *message = Message::decode(&prost::Message::encode_to_vec(&altered)).expect("it is still a message");
        }
    }

    /// Drops all messages in flight from one member to another. Returns how many were dropped.
    pub fn drop_messages(&mut self, from: u64, to: u64) -> usize {
        self.links.remove(&(from, to)).map_or(0, |messages| messages.len())
    }

    /// All messages and snapshots in flight, one per line.
    pub fn in_flight(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        for ((from, to), messages) in &self.links {
            for bytes in messages {
                let message = <raftpb::Message as prost::Message>::decode(&bytes[..]).expect("it was encoded before");
                lines.push(format!("{from} -> {to}: {}", self.names.message(&message)));
            }
        }
        for SnapshotInFlight { from, to, snapshot, .. } in &self.snapshots {
            lines.push(format!("{from} -> {to}: snapshot of {}", snapshot.0.applied()));
        }
        lines
    }

    /// Completes the member's pending disk writes in order, until `count` batches with `sync` have become durable.
    pub fn persist(&mut self, id: u64, count: usize) {
        if !self.stalled.contains(&id)
            && let Some(persisted) = self.member(id).disk.sync(count)
        {
            self.input(id, persisted);
        }
    }

    /// Delivers all messages and snapshots among `ids` and makes all their batches durable, until nothing is left to
    /// do.
    pub fn stabilize(&mut self, ids: &[u64]) {
        loop {
            self.stabilize_messages(ids);
            let links: BTreeSet<_> = self.snapshots.iter().map(|snapshot| (snapshot.from, snapshot.to)).collect();
            let links: Vec<_> = links.into_iter().filter(|(_, to)| ids.contains(to)).collect();
            for (from, to) in &links {
                self.end_snapshots(*from, *to, true, true);
            }
            if links.is_empty() {
                return;
            }
        }
    }

    /// Like `stabilize`, but snapshots stay in flight.
    pub fn stabilize_messages(&mut self, ids: &[u64]) {
        loop {
            for id in ids {
                self.persist(*id, usize::MAX);
            }
            let busy = self.links.iter().filter(|(_, messages)| !messages.is_empty()).map(|(link, _)| *link);
            let busy: Vec<_> = busy.filter(|(from, to)| ids.contains(from) && ids.contains(to)).collect();
            for (from, to) in &busy {
                self.deliver(*from, *to, usize::MAX);
            }
            let written = |id: &u64| self.stalled.contains(id) || self.members[id].disk.awaited().next().is_none();
            if busy.is_empty() && ids.iter().all(written) {
                return;
            }
        }
    }

    fn input(&mut self, id: u64, input: Input) {
        let Member { replica: Some(replica), held, .. } = self.member(id) else { return };
        if let Some(out) = held {
            return replica.step(input, out);
        }
        let mut out = Vec::new();
        replica.step(input, &mut out);
        let is_last = |output: &Output| matches!(output, Output::Halt(_) | Output::Removed | Output::Stopped);
        let ended = |out: &[Output]| out.iter().any(is_last);
        while !ended(&out) {
            replica.step(Input::InboxEmpty, &mut out);
            if replica.unfinished().is_none() {
                break;
            }
        }
        if ended(&out) {
            self.member(id).replica = None;
        }
        out.into_iter().for_each(|output| self.output(id, output));
        if let Some(command) = self.member(id).long_command.take() {
            self.input(id, Input::Applied(command.apply()));
        }
    }

    fn output(&mut self, id: u64, output: Output) {
        if let Some(line) = self.names.output(&output) {
            self.trace += &format!("{id} {line}\n");
        }
        self.record.push(format!("{id} {output:?}"));
        let disk = &mut self.member(id).disk;
        if let Output::DropSnapshot { index } = &output {
            assert!(disk.received.contains_key(index), "a member drops only a snapshot that it has");
        }
        match carry_out(output, disk) {
            Some(Output::Send(message)) => {
                assert_eq!(message.from(), MemberId(id), "a member sends messages in its own name only");
                let (to, mut bytes) = (message.to().0, Vec::new());
                message.encode(&mut bytes);
                self.record.push(format!("{bytes:?}"));
                self.largest = self.largest.max(bytes.len());
                if !self.isolated.contains(&id) && !self.isolated.contains(&to) {
                    self.links.entry((id, to)).or_default().push_back(bytes);
                }
            }
            Some(Output::SendSnapshot { message, snapshot }) => {
                let to = message.to().0;
                self.snapshots.push(SnapshotInFlight { from: id, to, message, snapshot });
            }
            Some(Output::Apply(command)) => self.member(id).long_command = Some(command),
            _ => {}
        }
    }
}
