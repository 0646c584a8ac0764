//! The operator, who transfers leadership and replaces members, one change at a time.
use std::{collections::VecDeque, time::Duration};

use detcd_core::{
    error::RequestError,
    replica::{Input, Peers},
    state_machine::{
        Response,
        membership::{ConfChange, Member},
    },
    types::{MemberId, Ticket, TraceId},
};
use detcd_history::{CHANGE_TRACE, Event, NodeNumber, OperatorError, OperatorRequest, Peer};

use super::{Due, Process, World, machine::described};

/// The time for which the operator waits for an answer, in election timeouts.
const PATIENCE: u32 = 3;

#[derive(Default)]
pub struct Operator {
    job: Option<Job>,
    calls: u64,
}

struct Job {
    /// The fault that this job carries out, as an index into the schedule.
    fault: usize,
    target: NodeNumber,
    /// The remaining steps. A conf change is retried until it succeeds, and a transfer is tried once.
    steps: VecDeque<Step>,
    /// The deadline of the open call, if there is one.
    waits_until: Option<Duration>,
}

#[derive(Clone)]
pub enum Step {
    Transfer(MemberId),
    Change(ConfChange),
}

impl Operator {
    /// The machine that the operator is working on.
    pub fn target(&self) -> Option<NodeNumber> {
        self.job.as_ref().map(|job| job.target)
    }
}

impl World {
    pub(super) fn begin_transfer(&mut self, fault: usize, target: NodeNumber) {
        // The leadership goes to the target. If the target is already the leader, it goes to the next machine instead.
        let leads = self.recorder.leader() == Some(target);
        let to = if leads { NodeNumber(target.0 % self.machines.len() + 1) } else { target };
        let steps = [Step::Transfer(self.machine(to).member)].into();
        self.operator.job = Some(Job { fault, target, steps, waits_until: None });
    }

    pub(super) fn begin_replacement(&mut self, fault: usize, target: NodeNumber, is_learner: bool) {
        let new = Member { is_learner, name: String::new(), ..described(target, &fault.to_string()) };
        let promotion = is_learner.then_some(ConfChange::Promote(new.id));
        let changes = [ConfChange::Remove(self.machine(target).member), ConfChange::Add(new)];
        let steps = changes.into_iter().chain(promotion).map(Step::Change).collect();
        self.operator.job = Some(Job { fault, target, steps, waits_until: None });
    }

    /// Makes the operator's next call, unless the operator is still waiting for an answer.
    pub(super) fn operate(&mut self) {
        let Some(job) = &self.operator.job else { return };
        let Some(step) = job.steps.front().cloned() else {
            let fault = job.fault;
            self.operator.job = None;
            return self.end_fault(fault);
        };
        match job.waits_until {
            Some(until) if self.now < until => return,
            Some(_) => return self.operator_is_answered(self.ticket(), Err(RequestError::Timeout)),
            None => {}
        }
        let any = self.any_node();
        let needs_leader = matches!(step, Step::Transfer(_) | Step::Change(ConfChange::Promote(_)));
        let node = self.recorder.leader().filter(|_| needs_leader).unwrap_or(any);
        let Some(process) = self.process(node) else { return };
        let until = self.now + PATIENCE * self.election;
        self.operator.job.iter_mut().for_each(|job| job.waits_until = Some(until));
        self.ask(process, step, self.peers(node));
    }

    pub(super) fn ask(&mut self, process: Process, step: Step, peers: Peers) {
        let ticket = self.next_ticket();
        let node = process.node;
        self.operator.calls += 1;
        self.recorder.record(Event::OperatorCall { change: self.operator.calls, node, what: request(&step) });
        let input = match step {
            Step::Transfer(to) => Input::Transfer { ticket, to },
            Step::Change(change) => Input::ConfChange { ticket, trace: TraceId(ticket.0), change, peers },
        };
        self.give(process, input);
    }

    /// The ticket of the operator's last call.
    fn ticket(&self) -> Ticket {
        Ticket(CHANGE_TRACE | self.operator.calls)
    }

    pub(super) fn next_ticket(&self) -> Ticket {
        Ticket(self.ticket().0 + 1)
    }

    fn peers(&self, node: NodeNumber) -> Peers {
        let is_cut = |other| [(node, other), (other, node)].iter().any(|link| self.network.cuts.contains_key(link));
        let others = self.nodes().filter(|other| *other != node && !is_cut(*other));
        let machines = others.map(|other| &self.machines[other.0 - 1]).filter(|machine| machine.works());
        let connected: Vec<_> = machines.map(|machine| machine.member).collect();
        Peers { healthy: connected.clone(), connected }
    }

    pub(super) fn operator_is_answered(&mut self, ticket: Ticket, result: Result<Response, RequestError>) {
        let is_last = ticket == self.ticket();
        let Some(job) = self.operator.job.as_mut().filter(|job| is_last && job.waits_until.is_some()) else { return };
        job.waits_until = None;
        self.recorder.record(returned(ticket, &result));
        // A leader transfer is done after one attempt, whatever its result. A conf change is also done after these
        // errors, which mean that an earlier attempt has succeeded.
        let is_done = matches!(
            (&job.steps[0], result),
            (_, Ok(_))
                | (Step::Transfer(_), _)
                | (Step::Change(ConfChange::Remove(_)), Err(RequestError::MemberNotFound))
                | (Step::Change(ConfChange::Add(_)), Err(RequestError::MemberExists))
                | (Step::Change(ConfChange::Promote(_)), Err(RequestError::NotLearner))
        );
        let (target, done) = (job.target, job.steps.pop_front_if(|_| is_done));
        match done {
            Some(Step::Change(ConfChange::Remove(_))) => {
                self.after(Duration::ZERO, Due::Reinstall(target, MemberId(0)))
            }
            Some(Step::Change(ConfChange::Add(new))) => self.after(Duration::ZERO, Due::Reinstall(target, new.id)),
            _ => {}
        }
    }

    /// Gives the machine an empty disk, and assigns it to this member or to none.
    pub(super) fn reinstall(&mut self, node: NodeNumber, member: MemberId) {
        self.kill(node, false, true);
        self.machine(node).wipe(member);
        self.start(node);
    }
}

pub fn returned(ticket: Ticket, result: &Result<Response, RequestError>) -> Event {
    let outcome = match result {
        Ok(Response::Members(members)) => Ok(members.members().map(peer).collect()),
        Ok(_) => Ok(Vec::new()),
        Err(error) => Err(OperatorError { definite: error.is_definite(), why: error.to_string().into() }),
    };
    Event::OperatorReturn { change: ticket.0 & !CHANGE_TRACE, outcome }
}

fn request(step: &Step) -> OperatorRequest {
    match step {
        Step::Transfer(to) => OperatorRequest::MoveLeader { to: to.0 },
        Step::Change(ConfChange::Add(new)) => {
            OperatorRequest::Add { url: new.peer_urls[0].as_str().into(), learner: new.is_learner }
        }
        Step::Change(ConfChange::Promote(member)) => OperatorRequest::Promote { member: member.0 },
        Step::Change(ConfChange::Remove(member)) => OperatorRequest::Remove { member: member.0 },
        Step::Change(ConfChange::UpdatePeers(member, urls)) => {
            OperatorRequest::Update { member: member.0, urls: urls.iter().map(|url| url.as_str().into()).collect() }
        }
    }
}

fn peer(member: &Member) -> Peer {
    let urls = member.peer_urls.iter().map(|url| url.as_str().into()).collect();
    Peer { member: member.id.0, name: member.name.as_str().into(), urls, learner: member.is_learner }
}
