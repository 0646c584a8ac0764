//! Counts the ticks for which requests wait in a replica, using only its inputs and outputs.
use std::collections::BTreeMap;

use detcd_core::{
    error::RequestError,
    replica::{Answer, Input, Output},
    types::Ticket,
};
use detcd_history::{Awaited, Event, NodeNumber, OpId};

pub struct Waits {
    node: NodeNumber,
    ticks: u64,
    open: BTreeMap<Ticket, Unanswered>,
    /// The longest wait of each kind of request so far.
    longest: BTreeMap<Awaited, u64>,
    /// The shortest wait after which each kind of request has timed out.
    shortest_timeout: BTreeMap<Awaited, u64>,
}

#[derive(Clone, Copy)]
struct Unanswered {
    request: Awaited,
    call: Option<OpId>,
    /// The tick after which the request has arrived.
    since: u64,
}

impl Waits {
    pub fn new(node: NodeNumber) -> Waits {
        Waits { node, ticks: 0, open: BTreeMap::new(), longest: BTreeMap::new(), shortest_timeout: BTreeMap::new() }
    }

    /// Handles the input of a step, and returns the events to record.
    pub fn input(&mut self, input: &Input) -> Vec<Event> {
        let (ticket, request) = match input {
            Input::Propose(proposal) => (proposal.ticket, Awaited::Write),
            Input::Read { ticket } => (*ticket, Awaited::Read),
            Input::Lease(request) => (request.ticket, Awaited::Lease),
            Input::ConfChange { ticket, .. } => (*ticket, Awaited::ConfChange),
            Input::Transfer { ticket, .. } => (*ticket, Awaited::Transfer),
            Input::Tick { now } => return self.tick(now.0),
            _ => return Vec::new(),
        };
        let call = match input {
            Input::Propose(proposal) if proposal.trace.0 != 0 => Some(OpId(proposal.trace.0)),
            _ => None,
        };
        self.open.insert(ticket, Unanswered { request, call, since: self.ticks });
        Vec::new()
    }

    fn tick(&mut self, clock_ms: u64) -> Vec<Event> {
        let mut events = Vec::new();
        for &Unanswered { request, call, since } in self.open.values() {
            let ticks = self.ticks - since;
            let longest = self.longest.entry(request).or_default();
            if ticks > *longest {
                *longest = ticks;
                events.push(Event::Waited { node: self.node, request, call, ticks, has_timed_out: false });
            }
        }
        self.ticks += 1;
        events.push(Event::Tick { node: self.node, clock_ms });
        events
    }

    /// Handles an output, and returns the event to record for it.
    pub fn output(&mut self, output: &Output) -> Option<Event> {
        let (ticket, error) = match output {
            Output::Respond { ticket, answer: Answer { result, .. } } => (ticket, result.as_ref().err()),
            Output::ReadReady { ticket, result } => (ticket, result.as_ref().err()),
            _ => return None,
        };
        let Unanswered { request, call, since } = self.open.remove(ticket)?;
        let ticks = self.ticks - since;
        let is_timeout = matches!(error, Some(RequestError::Timeout | RequestError::NoLeader));
        if !is_timeout || self.shortest_timeout.get(&request).is_some_and(|shortest| *shortest <= ticks) {
            return None;
        }
        self.shortest_timeout.insert(request, ticks);
        Some(Event::Waited { node: self.node, request, call, ticks, has_timed_out: true })
    }
}
