//! No more calls fail than the scenario allows. So a scenario can claim that members stop without failing a call.
//!
//! How it checks: it counts the calls that end with an error, or without an answer. Some errors do not count:
//! - refusals of a correct store, such as "key not found", and the end of a client's wait for a lock;
//! - "no connection": the client had not sent the call. etcd's clients then use another connection;
//! - Unavailable as the answer to a read, as after a change of the leader. etcd's clients repeat such reads.
use std::collections::BTreeSet;

use super::shared::finding::{CHECKED, Checker, Finding, NOTHING, Violation};
use crate::{
    history::{Event, NO_CONNECTION, OpId, Stamped, WAITED_ENOUGH},
    model,
};

pub struct FailedCalls {
    allowed: u64,
    failed: u64,
    /// Writes without an answer so far.
    writes: BTreeSet<OpId>,
}

impl FailedCalls {
    pub fn new(allowed: u64) -> FailedCalls {
        FailedCalls { allowed, failed: 0, writes: BTreeSet::new() }
    }
}

impl Checker for FailedCalls {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let (op, outcome) = match &event.event {
            Event::Call { op, request, .. } if request.writes() => {
                self.writes.insert(*op);
                return Ok(NOTHING);
            }
            Event::Return { op, outcome } => (op, outcome),
            _ => return Ok(NOTHING),
        };
        let is_write = self.writes.remove(op);
        let failed = |error: &&str| {
            let client_tries_again = error.starts_with(NO_CONNECTION) || !is_write && error.starts_with("Unavailable");
            !client_tries_again && !model::is_refusal(error) && !error.starts_with(WAITED_ENOUGH)
        };
        let Some(error) = outcome.trouble().filter(failed) else { return Ok(CHECKED) };
        self.failed += 1;
        if self.failed <= self.allowed {
            return Ok(CHECKED);
        }
        let expected = format!("at most {} failed calls in this scenario", self.allowed);
        let got = format!("{error:?}, and {} failed calls with this one", self.failed);
        Violation::new(format!("call {op}"), expected, got).about_call(*op).report()
    }
}
