//! No more calls fail than the scenario allows. With this checker, a scenario can claim that stopping members makes no
//! call fail.
//!
//! How it checks: it counts the calls that end with an error, or without an answer. Some errors do not count:
//! - refusals of a correct store, such as "key not found", and the end of a client's wait for a lock;
//! - "no connection": the client had not sent the call. etcd's clients then use another connection;
//! - Unavailable as the answer to a read, as after a change of the leader. etcd's clients repeat such reads.
//! - errors after which etcd's clients log in and retry the call, unless a client gets more than [`LOG_INS_MAX`] in a
//!   row.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{Answer, Body, Event, NO_CONNECTION, OpId, Outcome, Stamped, WAITED_ENOUGH};

use super::shared::finding::{CHECKED, Checker, Finding, NOTHING, Violation};
use crate::model::{self, Refusal};

/// The number of times in a row that a client may be told to log in before this counts as a failure. Several logins may
/// be needed, because a client may try its own token, then a newer token of another client, and then a token from a
/// member that restarts.
const LOG_INS_MAX: u64 = 3;

pub struct FailedCalls {
    allowed: u64,
    failed: u64,
    /// Writes without an answer so far.
    writes: BTreeSet<OpId>,
    /// For each client, the number of times in a row that it was told to log in.
    log_ins: BTreeMap<u64, u64>,
}

impl FailedCalls {
    pub fn new(allowed: u64) -> FailedCalls {
        FailedCalls { allowed, failed: 0, writes: BTreeSet::new(), log_ins: BTreeMap::new() }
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
        let log_ins = self.log_ins.entry(op.client()).or_default();
        match outcome {
            Outcome::Ok(Answer { body: Body::Token(_), .. }) => {}
            Outcome::Failed(error) if Refusal::of(error).is_some_and(Refusal::needs_log_in) => *log_ins += 1,
            _ => *log_ins = 0,
        }
        let is_locked_out = *log_ins > LOG_INS_MAX;
        let failed = |error: &&str| {
            let client_tries_again = error.starts_with(NO_CONNECTION) || !is_write && error.starts_with("Unavailable");
            is_locked_out || !client_tries_again && !model::is_refusal(error) && !error.starts_with(WAITED_ENOUGH)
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
