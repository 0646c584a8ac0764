//! The state of one member during model checking, and how that state changes at each event.
use std::panic::{AssertUnwindSafe, catch_unwind};

use detcd_core::{
    consensus::Message,
    event::{MessageKind, NodeEvent, Role},
    image::{self, Reader},
    limits,
    replica::{
        Config, Input, Output, Recovered, Replica, bootstrap_log,
        test_driver::{BatchDisk, Survivors, carry_out, conf_change, config, proposal_of, put},
    },
    state_machine::membership::{self, ConfChange},
    types::{Index, MemberId, Millis, Term, Ticket},
};
use detcd_history::NodeNumber;
use detcd_node::driver::Step;
use detcd_sim_core::injected_bugs::{Broken, InjectedBug};
use detcd_world::seed::Seed;
use xxhash_rust::xxh3::xxh3_128;

use super::{Request, facts::Fact};

/// The shortest election timeout that the core allows, in ticks.
const ELECTION_TICKS: u64 = 2;
/// After this many ticks, any randomised election timeout has expired.
const TIMEOUT_TICKS: u64 = 2 * ELECTION_TICKS - 1;
/// The context of the vote request that the target of a leader transfer sends.
const TRANSFER: &[u8] = b"CampaignTransfer";

#[derive(Clone)]
pub struct Member {
    /// The member's replica, serialised to bytes. This is called its image.
    replica: Vec<u8>,
    pub disk: BatchDisk,
    starts: u64,
    /// The index of the entry that the member's waiting read must see, if a read is waiting.
    read_needs: Option<Index>,
    /// The number of messages that have changed the replica while it was waiting for an fsync. It counts from the last
    /// moment at which no fsync was pending.
    pub backlog: u8,
    /// The term in which the member leads. This field and the following ones are derived from the image.
    pub leads_in: Option<Term>,
    pub is_voter: bool,
    pub has_ended: bool,
    terms: Vec<Term>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum MemberEvent {
    Receive(Message),
    /// The oldest fsync ends.
    Sync,
    Timeout,
    Tick,
    Crash(Survivors),
    /// A client makes a request. The index is that of the last entry that was committed before the request.
    Call(Request, Index),
}

/// The settings that are the same for all events of a search.
#[derive(Clone, Copy)]
pub struct Setting {
    pub bug: Option<InjectedBug>,
    pub slow_disks: &'static [u8],
}

/// The messages that a member has sent and the facts that it has produced while handling one event.
#[derive(Default)]
pub struct Effects {
    pub sent: Vec<Message>,
    pub facts: Vec<Fact>,
}

/// A member while it handles an event.
struct Running {
    replica: Replica,
    member: Member,
    setting: Setting,
    effects: Effects,
}

fn described(id: u64) -> membership::Member {
    membership::Member { id: MemberId(id), ..membership::Member::initial("", vec![format!("http://n{id}:2380")], "") }
}

fn start(id: MemberId, starts: u64, recovered: Recovered) -> Replica {
    let config = Config {
        name: format!("n{id}"),
        client_urls: vec![format!("http://n{id}:2379")],
        election_ms: ELECTION_TICKS * limits::HEARTBEAT_MS,
        // The strict reconfiguration check is off, because it would only keep some orders of events from being
        // explored.
        strict_reconfig_check: false,
        seed: starts,
        ..config(id.0)
    };
    Replica::new(config, recovered)
}

impl Member {
    /// Creates a member. Members 1 to 3 form the initial cluster, and member 4 has an empty disk.
    pub fn new(id: u64) -> Member {
        let recovered = if id <= 3 { bootstrap_log(&[1, 2, 3].map(described)) } else { Recovered::default() };
        Member {
            replica: image::to_bytes(&start(MemberId(id), 0, recovered.clone())),
            disk: BatchDisk::new(recovered),
            starts: 0,
            read_needs: None,
            backlog: 0,
            leads_in: None,
            is_voter: id <= 3,
            has_ended: false,
            terms: Vec::new(),
        }
    }

    /// Returns a hash that is equal for equal members.
    pub fn hash(&self) -> u128 {
        let rest = (self.starts, (self.read_needs, self.backlog));
        xxh3_128(&[&self.replica[..], &image::to_bytes(&self.disk), &image::to_bytes(&rest)].concat())
    }

    /// Returns the term of the entry at this index in the member's memory.
    pub fn term_of(&self, index: Index) -> Option<Term> {
        self.terms.get(index.0 as usize - 1).copied()
    }

    /// Handles an event. Returns the member's new state and its effects, or else the rule that the member has broken.
    pub fn after(&self, happening: &MemberEvent, setting: Setting) -> Result<(Member, Effects), String> {
        let replica = Reader::new(&self.replica).load().expect("it is the image of a replica");
        let mut running = Running { replica, member: self.clone(), setting, effects: Effects::default() };
        let id = running.id();
        let result = catch_unwind(AssertUnwindSafe(|| running.handle(happening)));
        result.unwrap_or_else(|_| Err("panics".into())).map_err(|rule| format!("n{id} {rule}"))?;
        let Running { replica, mut member, effects, .. } = running;
        let [NodeEvent::Recovered { entries, members, .. }, NodeEvent::RoleChanged { role, term, .. }] =
            replica.introduce()
        else {
            unreachable!("a replica introduces itself with these events")
        };
        member.replica = image::to_bytes(&replica);
        let is_behind = matches!(happening, MemberEvent::Receive(_)) && self.disk.awaited().next().is_some();
        let is_changed = member.replica != self.replica;
        member.backlog = member.disk.awaited().next().map_or(0, |_| self.backlog + u8::from(is_behind && is_changed));
        member.leads_in = (role == Role::Leader).then_some(term);
        member.is_voter = members.voters.contains(&id);
        member.terms = entries.iter().map(|(term, _)| *term).collect();
        Ok((member, effects))
    }
}

impl Running {
    fn id(&self) -> MemberId {
        self.replica.config().id
    }

    fn handle(&mut self, happening: &MemberEvent) -> Result<(), String> {
        // No lease has a deadline, so the time does not matter.
        let tick = Input::Tick { now: Millis(0) };
        match happening {
            MemberEvent::Receive(message) => self.receive(message)?,
            MemberEvent::Sync => self.sync()?,
            MemberEvent::Timeout => (0..TIMEOUT_TICKS).try_for_each(|_| self.iterate(tick.clone()))?,
            MemberEvent::Tick => self.iterate(tick)?,
            MemberEvent::Crash(survivors) => self.crash(*survivors)?,
            MemberEvent::Call(request, committed) => self.call(*request, *committed)?,
        }
        let is_slow = self.setting.slow_disks.contains(&(self.id().0 as u8 - 1));
        while !is_slow && self.member.disk.awaited().next().is_some() {
            self.sync()?;
        }
        Ok(())
    }

    fn receive(&mut self, message: &Message) -> Result<(), String> {
        let (before, mut bytes) = (self.replica.status(), Vec::new());
        message.encode(&mut bytes);
        self.iterate(Input::Message(message.clone()))?;
        let is_transfer = bytes.windows(TRANSFER.len()).any(|part| part == TRANSFER);
        let grants = |sent: &Message| sent.kind() == MessageKind::PreVoteResponse && !sent.rejects();
        let gives_way = self.replica.status().term > before.term || self.effects.sent.iter().any(grants);
        let is_for_later_term = message.kind().asks_for_vote() && message.term() > before.term;
        if is_for_later_term
            && !is_transfer
            && gives_way
            && let Some(leader) = before.leader
        {
            return Err(format!("supports n{} while the lease of its leader n{} lasts", message.from(), leader));
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), String> {
        let persisted = self.member.disk.sync(1).expect("the member waits for a batch");
        self.iterate(persisted)
    }

    fn crash(&mut self, survivors: Survivors) -> Result<(), String> {
        self.member.disk.crash(survivors);
        let recovered = self.member.disk.durable.clone();
        let open = recovered.entries.iter().filter(|entry| entry.index > recovered.hard_state.commit.0);
        if open.filter(|entry| entry.entry_type as u8 != 0).count() > 1 {
            return Err("starts with two conf changes that it does not know to be committed".into());
        }
        self.member.starts += 1;
        self.member.read_needs = None;
        self.replica = start(self.id(), self.member.starts, recovered);
        self.iterate(Input::InboxEmpty)
    }

    fn call(&mut self, request: Request, committed: Index) -> Result<(), String> {
        let input = match request {
            Request::Put => proposal_of(1, put("k".into(), "v".into())),
            Request::Read => {
                self.member.read_needs = Some(committed);
                Input::Read { ticket: Ticket(2) }
            }
            Request::Remove(place) => conf_change(3, ConfChange::Remove(MemberId(u64::from(place) + 1)), &[]),
            Request::Add => conf_change(4, ConfChange::Add(described(4)), &[]),
        };
        self.iterate(input)
    }

    /// Runs an iteration of the driver with this input, and further ones until the replica has nothing left to do.
    fn iterate(&mut self, input: Input) -> Result<(), String> {
        self.step(input)?;
        self.step(Input::InboxEmpty)?;
        while self.replica.unfinished().is_some() {
            self.step(Input::InboxEmpty)?;
        }
        Ok(())
    }

    fn step(&mut self, input: Input) -> Result<(), String> {
        if self.member.has_ended {
            return Ok(());
        }
        let (before, mut outputs) = (self.voters(), Vec::new());
        match self.setting.bug {
            None => self.replica.step(input, &mut outputs),
            Some(bug) => {
                let node = NodeNumber(self.id().0 as usize);
                let mut broken = Broken::new(self.replica.clone(), bug, node, Seed(0)).at_once();
                broken.step(input, &mut outputs);
                self.replica = broken.replica;
            }
        }
        outputs.into_iter().try_for_each(|output| self.handle_output(output, &before))
    }

    fn voters(&self) -> Vec<MemberId> {
        self.replica.state_machine().membership.configuration().voters
    }

    fn handle_output(&mut self, output: Output, voters_before: &[MemberId]) -> Result<(), String> {
        let Some(output) = carry_out(output, &mut self.member.disk) else { return Ok(()) };
        let (id, status) = (self.id(), self.replica.status());
        match output {
            Output::Send(message) => return self.send(message),
            Output::Halt(halt) => return Err(format!("halts: {halt}")),
            Output::Removed | Output::Stopped => self.member.has_ended = true,
            Output::ReadReady { result, .. } => {
                let needed = self.member.read_needs.take().ok_or("answers a read twice")?;
                if result.is_ok() && status.applied < needed {
                    return Err(format!("answers a read without entry {needed}, which was committed before"));
                }
            }
            Output::Note(NodeEvent::RoleChanged { role: Role::Leader, term, .. }) => {
                self.effects.facts.push(Fact::Led { term, leader: id });
            }
            Output::Note(NodeEvent::Applied { index, term, digest, .. }) => {
                self.effects.facts.push(Fact::Applied { index, digest });
                if status.leader == Some(id) {
                    let voters = [voters_before.to_vec(), self.voters()];
                    self.effects.facts.push(Fact::Committed { index, entry_term: term, term: status.term, voters });
                }
            }
            Output::SendSnapshot { .. } | Output::Apply(_) | Output::Preview(_) => {
                unreachable!("a small space has too little data for it")
            }
            _ => {}
        }
        Ok(())
    }

    /// Records an outgoing message. Fails if it relies on a term, a vote or an entry that is not on disk yet.
    fn send(&mut self, message: Message) -> Result<(), String> {
        let (kind, term, durable) = (message.kind(), message.term(), &self.member.disk.durable);
        let candidate = match kind {
            MessageKind::Vote => Some(self.id()),
            MessageKind::VoteResponse if !message.rejects() => Some(message.to()),
            _ => None,
        };
        let state = durable.hard_state;
        let lacks_vote = candidate.is_some_and(|candidate| state.term == term && state.vote != Some(candidate));
        if !kind.is_about_pre_vote() && (state.term < term || lacks_vote) {
            return Err(format!("sends {kind} of term {term} before its term and its vote are on its disk"));
        }
        if kind == MessageKind::AppendResponse
            && !message.rejects()
            && state.term == term
            && message.index() > durable.last()
        {
            return Err(format!("accepts entry {} before it is on its disk", message.index()));
        }
        self.effects.facts.extend(candidate.map(|candidate| Fact::Voted { term, voter: message.from(), candidate }));
        self.effects.sent.push(message);
        Ok(())
    }
}
