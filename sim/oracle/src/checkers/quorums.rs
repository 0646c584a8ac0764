//! Each commit, linearizable read, lease renewal and repair is backed by messages from a quorum. Acting without a
//! quorum is a violation even if it does no harm in this run.
//!
//! How it checks: a voter *vouches* for its leader when it answers a heartbeat, or asks for a read index. A member is
//! *confirmed* as of time T if the messages that it has received show that a quorum vouched at T or later.
//! - A member answers a linearizable read only if it is confirmed as of a moment after the call began. The answer
//!   reflects everything that any member had applied when the call began.
//! - A leader answers about a lease only if it is confirmed as of one election timeout before the request, on its own
//!   clock.
//! - A leader commits an entry only if a quorum has acknowledged it to this leader in its term.
//! - A member takes a peer's data in a repair only if a quorum, or all other voters, have sent it the same hash.
//!
//! What it does not see: which heartbeat an answer belongs to. It assumes that an arriving message is the last one that
//! was sent. `raft_rules` checks the quorums of elections.
use std::collections::BTreeMap;

use detcd_history::{
    Event, Nanos, NodeNumber, OpId, Outcome, Request, Stamped,
    node::{MemberId, MessageKind, NodeEvent},
};

use super::{
    CheckerConfig,
    shared::{
        clocks::{Clocks, RESOLUTION_NS},
        finding::{CHECKED, Checker, Finding, NOTHING, Violation},
        own_view::{OwnView, show},
        per_node::PerNode,
    },
};
use crate::describe;

#[derive(Default)]
pub struct Quorums {
    election_ns: u64,
    checks_repairs: bool,
    clocks: Clocks,
    members: PerNode<Member>,
    /// The moment at which each member last vouched for another one, keyed by the sender and the receiver. A member
    /// vouches for its leader by answering a heartbeat or by asking for a read index.
    vouched: BTreeMap<[MemberId; 2], Moment>,
    /// Maps `[leader, member]` to the leader's `confirmed` value when it last sent that member a read index.
    /// `confirmed` is the latest time T such that a quorum has vouched for the leader at T or later.
    passed_on: BTreeMap<[MemberId; 2], Moment>,
    reads: BTreeMap<OpId, Read>,
    /// The highest index that any member has committed.
    committed: u64,
    /// The highest revision that any member has applied.
    revision: i64,
    /// The voters after each conf change, by its index.
    configs: BTreeMap<u64, Vec<MemberId>>,
}

/// The sequence number and the time of an event.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    event: u64,
    at: Nanos,
}

#[derive(Default)]
struct Member {
    id: u64,
    view: OwnView,
    /// The moment at which each peer last vouched for this member, according to the messages that this member has
    /// received during its term as leader.
    heard: BTreeMap<MemberId, Moment>,
    confirmed: Moment,
    /// One `(peer, (revision, hash))` for each hash that this member has received since it started.
    hashes: Vec<(MemberId, (i64, u32))>,
    /// The node ran a separate cluster until the event with this sequence number (`u64::MAX` while it still does).
    /// Reads that began earlier are not checked, because that cluster's messages are not recorded.
    apart_until: u64,
}

struct Read {
    node: NodeNumber,
    request: Request,
    called: Moment,
    /// The highest revision that any member had applied when the read was called.
    revision: i64,
}

impl Member {
    /// Updates `confirmed`, the latest moment since which a quorum has vouched for this member. A leader vouches for
    /// itself at all times.
    fn confirm(&mut self, now: Moment) {
        if self.view.leads_in.is_some() {
            let vouched = |id: MemberId| if id.0 == self.id { Some(now) } else { self.heard.get(&id).copied() };
            self.confirmed = self.view.of_quorum(vouched).flatten().unwrap_or_default().max(self.confirmed);
        }
    }

    fn show_confirmed(&self) -> String {
        let voters = show(self.view.voters.iter().copied());
        match self.confirmed.event {
            0 => format!("no quorum of {voters} has answered"),
            _ => format!("the last quorum of {voters} that it has heard of is that of {}", self.confirmed.at),
        }
    }
}

impl Checker for Quorums {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let now = Moment { event: event.sequence, at: event.at };
        self.clocks.observe(event);
        match &event.event {
            Event::Started { node, member: id } => {
                let member = &mut self.members[*node];
                member.id = *id;
                member.hashes.clear();
                member.apart_until = member.apart_until.min(now.event);
            }
            Event::OwnCluster { node } => self.members[*node].apart_until = u64::MAX,
            Event::Call { op, node, request, .. } if request.reads_keys() && !request.is_serializable() => {
                let read = Read { node: *node, request: request.clone(), called: now, revision: self.revision };
                self.reads.insert(*op, read);
            }
            Event::Return { op, outcome } => {
                if let (Some(read), Outcome::Ok(answer)) = (self.reads.remove(op), outcome) {
                    return self.check_read(*op, &read, answer.revision);
                }
            }
            Event::LeaseAnswer { node, lease, asked_at, .. } => return self.check_lease(now, *node, *lease, *asked_at),
            Event::Node { node, event } => return self.node_event(now, *node, event),
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl Quorums {
    pub fn new(config: &CheckerConfig) -> Quorums {
        let election_ns = config.election_ms * 1_000_000;
        Quorums { election_ns, checks_repairs: !config.has_earlier_release, ..Quorums::default() }
    }

    fn node_event(&mut self, now: Moment, node: NodeNumber, event: &NodeEvent) -> Finding {
        let member = &mut self.members[node];
        let own = MemberId(member.id);
        if let NodeEvent::ConfChangeApplied { .. } | NodeEvent::RoleChanged { .. } = event {
            member.confirm(now);
        }
        member.view.observe(event);
        match event {
            NodeEvent::RoleChanged { .. } => member.heard.clear(),
            NodeEvent::Sent { to, kind: MessageKind::HeartbeatResponse | MessageKind::ReadIndex, .. } => {
                self.vouched.insert([own, *to], now);
            }
            NodeEvent::Received { from, kind, term, .. }
                if *kind == MessageKind::ReadIndex
                    || *kind == MessageKind::HeartbeatResponse && member.view.leads_in == Some(term.0) =>
            {
                member.heard.extend(self.vouched.get(&[*from, own]).map(|vouched| (*from, *vouched)));
            }
            NodeEvent::Sent { to, kind: MessageKind::ReadIndexResponse, .. } => {
                member.confirm(now);
                self.passed_on.insert([own, *to], member.confirmed);
            }
            NodeEvent::Received { from, kind: MessageKind::ReadIndexResponse, .. } => {
                member.confirmed = self.passed_on.get(&[*from, own]).copied().unwrap_or_default().max(member.confirmed);
            }
            NodeEvent::ReadConfirmed { .. } => member.confirm(now),
            NodeEvent::ConfChangeApplied { index, voters, .. } => drop(self.configs.insert(index.0, voters.clone())),
            NodeEvent::Applied { revision, .. } | NodeEvent::Previewed { revision, .. } => {
                self.revision = self.revision.max(revision.0);
            }
            NodeEvent::Committed { index } if index.0 > self.committed => return self.check_commit(node, index.0),
            NodeEvent::HashReceived { from, revision, hash } => member.hashes.push((*from, (revision.0, *hash))),
            NodeEvent::Repairing { index, .. } if self.checks_repairs => return self.check_repair(node, index.0),
            _ => {}
        }
        Ok(NOTHING)
    }

    fn check_read(&self, op: OpId, read: &Read, revision: i64) -> Finding {
        let Read { node, request, called, .. } = read;
        let member = &self.members[*node];
        if called.event < member.apart_until {
            return Ok(NOTHING);
        }
        let (expected, got) = if member.confirmed < *called {
            ("a quorum to confirm the leader after the call began".to_owned(), member.show_confirmed())
        } else if revision < read.revision {
            let expected = format!("revision {} or later, which was committed before the call began", read.revision);
            (expected, format!("revision {revision}"))
        } else {
            return Ok(CHECKED);
        };
        let subject = format!("call {op} at {node}: {}", describe::request(request));
        Violation::new(subject, expected, got).about_call(op).report()
    }

    fn check_lease(&mut self, now: Moment, node: NodeNumber, lease: i64, asked_at: Nanos) -> Finding {
        let member = &mut self.members[node];
        member.confirm(now);
        if self.clocks.own(node, member.confirmed.at, asked_at) <= self.election_ns + RESOLUTION_NS {
            return Ok(CHECKED);
        }
        let subject = format!("{node} answers the request of {asked_at} about lease {lease:x}");
        let expected = "a quorum to have confirmed it at most an election timeout before the request";
        Violation::new(subject, expected, member.show_confirmed()).about_lease(lease).between(vec![now.event]).report()
    }

    /// Checks that a quorum has acknowledged an entry that this leader is the first to commit. The leader itself always
    /// counts, because `durability` checks its disk.
    fn check_commit(&mut self, node: NodeNumber, index: u64) -> Finding {
        self.committed = index;
        let Member { id, view, .. } = &self.members[node];
        let Some(term) = view.leads_in else { return Ok(NOTHING) };
        let has_it = |voter: MemberId| voter.0 == *id || view.acknowledged(voter) >= index;
        if view.of_quorum(has_it) == Some(true) {
            return Ok(CHECKED);
        }
        let voters = || view.voters.iter().copied();
        let expected = format!("a quorum of {} to have acknowledged it in term {term}", show(voters()));
        let got = format!("only {}", show(voters().filter(|voter| has_it(*voter))));
        Violation::new(format!("{node} commits entry {index}"), expected, got).at_index(index).report()
    }

    /// Checks the quorum for a repair from a snapshot that ends at this index. The voters are taken from the snapshot.
    fn check_repair(&self, node: NodeNumber, index: u64) -> Finding {
        let Member { id, hashes, .. } = &self.members[node];
        let Some((_, voters)) = self.configs.range(..=index).next_back() else { return Ok(NOTHING) };
        let others: Vec<_> = voters.iter().copied().filter(|voter| voter.0 != *id).collect();
        // A store without keys has two possible hashes at one revision, and a peer may report either. So two peers
        // agree if they have any hash in common.
        let agreeing = |(source, (revision, _)): &(MemberId, (i64, u32))| {
            let own = || hashes.iter().filter(|(from, (at, _))| from == source && at == revision);
            Vec::from_iter(
                others.iter().copied().filter(|voter| own().any(|(_, hash)| hashes.contains(&(*voter, *hash)))),
            )
        };
        let most = hashes.iter().map(agreeing).max_by_key(Vec::len).unwrap_or_default();
        if most.len() > voters.len() / 2 || most == others {
            return Ok(CHECKED);
        }
        let subject = format!("{node} takes a peer's data up to entry {index}");
        let expected = format!("the same hash from a quorum of {}, or from all others", show(voters.iter().copied()));
        Violation::new(subject, expected, format!("only from {}", show(most))).about_vote_of(node).report()
    }
}
