//! Conf changes: the checks before one is proposed, and the answer after it was applied.
//!
//! The checks protect the quorum, as etcd's do (`mayAddMember`, `mayRemoveMember` and `mayPromoteMember` in
//! `server/etcdserver/server.go`). They depend on which members are connected to the one that receives the request.
//! Other members cannot know that, so the state machine cannot repeat the checks. Whether a conf change is valid (the
//! id exists, the URL is free) is decided by the state machine when it is applied, in the same way on every member.
use std::sync::Arc;

use super::{
    Output, Replica, conf_change_entry,
    io::{Answer, Peers},
};
use crate::{
    error::RequestError,
    event::{NodeEvent, Role},
    image, limits,
    state_machine::{
        Response,
        membership::{ConfChange, ConfChangeError, Member, Membership},
    },
    types::{Index, MemberId, RequestId, Revision, Ticket, TraceId},
};

/// A conf change that was applied and whose caller has no answer yet.
///
/// The caller is answered only once the commit of the change is durable, and known to a member that stays in the
/// cluster. After a removal the caller may wipe the removed member, so the cluster must no longer need it.
#[derive(Clone)]
pub(super) struct AppliedConfChange {
    pub request: RequestId,
    pub index: Index,
    pub result: Result<Arc<Membership>, ConfChangeError>,
    /// The store's revision when the change was applied.
    pub revision: Revision,
}

image!(AppliedConfChange { request, index, result, revision });

impl Replica {
    pub(super) fn propose_conf_change(
        &mut self,
        ticket: Ticket,
        trace: TraceId,
        change: ConfChange,
        peers: &Peers,
        out: &mut Vec<Output>,
    ) {
        let request = self.proposals.next_id();
        out.push(Output::Note(NodeEvent::Proposed { trace, request }));
        if let Err(error) = self.check_conf_change(&change, peers) {
            self.reject(ticket, request, error, out);
        } else if self.proposals.is_full() {
            self.reject(ticket, request, RequestError::TooManyRequests, out);
        } else {
            let deadline = self.ticks + self.config.conf_change_ticks();
            self.proposals.await_conf_change(request, ticket, self.ticks, deadline);
            let entry = conf_change_entry::encode_within(change, request, Some(self.config.learners_max));
            self.proposals.enqueue(request, entry);
        }
    }

    fn check_conf_change(&self, change: &ConfChange, peers: &Peers) -> Result<(), RequestError> {
        let strict = self.config.strict_reconfig_check;
        match change {
            ConfChange::Add(member) if strict => self.check_addition(member, peers),
            ConfChange::Remove(id) if strict => self.check_removal(*id, peers),
            ConfChange::Promote(id) => self.check_promotion(*id),
            ConfChange::Add(_) | ConfChange::Remove(_) | ConfChange::UpdatePeers(..) => Ok(()),
        }
    }

    fn check_addition(&self, member: &Member, peers: &Peers) -> Result<(), RequestError> {
        let membership = &self.state_machine.membership;
        if !member.is_learner && !membership.could_gain_voter() {
            return Err(RequestError::NotEnoughStarted);
        }
        // There must be a quorum even if the new member never starts.
        let voters = membership.voters().count();
        let quorum = voters.div_ceil(2) + 1;
        if voters == 1 || self.healthy_voters(peers) >= quorum { Ok(()) } else { Err(RequestError::UnhealthyCluster) }
    }

    fn check_removal(&self, id: MemberId, peers: &Peers) -> Result<(), RequestError> {
        let membership = &self.state_machine.membership;
        if membership.get(id).is_some_and(|member| member.is_learner) {
            return Ok(());
        }
        if !membership.could_lose_voter(id) {
            return Err(RequestError::NotEnoughStarted);
        }
        let remaining = membership.voters().count().saturating_sub(1);
        let quorum = remaining / 2 + 1;
        let is_safe = if id == self.config.id || peers.connected.contains(&id) {
            self.healthy_voters(peers) > quorum
        } else {
            // The member to be removed seems to be down. But it may only just have lost its connection, and its removal
            // must not depend on its own vote. So require that the other connected members form a quorum.
            self.voters_in(&peers.connected) >= quorum
        };
        if is_safe { Ok(()) } else { Err(RequestError::UnhealthyCluster) }
    }

    fn check_promotion(&self, id: MemberId) -> Result<(), RequestError> {
        if self.consensus.role() != Role::Leader {
            return Err(RequestError::NotLeader);
        }
        match self.consensus.caught_up_percent(id) {
            None => Err(RequestError::MemberNotFound),
            Some(percent) if percent < limits::PROMOTABLE_LOG_PERCENT => Err(RequestError::LearnerNotReady),
            Some(_) if self.config.strict_reconfig_check && !self.state_machine.membership.could_promote() => {
                Err(RequestError::NotEnoughStarted)
            }
            Some(_) => Ok(()),
        }
    }

    /// The number of voters that are healthy, including this member.
    fn healthy_voters(&self, peers: &Peers) -> usize {
        self.voters_in(&peers.healthy)
    }

    /// Counts the voters in `members`. The local member counts too if it is a voter, even if it is not listed.
    fn voters_in(&self, members: &[MemberId]) -> usize {
        let is_in = |member: &&Member| member.id == self.config.id || members.contains(&member.id);
        self.state_machine.membership.voters().filter(is_in).count()
    }

    /// Answers the callers of applied conf changes, once that is safe: see [`AppliedConfChange`].
    pub(super) fn answer_conf_changes(&mut self, out: &mut Vec<Output>) {
        if !self.consensus.conf_changes_are_durable() || self.consensus.is_removal_unconfirmed() {
            return;
        }
        for AppliedConfChange { request, index, result, revision } in std::mem::take(&mut self.applied_conf_changes) {
            if let Some(ticket) = self.proposals.complete(request) {
                out.push(Output::Note(NodeEvent::Acknowledged { request, index }));
                let result = result.map(Response::Members).map_err(RequestError::from);
                let answer = Answer { result, revision, term: self.consensus.term() };
                out.push(Output::Respond { ticket, answer });
            }
        }
    }
}

impl From<ConfChangeError> for RequestError {
    fn from(error: ConfChangeError) -> RequestError {
        match error {
            ConfChangeError::Removed(_) | ConfChangeError::Unknown(_) => RequestError::MemberNotFound,
            ConfChangeError::Exists(_) => RequestError::MemberExists,
            ConfChangeError::UrlInUse(_) => RequestError::PeerUrlExists,
            ConfChangeError::NotLearner(_) => RequestError::NotLearner,
            ConfChangeError::TooManyLearners => RequestError::TooManyLearners,
            ConfChangeError::LastVoter => RequestError::NotEnoughStarted,
        }
    }
}
