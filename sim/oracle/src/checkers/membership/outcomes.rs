//! Follows each request of an operator into the log, to check that a rejected one has no effect.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{OperatorError, OperatorRequest, Text};

use super::check;
use crate::checkers::shared::finding::{Finding, NOTHING, Violation};

/// Tracks what became of the operators' requests, which are identified by their numbers.
#[derive(Default)]
pub struct Outcomes {
    /// Maps a request id in the log to the number of the operator's request.
    proposed: BTreeMap<u64, u64>,
    /// Maps each request to promote a learner to the learner's id, until the request has a definite outcome. A
    /// forwarded promotion reaches the leader without the number of its request.
    promotions: BTreeMap<u64, u64>,
    /// The request ids in the log of the changes that have left their members.
    passed_on: BTreeSet<u64>,
    /// Maps a log index to the number of the operator's request in that entry, and to the entry's request id.
    entries: BTreeMap<u64, (u64, u64)>,
    /// The log index of each request that took effect.
    applied: BTreeMap<u64, u64>,
    /// The error of each request that was definitely rejected.
    rejected: BTreeMap<u64, Text>,
}

impl Outcomes {
    pub fn called(&mut self, number: u64, what: &OperatorRequest) {
        if let OperatorRequest::Promote { member } = what {
            self.promotions.insert(number, *member);
        }
    }

    pub fn returned(&mut self, number: u64, error: Option<&OperatorError>) -> Finding {
        match error {
            Some(OperatorError { definite: false, .. }) => return Ok(NOTHING),
            Some(OperatorError { why, .. }) => drop(self.rejected.insert(number, why.clone())),
            None => {}
        }
        self.promotions.remove(&number);
        self.check(number)
    }

    pub fn proposed(&mut self, request: u64, number: u64) {
        self.proposed.insert(request, number);
    }

    pub fn entry_applied(&mut self, index: u64, request: u64) {
        if let Some(number) = self.proposed.get(&request) {
            self.entries.insert(index, (*number, request));
        }
    }

    /// Notes that the conf change at this index was valid.
    pub fn took_effect(&mut self, index: u64) -> Finding {
        let Some(&(number, _)) = self.entries.get(&index) else { return Ok(NOTHING) };
        self.applied.insert(number, index);
        self.check(number)
    }

    pub fn promotion_accepted(&mut self, request: u64, learner: u64) {
        let mut open = self.promotions.iter().filter(|(_, member)| **member == learner);
        if let (Some((number, _)), None) = (open.next(), open.next()) {
            self.proposed.insert(request, *number);
        }
    }

    pub fn passed_on(&mut self, request: u64) -> Finding {
        let Some(number) = self.proposed.get(&request) else { return Ok(NOTHING) };
        self.passed_on.insert(request);
        self.check(*number)
    }

    /// Reports a request that was definitely rejected but took effect, or still may.
    fn check(&self, number: u64) -> Finding {
        let Some(why) = self.rejected.get(&number) else { return Ok(NOTHING) };
        let subject = format!("the operator's request {number}");
        if let Some(index) = self.applied.get(&number) {
            let got = format!("conf change {index} makes it");
            return Violation::new(subject, format!("no effect: {why}"), got).at_index(*index).report();
        }
        let is_open = |request: &u64| {
            self.proposed[request] == number && !self.entries.values().any(|entry| *entry == (number, *request))
        };
        check(!self.passed_on.iter().any(is_open), || {
            Violation::new(subject, "an error that leaves the outcome open, as the change has left its member", &**why)
        })
    }
}
