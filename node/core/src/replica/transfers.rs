//! Leader transfers that operators requested.
use super::{Output, Replica, io::Answer};
use crate::{
    error::RequestError,
    event::Role,
    image,
    state_machine::Response,
    types::{MemberId, Ticket},
};

/// A leader transfer whose caller has no answer yet.
#[derive(Clone)]
pub(super) struct PendingTransfer {
    ticket: Ticket,
    to: MemberId,
    /// The tick at which the transfer times out.
    deadline: u64,
}

image!(PendingTransfer { ticket, to, deadline });

impl Replica {
    pub(super) fn transfer_leadership(&mut self, ticket: Ticket, to: MemberId, out: &mut Vec<Output>) {
        let error = match self.state_machine.membership.get(to) {
            _ if self.consensus.role() != Role::Leader => RequestError::NotLeader,
            Some(member) if !member.is_learner => {
                if to != self.config.id {
                    self.consensus.transfer_leadership(to);
                }
                let deadline = self.ticks + self.config.request_ticks();
                return self.transfers.push(PendingTransfer { ticket, to, deadline });
            }
            _ => RequestError::BadTransferee,
        };
        self.answer_transfer(ticket, Err(error), out);
    }

    /// Answers the transfers that have succeeded, have failed or have timed out.
    pub(super) fn answer_transfers(&mut self, out: &mut Vec<Output>) {
        if self.transfers.is_empty() {
            return;
        }
        let (leader, transferee) = (self.consensus.leader(), self.consensus.transferee());
        for transfer in std::mem::take(&mut self.transfers) {
            let PendingTransfer { ticket, to, deadline } = transfer;
            if leader == Some(to) {
                self.answer_transfer(ticket, Ok(Response::Done), out);
            } else if self.ticks < deadline && (transferee == Some(to) || leader.is_none()) {
                self.transfers.push(transfer);
            } else {
                // The target did not become leader. Either raft gave up after an election timeout, or a later transfer
                // replaced this one.
                self.answer_transfer(ticket, Err(RequestError::Timeout), out);
            }
        }
    }

    pub(super) fn reject_transfers(&mut self, error: RequestError, out: &mut Vec<Output>) {
        for PendingTransfer { ticket, .. } in std::mem::take(&mut self.transfers) {
            self.answer_transfer(ticket, Err(error), out);
        }
    }

    fn answer_transfer(&self, ticket: Ticket, result: Result<Response, RequestError>, out: &mut Vec<Output>) {
        let (revision, term) = (self.state_machine.store.revision(), self.consensus.term());
        out.push(Output::Respond { ticket, answer: Answer { result, revision, term } });
    }
}
