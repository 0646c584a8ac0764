//! A member writes only what a client or its configuration asks for.
//!
//! How it checks: each entry that is not a client's write must have a reason when it is proposed.
//! - A transaction must be a step of a `Lock` or `Campaign` call at this member that has not succeeded yet.
//! - A compaction keeps as much history as the retention setting requires, measured on the member's own clock.
//!   Compactions resume once the faults have ended.
//! - The alarm NOSPACE needs a quota. The alarm CORRUPT is always a violation, because either the alarm is false or the
//!   members' data differs.
//!
//! What it does not see: whether the data has really reached the quota. `leases` checks when leases are revoked.
use std::collections::BTreeMap;

use detcd_history::{
    AlarmKind, Compare, Concurrency, Event, Field, Maintenance, Nanos, NodeNumber, OpId, Outcome, Phase, Request,
    Stamped, Txn, outcome::ExpectedOutcome,
};

use super::{
    CheckerConfig, Retention,
    shared::{
        clocks::Clocks,
        finding::{CHECKED, Checker, Finding, NOTHING, Stop, Violation},
        log_replay::LogReplay,
    },
};
use crate::{describe, model::concurrency};

/// A leader must compact the history that is older than the retention period within this many retention periods.
const COMPACTED_WITHIN: u64 = 3;
/// A healthy quorum has a leader within this many election timeouts.
const ELECTED: u64 = 8;

pub struct OwnWrites {
    config: CheckerConfig,
    replay: LogReplay,
    clocks: Clocks,
    /// One `(time, revision)` per revision. The time is when the first member applied it.
    revisions: Vec<(Nanos, i64)>,
    /// `Lock` and `Campaign` calls that have not succeeded. A member may still work on such a call after its client has
    /// given up.
    entrants: BTreeMap<OpId, (NodeNumber, Concurrency)>,
    /// The time since which the leader has been free to compact, because neither a fault nor an alarm has prevented it.
    may_compact_since: Option<Nanos>,
}

impl Checker for OwnWrites {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let entry = self.replay.observe(event).map_err(Stop::into_undecided)?;
        self.clocks.observe(event);
        let state = self.replay.model.state();
        if self.may_compact_since.is_some() && state.has_alarm(AlarmKind::Corrupt) {
            self.may_compact_since = Some(event.at);
        }
        if let Some(entry) = entry {
            if state.revision > entry.revision_before {
                self.revisions.push((event.at, state.revision));
            }
            return Ok(CHECKED);
        }
        match &event.event {
            Event::Call { op, node, request: request @ Request::Concurrency(call), .. }
                if request.entrant().is_some() =>
            {
                self.entrants.insert(*op, (*node, call.clone()));
            }
            Event::Return { op, outcome: Outcome::Ok(_) } => drop(self.entrants.remove(op)),
            Event::OwnWrite { node, write, .. } => {
                if let Err(expected) = self.check(event.at, *node, write) {
                    return Violation::new(format!("{node} writes by itself"), expected, describe::request(write))
                        .report();
                }
            }
            Event::Phase(Phase::Recovery) if self.config.expected_outcome == ExpectedOutcome::Converges => {
                self.may_compact_since = Some(event.at);
            }
            Event::Phase(Phase::Over) => return self.check_compacted(event.at),
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl OwnWrites {
    pub fn new(config: &CheckerConfig) -> OwnWrites {
        let replay = LogReplay::default();
        let revisions = vec![(Nanos(0), replay.model.store.revision())];
        OwnWrites {
            config: *config,
            replay,
            clocks: Clocks::default(),
            revisions,
            entrants: BTreeMap::new(),
            may_compact_since: None,
        }
    }

    /// Checks that the member has a reason for this write. The error says what was expected.
    fn check(&self, now: Nanos, node: NodeNumber, write: &Request) -> Result<(), String> {
        match write {
            Request::Compact(compact) => {
                let newest = match self.config.retention.ok_or("no compaction, as there is no retention")? {
                    Retention::Time(time) => {
                        self.last_revision(|at| self.clocks.own(node, at, now) >= time.as_nanos() as u64)
                    }
                    Retention::Revisions(kept) => self.replay.model.store.revision() - kept,
                };
                if compact.revision > newest {
                    return Err(format!("it to keep the history from revision {newest} on, as the retention says"));
                }
                Ok(())
            }
            Request::Maintenance(Maintenance::Raise(alarm)) => match alarm.kind {
                AlarmKind::NoSpace if self.config.has_quota => Ok(()),
                AlarmKind::NoSpace => Err("no alarm, as there is space".into()),
                AlarmKind::Corrupt => Err("it to find that all members have the same data".into()),
            },
            _ if self.entrants.values().rev().any(|(at, call)| *at == node && is_step(call, write)) => Ok(()),
            _ => Err("a step of a lock or a campaign that a client has called there".into()),
        }
    }

    fn check_compacted(&self, now: Nanos) -> Finding {
        let Some(Retention::Time(time)) = self.config.retention else { return Ok(NOTHING) };
        let within_ns = COMPACTED_WITHIN * time.as_nanos() as u64 + ELECTED * self.config.election_ms * 1_000_000;
        if self.may_compact_since.is_none_or(|since| now.0 < since.0 + within_ns) {
            return Ok(NOTHING);
        }
        let due = self.last_revision(|at| self.clocks.shortest(at, now) >= within_ns);
        let compacted = self.replay.model.state().compacted;
        if compacted < due {
            let expected =
                format!("a compaction at revision {due} or later, as the retention is {} ms", time.as_millis());
            return Violation::new("the store, at the end", expected, format!("the last one was at {compacted}"))
                .report();
        }
        Ok(CHECKED)
    }

    /// Returns the last revision that was applied at a time for which `is_old` is true, or 0 if there is none.
    fn last_revision(&self, is_old: impl Fn(Nanos) -> bool) -> i64 {
        self.revisions.iter().rfind(|(at, _)| is_old(*at)).map_or(0, |(_, revision)| *revision)
    }
}

fn is_step(call: &Concurrency, write: &Request) -> bool {
    let Request::Txn(Txn { compares, .. }) = write else { return false };
    let [Compare { field: Field::Created(created), .. }] = compares[..] else { return false };
    match call {
        Concurrency::Lock { contender, .. } => {
            [concurrency::enter(contender, &"".into()), concurrency::leave(contender, created)].contains(write)
        }
        Concurrency::Campaign { contender, value, .. } => [
            concurrency::enter(contender, value),
            concurrency::proclaim(contender, created, value),
            concurrency::leave(contender, created),
        ]
        .contains(write),
        _ => false,
    }
}
