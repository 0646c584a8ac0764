//! A serializable read shows the store as it was at one revision, and reads at one member never go back in time.
//!
//! How it checks:
//! - The answer is what the model of the store answers at the revision in the answer, or at the past revision that the
//!   client asked for.
//! - The member had applied this revision when it answered.
//! - A read is at least as new as every answer of its member that returned before the read was called. After a restart,
//!   the member replays its log and may show older revisions again.
//! - A member that starts for the first time answers only after a leader has confirmed one of its reads.
//!
//! What it does not see: how old a serializable read is. It may be arbitrarily old.
use std::collections::BTreeMap;

use detcd_history::{Answer, Event, NodeNumber, OpId, Outcome, Request, Stamped, node::NodeEvent};

use super::shared::{
    finding::{CHECKED, Checker, Finding, NOTHING, Stop, Violation},
    log_replay::LogReplay,
    newest_answer::NewestAnswer,
    per_node::PerNode,
};
use crate::{
    describe,
    model::{Refusal, State},
};

#[derive(Default)]
pub struct SerializableReads {
    /// Whether to check that a new member answers no serializable read before it has caught up. The fast world lacks
    /// the service that holds these reads back.
    checks_new_members: bool,
    replay: LogReplay,
    /// Calls that have not returned.
    calls: BTreeMap<OpId, Call>,
    members: PerNode<Member>,
}

struct Call {
    node: NodeNumber,
    /// The number of times that the node had started when the call began.
    starts: u64,
    /// The answer with the highest revision that the member had given before this call began.
    newest_before: NewestAnswer,
    /// The request, if it is a serializable read.
    read: Option<Request>,
}

#[derive(Default)]
struct Member {
    starts: u64,
    /// Whether the member is new: it started without ever having seen an election, and has not caught up since.
    is_new: bool,
    /// The answer with the highest revision that the member has given since its last start.
    newest: NewestAnswer,
    /// The highest revision that the member has ever applied. A restart does not reset it, because an answer may arrive
    /// after its sender has restarted.
    applied: i64,
}

/// The revision of an empty store.
const FIRST_REVISION: i64 = 1;

impl Checker for SerializableReads {
    fn observe(&mut self, event: &Stamped) -> Finding {
        self.replay.observe(event).map_err(Stop::into_undecided)?;
        match &event.event {
            Event::Node { node, event: NodeEvent::Recovered { term, .. } } => self.members[*node].is_new = term.0 <= 1,
            Event::Node { node, event: NodeEvent::ReadConfirmed { .. } | NodeEvent::Serving }
            | Event::Started { node, .. } => {
                self.members[*node].is_new = false;
            }
            _ => {}
        }
        match &event.event {
            Event::Call { op, node, request, .. } => {
                let (node, member) = (*node, &mut self.members[*node]);
                let read = (request.reads_keys() && request.is_serializable()).then(|| request.clone());
                self.calls.insert(*op, Call { node, starts: member.starts, newest_before: member.newest, read });
            }
            Event::Return { op, outcome } => {
                let Some(call) = self.calls.remove(op) else { return Ok(NOTHING) };
                return match outcome {
                    Outcome::Ok(answer) => self.answered(*op, &call, answer),
                    Outcome::Failed(error) => self.failed(*op, &call, error),
                    Outcome::Unknown(_) => Ok(NOTHING),
                };
            }
            Event::Started { node, .. } => {
                let member = &mut self.members[*node];
                member.starts += 1;
                member.newest = NewestAnswer::default();
            }
            Event::Node {
                node,
                event:
                    NodeEvent::Applied { revision, .. }
                    | NodeEvent::Previewed { revision, .. }
                    | NodeEvent::SnapshotInstalled { revision, .. }
                    | NodeEvent::Recovered { revision, .. },
            } => {
                let member = &mut self.members[*node];
                member.applied = member.applied.max(revision.0);
            }
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl SerializableReads {
    pub fn new(checks_new_members: bool) -> SerializableReads {
        SerializableReads { checks_new_members, ..SerializableReads::default() }
    }

    fn has_restarted_since(&self, call: &Call) -> bool {
        self.members[call.node].starts != call.starts
    }

    fn answered(&mut self, op: OpId, call: &Call, answer: &Answer) -> Finding {
        if let Some(read) = &call.read {
            self.check_read(op, call, read, answer)?;
        }
        if !self.has_restarted_since(call) {
            self.members[call.node].newest.returned(answer.revision, op);
        }
        Ok(if call.read.is_some() { CHECKED } else { NOTHING })
    }

    fn check_read(&self, op: OpId, call: &Call, read: &Request, answer: &Answer) -> Result<(), Stop> {
        let violation =
            |expected, got| violation(op, call.node, read, expected, got).at_revision(answer.revision).report();
        if self.checks_new_members && self.members[call.node].is_new && !self.has_restarted_since(call) {
            return violation("no answer before the new member has caught up".into(), describe::answer(answer));
        }
        let applied = self.members[call.node].applied.max(FIRST_REVISION);
        if answer.revision > applied {
            let expected = format!("revision {applied} or earlier, as the member has applied no more");
            return violation(expected, format!("revision {}", answer.revision));
        }
        let newest = call.newest_before;
        if !self.has_restarted_since(call) && answer.revision < newest.revision {
            let expected =
                format!("revision {} or later, as call {} had got it from this member", newest.revision, newest.op);
            return violation(expected, describe::answer(answer));
        }
        match self.replay.model.read_keys(read, &State::at(answer.revision)) {
            Ok(right) if right == answer.body => Ok(()),
            Ok(right) => {
                let (expected, got) = describe::difference(&right, &answer.body);
                violation(format!("{expected}, at revision {}", answer.revision), got)
            }
            Err(refusal) => violation(refusal.to_string(), describe::answer(answer)),
        }
    }

    fn failed(&self, op: OpId, call: &Call, error: &str) -> Finding {
        let Some(read) = &call.read else { return Ok(NOTHING) };
        let (newest, revision) = (call.newest_before, read.latest_revision());
        if !self.has_restarted_since(call)
            && revision <= newest.revision
            && Refusal::of(error) == Some(Refusal::FutureRevision)
        {
            let expected = format!("a value, as call {} had got revision {} from it", newest.op, newest.revision);
            return violation(op, call.node, read, expected, error.into()).at_revision(revision).report();
        }
        Ok(NOTHING)
    }
}

fn violation(op: OpId, node: NodeNumber, read: &Request, expected: String, got: String) -> Violation {
    Violation::new(format!("call {op} at {node}: {}", describe::request(read)), expected, got)
}
