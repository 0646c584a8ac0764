//! Checks that each request is answered exactly once, in time, and truthfully. Also checks that a request is applied at
//! most once, and never after it has failed with a definite error.
use std::collections::{BTreeMap, BTreeSet};

use detcd_core::{
    event::NodeEvent,
    replica::{Answer, Config, Input, Output},
    state_machine::{Response, membership::Configuration},
    types::{Index, MemberId, RequestId, Revision, Term, Ticket},
};

use super::{Kept, require};

/// The outcomes of the requests to all members.
#[derive(Default)]
pub struct Ledger {
    applied: BTreeMap<RequestId, (Index, Revision)>,
    /// The requests that got a definite error.
    rejected: BTreeSet<RequestId>,
    /// The cluster's membership after each conf change, keyed by the log index of the change.
    configurations: BTreeMap<Index, Configuration>,
    /// The highest index whose effects any caller has seen.
    seen: Index,
}

/// The requests to one process. All times are in ticks of that process.
#[derive(Default)]
pub struct Requests {
    ticks: u64,
    request_ticks: u64,
    conf_change_ticks: u64,
    /// Maps the ticket of each unanswered request to `(request, deadline in ticks)`.
    open: BTreeMap<Ticket, (Request, u64)>,
    /// The index and revision of an `Acknowledged` event whose answer has not followed yet.
    acknowledged: Option<(Index, Revision)>,
    /// The term and the leader that the replica last reported.
    leader: (Term, Option<MemberId>),
}

#[derive(Debug, Clone, Copy)]
enum Request {
    Write,
    /// A read, whose answer must reflect the log up to this index.
    Read(Index),
    ConfChange,
    Transfer(MemberId),
    Lease,
}

impl Requests {
    pub fn new(config: &Config) -> Requests {
        Requests {
            request_ticks: (config.limits.request_timeout_ms + 2 * config.election_ms) / config.heartbeat_ms,
            conf_change_ticks: config.limits.conf_change_timeout_ms / config.heartbeat_ms,
            ..Requests::default()
        }
    }

    pub fn input(&mut self, input: &Input, ledger: &Ledger) {
        let mut open = |ticket, request, ticks| _ = self.open.insert(ticket, (request, self.ticks + ticks));
        match input {
            Input::Propose(proposal) => open(proposal.ticket, Request::Write, self.request_ticks),
            Input::Read { ticket } => open(*ticket, Request::Read(ledger.seen), self.request_ticks),
            Input::ConfChange { ticket, .. } => open(*ticket, Request::ConfChange, self.conf_change_ticks),
            Input::Transfer { ticket, to } => open(*ticket, Request::Transfer(*to), self.request_ticks),
            Input::Lease(request) => open(request.ticket, Request::Lease, self.request_ticks),
            Input::Tick { .. } => self.ticks += 1,
            _ => {}
        }
    }

    /// Checks one output. `applied` is the index of the state from which reads are served.
    pub fn output(&mut self, output: &Output, applied: Index, ledger: &mut Ledger) -> Kept {
        match output {
            Output::Note(event) => self.note(event, ledger),
            Output::Respond { ticket, answer } => self.respond(*ticket, answer, ledger),
            Output::ReadReady { ticket, result } => match self.close(*ticket)? {
                Request::Read(_) if result.is_err() => Ok(()),
                Request::Read(seen) => {
                    ledger.seen = ledger.seen.max(applied);
                    require(applied >= seen, || format!("serves a read at index {applied} after a caller saw {seen}"))
                }
                request => Err(format!("takes another request for a read ({request:?})")),
            },
            _ => Ok(()),
        }
    }

    pub fn none_is_late(&self) -> Kept {
        let late = self.open.values().find(|(_, deadline)| *deadline < self.ticks);
        late.map_or(Ok(()), |(request, _)| Err(format!("does not answer a request in time ({request:?})")))
    }

    pub fn none_is_open(&self) -> Kept {
        let open = self.open.values().next();
        open.map_or(Ok(()), |(request, _)| Err(format!("ends without answering a request ({request:?})")))
    }

    fn close(&mut self, ticket: Ticket) -> Result<Request, String> {
        let (request, _) = self.open.remove(&ticket).ok_or("answers a request that is not open")?;
        Ok(request)
    }

    fn note(&mut self, event: &NodeEvent, ledger: &mut Ledger) -> Kept {
        match *event {
            NodeEvent::RoleChanged { term, leader, .. } => self.leader = (term, leader),
            NodeEvent::ConfChangeApplied { index, ref voters, ref learners, .. } => {
                let configuration = Configuration { voters: voters.clone(), learners: learners.clone() };
                ledger.configurations.insert(index, configuration);
            }
            NodeEvent::Applied { index, request, revision, .. } if request != RequestId(0) => {
                let (first, _) = *ledger.applied.entry(request).or_insert((index, revision));
                require(first == index, || format!("applies the request of entry {first} again in entry {index}"))?;
                require(!ledger.rejected.contains(&request), || {
                    format!("applies a rejected request in entry {index}")
                })?;
            }
            NodeEvent::Rejected { request, definite: true } => {
                ledger.rejected.insert(request);
                require(!ledger.applied.contains_key(&request), || format!("rejects the applied request {request}"))?;
            }
            NodeEvent::Acknowledged { request, index } => {
                ledger.seen = ledger.seen.max(index);
                self.acknowledged = ledger.applied.get(&request).copied().filter(|(at, _)| *at == index);
                require(self.acknowledged.is_some(), || format!("acknowledges a request that entry {index} lacks"))?;
            }
            _ => {}
        }
        Ok(())
    }

    fn respond(&mut self, ticket: Ticket, answer: &Answer, ledger: &Ledger) -> Kept {
        let request = self.close(ticket)?;
        let entry = self.acknowledged.take();
        let is_true = match (request, &answer.result, entry) {
            (Request::Read(_), ..) => false,
            (.., Some((_, revision))) if revision != answer.revision => false,
            (_, Err(error), _) => entry.is_none() || error.is_definite(),
            (Request::Lease, ..) | (Request::Write, _, Some(_)) => true,
            (Request::Transfer(to), ..) => self.leader == (answer.term, Some(to)),
            (Request::ConfChange, Ok(Response::Members(members)), Some((index, _))) => {
                ledger.configurations.get(&index) == Some(&members.configuration())
            }
            (Request::Write | Request::ConfChange, ..) => false,
        };
        require(is_true, || format!("gives an answer that does not fit its events ({request:?}: {answer:?})"))
    }
}
