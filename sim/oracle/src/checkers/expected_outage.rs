//! A cluster that has lost its quorum acknowledges nothing.
//!
//! How it checks: it runs only in scenarios that expect such an outage. The outage begins when disk faults have stopped
//! so many voters that the rest are not a quorum. From then on, no new call may be acknowledged, except serializable
//! reads. If the scenario expects that members stop, the outage must happen at some time. If it expects that members
//! refuse to start, the outage must last until the end. If the outage does not happen in this way, the checker is
//! undecided, because the run proves nothing.
//!
//! What it does not see: calls that began before the outage, which may still be acknowledged. Lease renewals and
//! requests for a lease's TTL may also succeed during the first election timeout, because the leader answers them
//! without a quorum for that long. `leases` checks these answers.
use std::collections::BTreeSet;

use detcd_history::{
    Event, ExitKind, Nanos, NodeNumber, OpId, Outcome, Phase, Request, Stamped, node::NodeEvent,
    outcome::ExpectedOutcome,
};

use super::shared::{
    finding::{CHECKED, Checker, Counts, Finding, NOTHING, Stop, Violation},
    latest_config::LatestConfig,
    per_node::PerNode,
};

pub struct ExpectedOutage {
    expected_outcome: ExpectedOutcome,
    latest_config: LatestConfig,
    /// The reason why each node's process ended by itself. `None` while the process runs.
    exits: PerNode<Option<ExitKind>>,
    /// The calls that began during the current outage. `None` if there is no outage.
    calls: Option<BTreeSet<OpId>>,
    /// The time at which the last outage began.
    since: Nanos,
    election_ms: u64,
    /// Whether the outage happened as the scenario expects it.
    happened: bool,
}

impl ExpectedOutage {
    pub fn new(expected_outcome: ExpectedOutcome, election_ms: u64) -> ExpectedOutage {
        let (latest_config, exits) = (LatestConfig::default(), PerNode::default());
        ExpectedOutage {
            expected_outcome,
            latest_config,
            exits,
            calls: None,
            since: Nanos(0),
            election_ms,
            happened: false,
        }
    }

    fn has_exited(&self, node: NodeNumber) -> bool {
        let is_expected = |kind: ExitKind| match kind {
            ExitKind::DiskAtStart | ExitKind::Disk | ExitKind::SnapshotDisk => true,
            ExitKind::Damage | ExitKind::Halted => self.expected_outcome != ExpectedOutcome::Stops,
            _ => false,
        };
        self.exits[node].is_some_and(is_expected)
    }

    /// Checks whether a quorum is left, after a process has started or ended or the membership has changed.
    fn update(&mut self, now: Nanos) -> Counts {
        let voters = self.latest_config.voters();
        // No member has applied its first conf change yet.
        if voters.len() == 0 {
            return NOTHING;
        }
        let quorum = voters.len() / 2 + 1;
        let left = voters.filter(|voter| !voter.is_some_and(|node| self.has_exited(node))).count();
        if left >= quorum {
            self.calls = None;
        } else if self.calls.is_none() {
            self.calls = Some(BTreeSet::new());
            self.since = now;
            self.happened |= self.expected_outcome == ExpectedOutcome::Stops;
            return CHECKED;
        }
        NOTHING
    }

    fn returned(&mut self, op: OpId, outcome: &Outcome) -> Finding {
        if !self.calls.as_mut().is_some_and(|calls| calls.remove(&op)) {
            return Ok(NOTHING);
        }
        if let Outcome::Ok(answer) = outcome {
            let expected = "no acknowledgement, as too many voters have stopped because of their disks";
            let got = format!("member {:x} acknowledged it", answer.member);
            return Violation::new(format!("call {op}"), expected, got).about_call(op).report();
        }
        Ok(CHECKED)
    }
}

impl Checker for ExpectedOutage {
    fn observe(&mut self, event: &Stamped) -> Finding {
        self.latest_config.observe(event);
        match &event.event {
            Event::Started { node, .. } => {
                self.exits[*node] = None;
                return Ok(self.update(event.at));
            }
            Event::Exited { node, kind } => {
                self.exits[*node] = Some(*kind);
                return Ok(self.update(event.at));
            }
            Event::Node { event: NodeEvent::ConfChangeApplied { .. }, .. } => return Ok(self.update(event.at)),
            Event::Call { op, request, .. } if !request.is_serializable() => {
                let is_leaders_own = matches!(request, Request::Renew(_) | Request::TimeToLive(_))
                    && event.at.0 - self.since.0 <= self.election_ms * 1_000_000;
                if let Some(calls) = self.calls.as_mut().filter(|_| !is_leaders_own) {
                    calls.insert(*op);
                }
            }
            Event::Return { op, outcome } => return self.returned(*op, outcome),
            Event::Phase(Phase::Over) => self.happened |= self.calls.is_some(),
            _ => {}
        }
        Ok(NOTHING)
    }

    fn finish(&mut self) -> Finding {
        if self.happened {
            return Ok(NOTHING);
        }
        let why = match self.expected_outcome {
            ExpectedOutcome::Stops => "the scenario expects that disks stop a quorum, but a quorum was always left",
            _ => "the scenario expects that members refuse to start, but at the end a quorum was running",
        };
        Err(Stop::Undecided(why.into()))
    }
}
