//! After the faults end, the cluster recovers within a bound.
//!
//! How it checks: the time allowed for recovery begins with [`Phase::Recovery`]. Within that time, a running member
//! must become leader, and a write that began in this phase must be acknowledged. Every running member must also catch
//! up to the highest index that had been applied when that write was acknowledged. At [`Phase::Over`] all running
//! members must have applied what any member had applied a moment before. The small lag is allowed because leaders
//! still revoke leases after the clients have stopped. While a fault is still active, because the scenario never
//! repairs it, it is enough if a quorum meets these conditions.
//!
//! What it does not see: how the cluster behaves during the faults (see `bounded_latency` for the time before them).
use std::collections::VecDeque;

use detcd_history::{
    Event, Nanos, NodeNumber, OpId, Outcome, Phase, Stamped,
    node::{NodeEvent, Role},
};

use super::shared::{
    finding::{CHECKED, Checker, Counts, Finding, NOTHING, Stop, Violation},
    per_node::PerNode,
};

/// At the end of the run, a member may lag behind by this many milliseconds.
const LAG_MS: u64 = 1_500;

pub struct Recovery {
    /// The number of voters in the newest configuration that any member has applied.
    voters: usize,
    /// The log index of the conf change that produced the newest configuration.
    config_index: u64,
    bound_ms: u64,
    members: PerNode<Member>,
    active_faults: u64,
    /// The time at which the faults ended.
    begins_at: Option<Nanos>,
    has_leader: bool,
    /// The writes that began after the faults ended, and have not returned.
    writes: Vec<OpId>,
    any_write_called: bool,
    /// The index that members must catch up to. It is the highest that any member had applied when the first write
    /// after the faults was acknowledged.
    target: Option<u64>,
    is_caught_up: bool,
    /// One `(time, index)` per recent log entry. The time is when the first member applied it.
    first_applied: VecDeque<(Nanos, u64)>,
    is_over: bool,
}

#[derive(Default)]
struct Member {
    is_running: bool,
    is_leader: bool,
    applied: u64,
}

impl Recovery {
    pub fn new(voters: usize, bound_ms: u64) -> Recovery {
        Recovery {
            voters,
            config_index: 0,
            bound_ms,
            members: PerNode::default(),
            active_faults: 0,
            begins_at: None,
            has_leader: false,
            writes: Vec::new(),
            any_write_called: false,
            target: None,
            is_caught_up: false,
            first_applied: VecDeque::new(),
            is_over: false,
        }
    }
}

impl Checker for Recovery {
    fn observe(&mut self, event: &Stamped) -> Finding {
        if self.is_over {
            return Ok(NOTHING);
        }
        self.check_bound(event.at)?;
        let counts = self.update(event);
        if let Event::Phase(Phase::Over) = event.event {
            self.is_over = true;
            return Ok(counts + self.check_end(event.at)?);
        }
        Ok(counts)
    }

    fn finish(&mut self) -> Finding {
        let why = if self.begins_at.is_none() {
            "the run ended before its recovery phase".into()
        } else if !self.is_over {
            "the run ended during its recovery phase".into()
        } else if !self.is_recovered() {
            format!(
                "the recovery phase was shorter than {} ms, and there was no time for {}",
                self.bound_ms,
                self.missing()
            )
        } else {
            return Ok(NOTHING);
        };
        Err(Stop::Undecided(why))
    }
}

impl Recovery {
    fn update(&mut self, event: &Stamped) -> Counts {
        let mut counts = NOTHING;
        match &event.event {
            Event::Started { node, .. } => {
                self.members[*node] = Member { is_running: true, is_leader: false, applied: 0 };
            }
            Event::Killed { node, .. } | Event::Exited { node, .. } => {
                let member = &mut self.members[*node];
                (member.is_running, member.is_leader) = (false, false);
            }
            Event::Node { node, event: NodeEvent::RoleChanged { role, .. } } => {
                self.members[*node].is_leader = *role == Role::Leader;
            }
            Event::Node {
                node,
                event:
                    NodeEvent::Applied { index, .. }
                    | NodeEvent::SnapshotInstalled { index, .. }
                    | NodeEvent::Recovered { applied: index, .. },
            } => {
                self.members[*node].applied = index.0;
                self.note_first_applied(event.at, index.0);
            }
            // A member that restarts applies older conf changes again.
            Event::Node { event: NodeEvent::ConfChangeApplied { index, voters, valid: true, .. }, .. }
                if index.0 > self.config_index =>
            {
                (self.config_index, self.voters) = (index.0, voters.len());
            }
            Event::Fault { on, is_harmless: false, .. } => {
                self.active_faults = if *on { self.active_faults + 1 } else { self.active_faults.saturating_sub(1) };
            }
            Event::Phase(Phase::Recovery) => self.begins_at = Some(event.at),
            Event::Call { op, request, .. }
                if self.begins_at.is_some() && self.target.is_none() && request.writes() =>
            {
                self.writes.push(*op);
                self.any_write_called = true;
            }
            Event::Return { op, outcome } if self.writes.contains(op) => {
                self.writes.retain(|write| write != op);
                if let Outcome::Ok(_) = outcome {
                    self.target = Some(self.highest_applied());
                    self.writes.clear();
                    counts += CHECKED;
                }
            }
            _ => return NOTHING,
        }
        if self.begins_at.is_some() {
            counts += self.progress();
        }
        counts
    }

    fn progress(&mut self) -> Counts {
        let mut counts = NOTHING;
        if !self.has_leader && self.members.iter().any(|(_, member)| member.is_leader) {
            self.has_leader = true;
            counts += CHECKED;
        }
        if let Some(target) = self.target
            && !self.is_caught_up
            && self.is_true_of_enough(|member| member.applied >= target)
        {
            self.is_caught_up = true;
            counts += CHECKED;
        }
        counts
    }

    /// Whether `is_true` holds for all running members, or for a quorum while a fault is active.
    fn is_true_of_enough(&self, is_true: impl Fn(&Member) -> bool) -> bool {
        let running = || self.members.iter().filter(|(_, member)| member.is_running);
        let all = running().count();
        let needed = if self.active_faults > 0 { all.min(self.voters / 2 + 1) } else { all };
        needed > 0 && running().filter(|(_, member)| is_true(member)).count() >= needed
    }

    fn is_recovered(&self) -> bool {
        self.has_leader && self.target.is_some() && self.is_caught_up
    }

    fn missing(&self) -> String {
        if !self.has_leader {
            "a leader".into()
        } else if let Some(target) = self.target {
            format!("every running member to apply index {target}")
        } else {
            "an acknowledged write".into()
        }
    }

    /// Reports a violation if the time allowed for recovery is over and the cluster has not recovered.
    fn check_bound(&self, now: Nanos) -> Result<(), Stop> {
        let Some(begins_at) = self.begins_at else { return Ok(()) };
        if now.0 <= begins_at.0 + self.bound_ms * 1_000_000 || self.is_recovered() {
            return Ok(());
        }
        if self.has_leader && !self.any_write_called {
            return Ok(()); // No write was tried, so nothing shows whether writes work.
        }
        let subject = format!("the cluster, {} ms after it could recover", self.bound_ms);
        Violation::new(subject, self.missing(), self.show()).at_index(self.highest_applied()).report()
    }

    fn note_first_applied(&mut self, now: Nanos, index: u64) {
        if self.first_applied.back().is_none_or(|(_, newest)| *newest < index) {
            self.first_applied.push_back((now, index));
        }
        while self.first_applied.get(1).is_some_and(|(at, _)| at.0 + LAG_MS * 1_000_000 <= now.0) {
            self.first_applied.pop_front();
        }
    }

    fn check_end(&self, now: Nanos) -> Finding {
        if self.begins_at.is_none() {
            return Ok(NOTHING);
        }
        let due = self.first_applied.iter().rfind(|(at, _)| at.0 + LAG_MS * 1_000_000 <= now.0);
        let highest = due.map_or(0, |(_, index)| *index);
        if !self.is_true_of_enough(|member| member.applied >= highest) {
            let expected = format!("every running member to have applied index {highest}");
            return Violation::new("the cluster, at the end", expected, self.show()).at_index(highest).report();
        }
        Ok(CHECKED)
    }

    fn highest_applied(&self) -> u64 {
        self.members.iter().map(|(_, member)| member.applied).max().unwrap_or(0)
    }

    fn show(&self) -> String {
        let show = |(node, member): (NodeNumber, &Member)| {
            let state = match member {
                Member { is_running: false, .. } => "down, ",
                Member { is_leader: true, .. } => "leader, ",
                _ => "",
            };
            format!("{node}: {state}applied index {}", member.applied)
        };
        self.members.iter().map(show).collect::<Vec<_>>().join("; ")
    }
}
