//! The operators of the fault `random_operators`. They ask any member for any change, and wait for no answer.
//!
//! Even after the fault has ended, they start each member that was added, and wipe each member whose removal they learn
//! of.
use std::{collections::BTreeMap, time::Duration};

use detcd_core::{
    error::RequestError,
    replica::Peers,
    state_machine::{
        Response,
        membership::{ConfChange, Member},
    },
    types::{MemberId, Ticket},
};
use detcd_history::NodeNumber;

use super::{
    Due, World,
    machine::described,
    operator::{Step, returned},
};

#[derive(Default)]
pub struct RandomOperators {
    /// The number of requests that succeeded.
    pub changes: u64,
    /// Whether the operators have made any request.
    have_begun: bool,
    open: BTreeMap<Ticket, Step>,
    /// For each empty machine, the member that will run on it if the request to add that member succeeds.
    newcomers: BTreeMap<NodeNumber, Member>,
}

impl RandomOperators {
    pub fn wait_for(&self, ticket: Ticket) -> bool {
        self.open.contains_key(&ticket)
    }
}

impl World {
    /// Makes one random request, and schedules the next request unless its time would be after `end`.
    pub(super) fn ask_at_random(&mut self, period: Duration, end: Duration) {
        let pause = self.up_to(2 * period);
        if self.now + pause < end {
            self.after(pause, Due::RandomRequest(Box::new((period, end))));
        }
        let node = self.leader_or_any();
        let Some(process) = self.process(node) else { return };
        let Some(step) = self.draw_step() else { return };
        let peers = self.draw_peers(node);
        self.random_operators.have_begun = true;
        let ticket = self.next_ticket();
        self.random_operators.open.insert(ticket, step.clone());
        self.ask(process, step, peers);
    }

    fn leader_or_any(&mut self) -> NodeNumber {
        self.recorder.leader().filter(|_| self.below(2) == 0).unwrap_or_else(|| self.any_node())
    }

    fn draw_step(&mut self) -> Option<Step> {
        let choice = self.below(10);
        let node = if choice < 2 { self.leader_or_any() } else { self.any_node() };
        let member = self.machine(node).member;
        let change = match choice {
            0..6 if member == MemberId(0) => {
                let token = self.now.as_nanos().to_string();
                let new = self.random_operators.newcomers.entry(node).or_insert_with(|| described(node, &token));
                ConfChange::Add(Member { is_learner: choice % 2 == 1, name: String::new(), ..new.clone() })
            }
            _ if member == MemberId(0) => return None,
            0..2 => ConfChange::Remove(member),
            2..4 => ConfChange::UpdatePeers(member, vec![format!("http://moved-{}:2380", self.below(4))]),
            4..7 => return Some(Step::Transfer(member)),
            _ => ConfChange::Promote(self.recorder.members().learners.first().map_or(member, |id| MemberId(*id))),
        };
        Some(Step::Change(change))
    }

    /// Picks at random which peers the member believes to be connected, because a member may be wrong about that.
    fn draw_peers(&mut self, node: NodeNumber) -> Peers {
        let others = self.nodes().filter(|other| *other != node).map(|other| self.machines[other.0 - 1].member);
        let mut connected: Vec<_> = others.collect();
        connected.retain(|_| self.below(10) > 0);
        Peers { healthy: connected.iter().copied().filter(|_| self.below(10) > 0).collect(), connected }
    }

    pub(super) fn random_operator_is_answered(&mut self, ticket: Ticket, result: Result<Response, RequestError>) {
        self.recorder.record(returned(ticket, &result));
        self.random_operators.changes += u64::from(result.is_ok());
        if let (Some(Step::Change(ConfChange::Remove(member))), Ok(_)) =
            (self.random_operators.open.remove(&ticket), result)
        {
            self.plan_retirement(member);
        }
    }

    /// Called when a member has applied a conf change. For each member that has now been added, prepares its machine
    /// and schedules its start.
    pub(super) fn install_newcomers(&mut self) {
        let members = self.recorder.members();
        let is_added = |new: &Member| members.voters.contains(&new.id.0) || members.learners.contains(&new.id.0);
        let added: Vec<_> = self.random_operators.newcomers.extract_if(.., |_, new| is_added(new)).collect();
        for (node, new) in added {
            self.machine(node).wipe(new.id);
            let delay = self.up_to(self.election);
            self.after(delay, Due::Join(node));
        }
    }

    /// Schedules the wipe of every member that the leader lists as removed. The operators cannot rely on the answers to
    /// their removal requests, because an answer may be lost.
    pub(super) fn look_for_removed_members(&mut self) {
        let Some(leader) = self.recorder.leader().filter(|_| self.random_operators.have_begun) else { return };
        let Some(running) = &self.machine(leader).process else { return };
        let status = running.replica.status();
        if status.conf_changes_are_durable && !status.is_removal_unconfirmed {
            let membership = running.replica.state_machine().membership.clone();
            membership.removed().for_each(|member| self.plan_retirement(member));
        }
    }

    /// Schedules the wipe of a removed member. Until then the member keeps running, and may restart.
    pub(super) fn plan_retirement(&mut self, member: MemberId) {
        if self.random_operators.have_begun && self.node_of(member).is_some() {
            let delay = self.up_to(4 * self.election);
            self.after(delay, Due::Retire(member));
        }
    }

    pub(super) fn retire(&mut self, member: MemberId) {
        if let Some(node) = self.node_of(member) {
            self.reinstall(node, MemberId(0));
            self.record_healthy();
        }
    }
}
