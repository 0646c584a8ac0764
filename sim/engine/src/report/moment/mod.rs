//! The whole cluster at one moment of a run, as far as the run's events tell.
mod in_flight;
mod programs;

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
};

use detcd_core::{
    event::{NodeEvent, Role},
    types::MemberId,
};
use detcd_history::{Event, Nanos, NodeNumber, OpId, Request, Stamped, Text, Watched, WatcherId};
use detcd_oracle::describe;

use self::{
    in_flight::{InFlight, Message},
    programs::Programs,
};

/// The role that is shown for a member whose process is not running.
pub(crate) const DOWN: &str = "down";

#[derive(Default)]
pub struct Moment {
    /// The time of the last event.
    at: Nanos,
    /// The number of events so far.
    events: u64,
    nodes: BTreeMap<NodeNumber, Node>,
    /// Messages that were sent and have not arrived. Some of them are lost.
    messages: InFlight,
    calls: BTreeMap<OpId, (Nanos, NodeNumber, Request)>,
    watches: BTreeMap<WatcherId, (Nanos, String)>,
    faults: BTreeMap<Text, Nanos>,
    programs: Programs,
}

/// A machine and the member on it.
pub struct Node {
    member: u64,
    process: String,
    pub role: &'static str,
    pub term: u64,
    leader: Option<MemberId>,
    /// The index before the first log entry that the member holds in memory. The entries in memory go up to `last`.
    before: u64,
    last: (u64, u64),
    commit: u64,
    applied: (u64, i64),
    voters: Vec<MemberId>,
    learners: Vec<MemberId>,
    /// The state that is known to be on the disk.
    durable: Written,
    /// Batches that are being written, by their numbers.
    pending: BTreeMap<u64, Written>,
}

/// The state on a disk after a batch.
#[derive(Debug, Clone, Copy, Default)]
struct Written {
    term: u64,
    vote: Option<MemberId>,
    commit: u64,
    /// Index and term of the last entry.
    last: (u64, u64),
}

impl Default for Node {
    fn default() -> Node {
        Node {
            member: 0,
            process: "has not started".into(),
            role: DOWN,
            term: 0,
            leader: None,
            before: 0,
            last: (0, 0),
            commit: 0,
            applied: (0, 0),
            voters: Vec::new(),
            learners: Vec::new(),
            durable: Written::default(),
            pending: BTreeMap::new(),
        }
    }
}

impl Moment {
    /// Returns the state of the cluster after `events`, which must begin with the first event of a run.
    pub fn after(events: &[Stamped]) -> Moment {
        let mut moment = Moment::default();
        for event in events {
            moment.observe(event);
        }
        moment
    }

    pub fn node(&self, number: NodeNumber) -> Option<&Node> {
        self.nodes.get(&number)
    }

    /// Handles the next event. If the event is the receipt of a message in flight, returns that message.
    pub fn observe(&mut self, event: &Stamped) -> Option<Message> {
        (self.at, self.events) = (event.at, event.sequence + 1);
        match &event.event {
            Event::Program { program, what } => self.programs.observe(event.at, program, what),
            Event::Node { node, event: what } => {
                self.node_event(*node, what);
                let member = self.nodes[node].member;
                return self.messages.observe(member, what, event.at, event.sequence);
            }
            Event::Started { node, member } => {
                let durable = self.nodes.remove(node).filter(|old| old.member == *member).map(|old| old.durable);
                let process = format!("runs since {}", event.at);
                let durable = durable.unwrap_or_default();
                self.nodes
                    .insert(*node, Node { member: *member, process, role: "starting", durable, ..Node::default() });
            }
            Event::Killed { node, power_loss } => {
                self.ended(*node, format!("{} at {}", if *power_loss { "lost power" } else { "was killed" }, event.at));
            }
            Event::Exited { node, kind } => self.ended(*node, format!("ended by itself at {} ({kind:?})", event.at)),
            Event::Call { op, node, request, .. } => {
                self.calls.insert(*op, (event.at, *node, request.clone()));
            }
            Event::Return { op, .. } => drop(self.calls.remove(op)),
            Event::Watch { watcher, what: Watched::Ended { .. } } => drop(self.watches.remove(watcher)),
            Event::Watch { watcher, what: Watched::Asked { node, watch, .. } } => {
                let text = format!("at {node} on {} from revision {}", describe::keys(&watch.keys), watch.start);
                self.watches.insert(*watcher, (event.at, text));
            }
            Event::Fault { fault, on: true, .. } => drop(self.faults.insert(fault.clone(), event.at)),
            Event::Fault { fault, on: false, .. } => drop(self.faults.remove(fault)),
            _ => {}
        }
        None
    }

    fn ended(&mut self, node: NodeNumber, process: String) {
        let node = self.nodes.entry(node).or_default();
        (node.process, node.role) = (process, DOWN);
        node.pending.clear();
        self.messages.ended(node.member);
    }

    fn node_event(&mut self, number: NodeNumber, event: &NodeEvent) {
        let node = self.nodes.entry(number).or_default();
        match event {
            NodeEvent::Recovered { term, vote, commit, before, last, entries, applied, revision, members, .. } => {
                let last_term = entries.last().map_or(0, |(term, _)| term.0);
                (node.role, node.term, node.before, node.last) = ("follower", term.0, before.0, (last.0, last_term));
                (node.commit, node.applied) = (commit.0.max(applied.0), (applied.0, revision.0));
                (node.voters, node.learners) = (members.voters.clone(), members.learners.clone());
                node.durable = Written { term: term.0, vote: *vote, commit: commit.0, last: node.last };
            }
            NodeEvent::RoleChanged { role, term, leader } => {
                node.role = match role {
                    Role::Follower => "follower",
                    Role::PreCandidate => "pre-candidate",
                    Role::Candidate => "candidate",
                    Role::Leader => "leader",
                };
                (node.term, node.leader) = (term.0, *leader);
            }
            NodeEvent::Appended { index, term, .. } => node.last = (index.0, term.0),
            NodeEvent::LogRestarted { index, term } => (node.before, node.last) = (index.0, (index.0, term.0)),
            NodeEvent::LogCompacted { before } => node.before = before.0,
            NodeEvent::PersistStarted { persist, term, vote, commit, last, snapshot } => {
                let before = node.pending.last_key_value().map_or(node.durable, |(_, written)| *written);
                let last = last.or(*snapshot).map_or(before.last, |(index, term)| (index.0, term.0));
                let written = Written { term: term.0, vote: *vote, commit: commit.0, last };
                node.pending.insert(persist.0, written);
            }
            NodeEvent::Persisted { persist } => {
                let later = node.pending.split_off(&(persist.0 + 1));
                if let Some((_, written)) = std::mem::replace(&mut node.pending, later).pop_last() {
                    node.durable = written;
                }
            }
            NodeEvent::Committed { index } => node.commit = index.0,
            NodeEvent::Applied { index, revision, .. } => node.applied = (index.0, revision.0),
            NodeEvent::SnapshotInstalled { index, revision, members, .. } => {
                node.applied = (index.0, revision.0);
                (node.voters, node.learners) = (members.voters.clone(), members.learners.clone());
            }
            NodeEvent::ConfChangeApplied { voters, learners, valid: true, .. } => {
                (node.voters, node.learners) = (voters.clone(), learners.clone());
            }
            _ => {}
        }
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}, after {} events", self.at, self.events)?;
        self.programs.fmt(f)?;
        for (number, node) in &self.nodes {
            let rows = node.rows();
            writeln!(f, "\n{number}: {}", rows[0].1)?;
            rows[1..].iter().try_for_each(|(name, text)| writeln!(f, "  {name:<9} {text}"))?;
        }
        list(f, "messages that have not arrived", self.messages.links().flat_map(describe_messages))?;
        let calls = self.calls.iter();
        let calls =
            calls.map(|(op, (at, node, request))| format!("{op} at {node} since {at}: {}", describe::request(request)));
        list(f, "open calls", calls)?;
        let watches = self.watches.iter();
        list(f, "watches", watches.map(|(id, (at, text))| format!("watch {} {text}, asked at {at}", id.0)))?;
        list(f, "active faults", self.faults.iter().map(|(fault, at)| format!("{fault}, since {at}")))
    }
}

impl Node {
    /// The index up to which the member's store has applied the log.
    pub fn applied(&self) -> u64 {
        self.applied.0
    }

    /// Describes the member's role, log, store and disk. Returns one `(label, text)` pair per row.
    pub fn rows(&self) -> Vec<(&'static str, String)> {
        let Node { role, term, leader, before, last, commit, applied, durable, process, .. } = self;
        if *role == DOWN {
            return vec![("member", process.clone()), ("disk", durable.to_string())];
        }
        let member = match *leader {
            None => format!("{role} in term {term}, knows no leader; {process}"),
            Some(leader) if leader.0 == self.member => format!("{role} in term {term}; {process}"),
            Some(leader) => format!("{role} in term {term}, follows {}; {process}", Id(leader.0)),
        };
        let ids = |ids: &[MemberId]| ids.iter().map(|id| Id(id.0).to_string()).collect::<Vec<_>>().join(" ");
        let learners =
            if self.learners.is_empty() { String::new() } else { format!("; learners {}", ids(&self.learners)) };
        let mut rows = vec![
            ("member", member),
            ("log", format!("{}, committed to {commit}", describe::entries(*before, last.0, last.1))),
            ("store", format!("applied to {}, revision {}", applied.0, applied.1)),
            ("voters", ids(&self.voters) + &learners),
            ("disk", durable.to_string()),
        ];
        if !self.pending.is_empty() {
            let pending: Vec<_> = self.pending.values().map(Written::to_string).collect();
            rows.push(("writing", pending.join("; then ")));
        }
        rows
    }
}

impl fmt::Display for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Written { term, vote, commit, last } = self;
        let vote = vote.map_or_else(|| "no vote".into(), |vote| format!("vote for {}", Id(vote.0)));
        write!(f, "term {term}, {vote}, entries to {} (term {}), committed to {commit}", last.0, last.1)
    }
}

/// Describes the messages in flight on one link, one per line. All heartbeats and heartbeat responses share a single
/// line.
fn describe_messages(((from, to), open): ((u64, u64), &VecDeque<Message>)) -> Vec<String> {
    let link = format!("{} to {}", Id(from), Id(to));
    let (heartbeats, others): (Vec<_>, Vec<_>) = open.iter().partition(|message| message.kind.is_about_heartbeat());
    let describe = |Message { kind, term, index, sent_at, .. }: &Message| {
        format!("{link}: {kind}, term {term}, index {index}, sent at {sent_at}")
    };
    let mut lines: Vec<_> = others.into_iter().map(describe).collect();
    if let Some(first) = heartbeats.first() {
        lines.push(format!("{link}: {} heartbeats or responses to them, since {}", heartbeats.len(), first.sent_at));
    }
    lines
}

/// Formats a member's id so that [`Names`](detcd_oracle::describe::names::Names) can replace it.
struct Id(u64);

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

fn list(f: &mut fmt::Formatter<'_>, title: &str, lines: impl Iterator<Item = String>) -> fmt::Result {
    let lines: Vec<_> = lines.collect();
    writeln!(f, "\n{title}:{}", if lines.is_empty() { " none" } else { "" })?;
    lines.iter().try_for_each(|line| writeln!(f, "  {line}"))
}
