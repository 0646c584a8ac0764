//! Each timer of a member runs out when it should, whichever faults are active.
//!
//! Other checkers of time must wait until the faults are over. But most timers run out only during a fault.
//!
//! How it checks: it counts each member's ticks, as the member does, so pauses and wrong clocks make no difference.
//! - A request is answered when its timeout has passed, at the latest. It does not time out sooner, unless it is a
//!   leader transfer that has failed.
//! - A leader steps down once it has heard from no quorum, or has waited for its disk, for two election timeouts. It
//!   does not give up on its disk before one election timeout.
//! - A member that is asked to stop does so once it has waited for its clients and for its successor.
//! - A removed member ends within its time limit. Before that limit, it ends only if another member knows that the
//!   removal is committed.
//! - A member does not make up for the ticks that it has missed in a pause.
//!
//! What it does not see: the time that a call spends outside of consensus (see `bounded_latency`).
use std::collections::{BTreeMap, VecDeque};

use detcd_history::{
    Awaited, Event, NodeNumber, OpId, Stamped,
    node::{MemberId, NodeEvent},
};

use super::{
    CheckerConfig,
    shared::{
        finding::{CHECKED, Checker, Finding, NOTHING, Violation},
        own_view::OwnView,
        per_node::PerNode,
    },
};
use crate::describe;

/// A member reports what a tick has caused only after all inputs that have arrived with it, which may be further ticks.
const REPORT_TICKS: u64 = 3;
/// The most ticks that may come within one heartbeat interval: one that was waiting, one that is late, the one that is
/// due, and the next one if that comes early.
const BURST_TICKS: usize = 4;

pub struct Timers {
    /// The timeouts, in ticks.
    election: u64,
    request: u64,
    conf_change: u64,
    linger: u64,
    /// The heartbeat interval. `None` if the members' own work is so slow that ticks may queue up.
    heartbeat_ms: Option<u64>,
    processes: PerNode<Process>,
    /// The highest index that any process on each node has known to be committed.
    committed: PerNode<u64>,
}

/// The state of one process. All times are in its ticks.
#[derive(Default)]
struct Process {
    id: u64,
    ticks: u64,
    /// The member's clock at each of its last [`BURST_TICKS`] ticks.
    clock_ms: VecDeque<u64>,
    view: OwnView,
    is_member: bool,
    /// When its role or the membership last changed, or it began a leader transfer. As in etcd, a leader then starts
    /// anew to look for a quorum.
    changed_at: u64,
    heard_at: BTreeMap<MemberId, u64>,
    /// The batches that are not durable yet, oldest first.
    batches: VecDeque<Batch>,
    asked_to_stop_at: Option<u64>,
    /// When the member has applied its own removal, and the index of that entry.
    removal: Option<(u64, u64)>,
}

struct Batch {
    number: u64,
    began_at: u64,
    /// Whether the batch has entries. Others may wait in memory for the next sync.
    has_entries: bool,
}

impl Checker for Timers {
    fn observe(&mut self, event: &Stamped) -> Finding {
        match &event.event {
            Event::Started { node, member } => self.processes[*node] = Process { id: *member, ..Process::default() },
            Event::AskedToStop { node } => {
                let process = &mut self.processes[*node];
                process.asked_to_stop_at.get_or_insert(process.ticks);
            }
            Event::Tick { node, clock_ms } => return self.tick(*node, *clock_ms),
            Event::Waited { node, request, call, ticks, has_timed_out } => {
                return self.check_wait(*node, *request, *call, *ticks, *has_timed_out);
            }
            Event::Node { node, event } => return self.node_event(*node, event),
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl Timers {
    pub fn new(config: &CheckerConfig) -> Timers {
        let ticks = |ms: u64| ms / config.heartbeat_ms;
        let is_prompt = 20 * config.delays.processor_ns <= config.heartbeat_ms * 1_000_000;
        Timers {
            election: ticks(config.election_ms),
            request: ticks(config.limits.request_timeout_ms + 2 * config.election_ms),
            conf_change: ticks(config.limits.conf_change_timeout_ms),
            linger: ticks(config.limits.removed_member_linger_ms),
            heartbeat_ms: is_prompt.then_some(config.heartbeat_ms),
            processes: PerNode::default(),
            committed: PerNode::default(),
        }
    }

    fn check_wait(
        &self,
        node: NodeNumber,
        request: Awaited,
        call: Option<OpId>,
        ticks: u64,
        has_timed_out: bool,
    ) -> Finding {
        let (least, most) = match request {
            Awaited::Write | Awaited::Read | Awaited::Lease => (self.request, self.request),
            // After a change of the leader, it has only the request timeout left.
            Awaited::ConfChange => (self.conf_change.min(self.request), self.conf_change),
            Awaited::Transfer => (0, self.request + REPORT_TICKS),
        };
        let (expected, got) = if ticks > most {
            (format!("an answer or an error within {most} ticks, which is its timeout"), format!("none after {ticks}"))
        } else if has_timed_out && ticks < least {
            (format!("it to wait for {least} ticks"), format!("it times out after {ticks}"))
        } else {
            return Ok(CHECKED);
        };
        let violation = Violation::new(format!("{} at {node}", describe::awaited(request)), expected, got);
        call.into_iter().fold(violation, Violation::about_call).report()
    }

    fn tick(&mut self, node: NodeNumber, clock_ms: u64) -> Finding {
        let process = &mut self.processes[node];
        process.ticks += 1;
        process.clock_ms.push_back(clock_ms);
        let first_ms = if process.clock_ms.len() > BURST_TICKS { process.clock_ms.pop_front() } else { None };
        let is_burst = first_ms.zip(self.heartbeat_ms).is_some_and(|(first_ms, ms)| clock_ms < first_ms + ms / 2);
        let expected = if is_burst { Some("one tick in each heartbeat interval") } else { self.overdue(node) };
        let Some(expected) = expected else { return Ok(CHECKED) };
        Violation::new(node.to_string(), expected, "it goes on with another tick").about_vote_of(node).report()
    }

    /// Returns what the member should have done by now, if there is something.
    fn overdue(&self, node: NodeNumber) -> Option<&'static str> {
        let process = &self.processes[node];
        let has_passed = |ticks: u64, since: u64| process.ticks > since + ticks + REPORT_TICKS;
        // The member waits for its clients, for one tick for a read, and for its successor.
        if process.asked_to_stop_at.is_some_and(|at| has_passed(self.request + 2 + 2 * self.election, at)) {
            return Some("it to stop after a request timeout and two election timeouts");
        }
        if process.removal.is_some_and(|(at, _)| has_passed(self.linger.max(self.election), at)) {
            return Some("it to end, as it has long known of its removal");
        }
        if process.view.leads_in.is_none() || process.view.voters.len() < 2 {
            return None;
        }
        let heard_at = |voter: MemberId| match process.heard_at.get(&voter) {
            _ if voter.0 == process.id => process.ticks,
            heard_at => heard_at.copied().unwrap_or(0).max(process.changed_at),
        };
        if process.view.of_quorum(heard_at).is_some_and(|at| has_passed(2 * self.election, at)) {
            return Some("it to step down, as it has heard from no quorum for two election timeouts");
        }
        let oldest = process.batches.iter().find(|batch| batch.has_entries)?;
        let is_stalled = has_passed(2 * self.election, oldest.began_at) && has_passed(1, process.changed_at);
        is_stalled.then_some("it to step down, as its disk has hung for two election timeouts")
    }

    fn node_event(&mut self, node: NodeNumber, event: &NodeEvent) -> Finding {
        let process = &mut self.processes[node];
        let now = process.ticks;
        process.view.observe(event);
        match event {
            NodeEvent::Received { from, .. } => drop(process.heard_at.insert(*from, now)),
            NodeEvent::RoleChanged { .. } | NodeEvent::LeaderTransferStarted { .. } => process.changed_at = now,
            NodeEvent::PersistStarted { persist, last, .. } => {
                process.batches.push_back(Batch { number: persist.0, began_at: now, has_entries: last.is_some() });
            }
            NodeEvent::Persisted { persist } => process.batches.retain(|batch| batch.number > persist.0),
            NodeEvent::Committed { index } | NodeEvent::Recovered { commit: index, .. } => {
                self.committed[node] = index.0.max(self.committed[node]);
            }
            NodeEvent::ConfChangeApplied { index, voters, learners, .. } => {
                process.changed_at = now;
                let is_member = voters.iter().chain(learners).any(|member| member.0 == process.id);
                if std::mem::replace(&mut process.is_member, is_member) && !is_member {
                    process.removal = Some((now, index.0));
                }
            }
            // The fast world and runs with programs record no ticks.
            NodeEvent::DiskStalled { .. } | NodeEvent::Removed if now == 0 => {}
            NodeEvent::DiskStalled { .. } => return self.check_stall(node),
            NodeEvent::Removed => return self.check_removal(node),
            _ => {}
        }
        if let NodeEvent::Recovered { members, .. } | NodeEvent::SnapshotInstalled { members, .. } = event {
            process.is_member = members.voters.iter().chain(&members.learners).any(|member| member.0 == process.id);
        }
        Ok(NOTHING)
    }

    fn check_stall(&self, node: NodeNumber) -> Finding {
        let process = &self.processes[node];
        let waited = process.batches.front().map_or(0, |batch| process.ticks - batch.began_at);
        if waited >= self.election {
            return Ok(CHECKED);
        }
        let expected = format!("it to wait for {} ticks", self.election);
        Violation::new(format!("{node} gives up on its disk"), expected, format!("it has waited for {waited}")).report()
    }

    fn check_removal(&self, node: NodeNumber) -> Finding {
        let process = &self.processes[node];
        let Some((applied_at, index)) = process.removal else { return Ok(NOTHING) };
        let is_known = self.committed.iter().any(|(other, committed)| other != node && *committed >= index);
        if is_known || process.ticks >= applied_at + self.linger {
            return Ok(CHECKED);
        }
        let expected = "it to stay until another member knows that its removal is committed";
        Violation::new(format!("{node} ends"), expected, "only itself knows that").at_index(index).report()
    }
}
