//! The clients, which make the random calls of the workload or the planned ones of a repro file.
use std::{collections::BTreeMap, rc::Rc, time::Duration};

use detcd_core::types::Revision;
use detcd_history::{Event, NO_ANSWER, NO_CONNECTION, NodeNumber, OpId, Outcome, Request};
use detcd_oracle::model::is_refusal;
use detcd_sim_core::{
    scenario::{Link, Scenario},
    workload::{Known, draw_request, unanswered},
};
use detcd_world::clock::Delay;

use super::{Due, World, machine::Work};

pub struct Clients {
    /// No call begins after this time.
    pub end: Duration,
    all: Vec<Client>,
    open: BTreeMap<OpId, OpenCall>,
    known: Known,
}

struct Client {
    node: NodeNumber,
    calls: u64,
    open: u64,
}

struct OpenCall {
    request: Rc<Request>,
    node: NodeNumber,
    deadline: Duration,
    /// Whether the call has reached a process that has not answered it yet.
    is_served: bool,
    /// The member's revision when the call arrived.
    revision: Revision,
}

impl Clients {
    pub fn new(scenario: &Scenario) -> Clients {
        let client =
            |number| Client { node: NodeNumber(number as usize % scenario.cluster.nodes + 1), calls: 0, open: 0 };
        let all = (0..scenario.workload.clients).filter(|_| scenario.calls.is_none()).map(client).collect();
        Clients { end: Duration::MAX, all, open: BTreeMap::new(), known: Known::default() }
    }

    /// The request of an open call. `None` if its client has given up.
    pub fn request(&self, op: OpId) -> Option<Rc<Request>> {
        self.open.get(&op).map(|call| call.request.clone())
    }

    pub fn note_revision(&mut self, op: OpId, revision: Revision) {
        self.open.entry(op).and_modify(|call| call.revision = revision);
    }

    pub fn revision(&self, op: OpId) -> Revision {
        self.open.get(&op).map_or(Revision(0), |call| call.revision)
    }
}

impl World {
    pub(super) fn plan_calls(&mut self) {
        (0..self.clients.all.len() as u64).for_each(|client| self.plan_call(client));
        for (place, call) in (0..).zip(self.scenario.clone().calls.iter().flatten()) {
            self.after(Duration::from_micros(call.at_us), Due::NextCall(place));
        }
    }

    fn plan_call(&mut self, client: u64) {
        let options = &self.scenario.workload;
        let mean_ns = options.clients * 1_000_000_000 / options.ops_per_second;
        let pause = Duration::from_nanos(self.below(2 * mean_ns));
        let at = self.scenario.workload.skip_rest(self.now + pause);
        if at < self.clients.end {
            self.queue.push(at, Due::NextCall(client));
        }
    }

    /// Makes the next call. `number` is the number of a client, or the position of a planned call.
    pub(super) fn next_call(&mut self, number: u64) {
        if let Some(calls) = &self.scenario.calls {
            let call = &calls[number as usize];
            return self.call(call.op(), call.node(), call.request.clone());
        }
        self.plan_call(number);
        let Clients { all, known, .. } = &mut self.clients;
        let (client, options) = (&mut all[number as usize], &self.scenario.workload);
        if client.open == options.calls_at_once {
            return;
        }
        client.calls += 1;
        client.open += 1;
        let (op, own) = (OpId::new(number, client.calls), client.node);
        let request = draw_request(self.seed.child("call", op.0), format!("c{number}-{}", op.call()), options, known);
        // Members do not forward these requests in the fast world, so the client asks the leader itself.
        let is_for_leader = matches!(request, Request::Renew(_) | Request::TimeToLive(_));
        let leader = is_for_leader.then(|| self.node_of(self.status(own)?.leader?)).flatten();
        self.call(op, leader.unwrap_or(own), request);
    }

    fn call(&mut self, op: OpId, node: NodeNumber, request: Request) {
        self.recorder.record(Event::Call {
            op,
            client: op.client(),
            node,
            request: request.clone(),
            token: None,
            requires_leader: false,
        });
        let deadline = self.now + Duration::from_millis(self.scenario.workload.timeout_ms);
        let call = OpenCall { request: Rc::new(request), node, deadline, is_served: false, revision: Revision(0) };
        self.clients.open.insert(op, call);
        let takes = self.client_latency();
        self.after(takes, Due::Arrives(op));
    }

    fn client_latency(&mut self) -> Duration {
        let Link { latency_us_min, latency_us_mean, .. } = self.scenario.network.clients;
        self.draw(Delay::new(latency_us_min, latency_us_mean))
    }

    pub(super) fn call_arrives(&mut self, op: OpId) {
        let Some(node) = self.clients.open.get(&op).map(|call| call.node) else { return };
        let Some(process) = self.process(node) else {
            return self.send_outcome(op, Outcome::Failed(NO_CONNECTION.into()));
        };
        self.clients.open.entry(op).and_modify(|call| call.is_served = true);
        self.push(process, Work::Call(op));
    }

    pub(super) fn send_outcome(&mut self, op: OpId, outcome: Outcome) {
        self.clients.open.entry(op).and_modify(|call| call.is_served = false);
        let takes = self.client_latency();
        self.after(takes, Due::Returns(op, Box::new(outcome)));
    }

    pub(super) fn call_returns(&mut self, op: OpId, outcome: Outcome) {
        let Some(OpenCall { request, node, .. }) = self.clients.open.remove(&op) else { return };
        self.clients.known.learn(&request, &outcome);
        let has_failed = outcome.trouble().is_some_and(|why| !is_refusal(why) && !why.starts_with("InvalidArgument"));
        self.recorder.record(Event::Return { op, outcome });
        // A client switches to a random node after a failure, and sometimes for no reason, so that all members get
        // calls.
        let moves = has_failed || self.below(100) == 0;
        let other = self.any_node();
        if let Some(client) = self.clients.all.get_mut(op.client() as usize) {
            client.open -= 1;
            client.node = if moves && client.node == node { other } else { client.node };
        }
    }

    pub(super) fn give_up_calls(&mut self) {
        let now = self.now;
        self.end_calls(|call| call.deadline <= now, NO_ANSWER);
    }

    /// Fails the calls that this node was serving, because its process has ended.
    pub(super) fn break_calls(&mut self, node: NodeNumber) {
        self.end_calls(|call| call.node == node && call.is_served, "Unavailable: the connection broke");
    }

    fn end_calls(&mut self, ends: impl Fn(&OpenCall) -> bool, why: &str) {
        let ended = self.clients.open.iter().filter(|(_, call)| ends(call));
        let outcomes: Vec<_> = ended.map(|(op, call)| (*op, unanswered(&call.request, why.to_owned()))).collect();
        outcomes.into_iter().for_each(|(op, outcome)| self.call_returns(op, outcome));
    }
}
