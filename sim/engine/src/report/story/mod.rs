//! Selects the events that led to a violation, which are called its story:
//!
//! - If it is about a log entry: which members appended it, wrote it, confirmed it and lost it.
//! - If it is about a member: what the member wrote of its term and vote.
//! - If it is about calls that contradict each other, or about a lease: these calls, and the events of the last
//!   leaders.
//!
//! `programs.rs` tells what led to the failure of a user's program, with the help of `causes.rs`, `keys.rs` and
//! `losses.rs`. `touched.rs` adds the faults that struck meanwhile, and the leases that were granted and revoked.
mod causes;
mod keys;
mod losses;
mod programs;
mod touched;

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::{
    event::{MessageKind, NodeEvent, Role},
    types::{Index, PersistId, RequestId},
};
use detcd_history::{Event, NodeNumber, OpId, ProgramEvent, Stamped};
use detcd_oracle::{
    checkers::Violation,
    describe::{self, Subject},
};

pub use self::{
    causes::{Abandoned, abandoned_writes},
    losses::{LOSSES_SHOWN, Loss, is_loss, losses},
    programs::{failed_key, failed_program, is_of_program, of_programs},
};

/// Returns the events that led to the violation, in chronological order. The result is empty if the violation names
/// nothing to trace, such as a log entry, a vote or a call.
pub fn of_violation<'a>(history: &'a [Stamped], violation: &Violation) -> Vec<&'a Stamped> {
    let end = violation.event.map_or(history.len(), |event| history.partition_point(|it| it.sequence <= event));
    let before = &history[..end];
    if violation.contradicted.is_some() {
        return of_calls(before, &contradiction(before, violation), None);
    }
    let index = violation.index.or_else(|| index_of_revision(history, violation.revision?));
    let story = match (index, violation.vote_of, violation.call) {
        (Some(index), ..) => of_entry(before, index),
        (None, Some(node), _) => of_vote(before, node),
        (None, None, Some(call)) => return of_calls(before, &events_of_call(before, call), None),
        (None, None, None) => return of_calls(before, &violation.events, violation.lease),
    };
    let mut numbers: BTreeSet<_> = story.iter().map(|event| event.sequence).collect();
    // If no events were found, for example because no member has the entry yet, the story is built around the
    // violation's own event.
    let Some(begin) = numbers.first().copied() else { return of_calls(before, violation.event.as_slice(), None) };
    let members = story.iter().filter_map(|event| match describe::event(&event.event) {
        (Subject::Node(node), _) => Some(node),
        _ => None,
    });
    let faults = touched::faults(before, begin, Some(&members.collect()));
    numbers.extend(touched::leases(before, &numbers, None, violation.revision.is_some()).into_iter().chain(faults));
    numbers.into_iter().filter_map(|number| history.get(number as usize)).collect()
}

/// Finds the calls that contradict each other in this violation, and returns the sequence numbers of their call and
/// return events.
pub fn contradiction(history: &[Stamped], violation: &Violation) -> Vec<u64> {
    let is_part = |stamped: &&Stamped| match stamped.event {
        Event::Call { op, .. } | Event::Return { op, .. } => {
            [violation.call, violation.contradicted].contains(&Some(op)) || violation.events.contains(&stamped.sequence)
        }
        Event::Program { what: ProgramEvent::Operation { .. }, .. } => violation.events.contains(&stamped.sequence),
        _ => false,
    };
    history.iter().filter(is_part).map(|stamped| stamped.sequence).collect()
}

/// Returns the sequence numbers of all events about this call, whether its client or a member reported them.
fn events_of_call(history: &[Stamped], call: OpId) -> Vec<u64> {
    let mut own = None;
    let is_own = |stamped: &&Stamped| match &stamped.event {
        Event::Call { op, .. } | Event::Return { op, .. } => *op == call,
        Event::Node { event: NodeEvent::Proposed { trace, request }, .. } if trace.0 == call.0 => {
            own = Some(*request);
            true
        }
        Event::Node { event: NodeEvent::Applied { request, .. } | NodeEvent::Previewed { request, .. }, .. } => {
            own == Some(*request)
        }
        Event::Node {
            event: NodeEvent::Acknowledged { request, .. } | NodeEvent::Rejected { request, .. }, ..
        } => own == Some(*request),
        _ => false,
    };
    history.iter().filter(is_own).map(|stamped| stamped.sequence).collect()
}

/// Builds a story around the events with the sequence numbers `events`. Adds the events of related leases, the starts
/// of faults that were active meanwhile, what they did to programs, and the last two leader elections.
fn of_calls<'a>(history: &'a [Stamped], events: &[u64], lease: Option<i64>) -> Vec<&'a Stamped> {
    let mut numbers: BTreeSet<_> = events.iter().copied().collect();
    numbers.extend(touched::leases(history, &numbers, lease, true));
    let Some(begin) = numbers.first().copied() else { return Vec::new() };
    numbers.extend(touched::faults(history, begin, None));
    numbers.extend(programs::turns_of_machines(&history[begin as usize..]));
    let is_elected = |stamped: &&Stamped| {
        matches!(&stamped.event, Event::Node { event: NodeEvent::RoleChanged { role: Role::Leader, .. }, .. })
    };
    numbers.extend(history.iter().rev().filter(is_elected).take(2).map(|stamped| stamped.sequence));
    numbers.into_iter().filter_map(|number| history.get(number as usize)).collect()
}

/// Builds the story of a member's vote: its writes of a new term or vote, the vote messages that it sent, its role
/// changes, and its starts and exits.
fn of_vote(history: &[Stamped], node: NodeNumber) -> Vec<&Stamped> {
    let (mut written, mut writing) = (None, None);
    let mut tells = |event: &Event| match event {
        Event::Started { node: other, .. } | Event::Killed { node: other, .. } | Event::Exited { node: other, .. }
            if *other == node =>
        {
            (written, writing) = (None, None);
            true
        }
        Event::Node { node: other, event } if *other == node => match event {
            NodeEvent::PersistStarted { persist, term, vote, .. } => {
                let is_new = written.replace((*term, *vote)) != Some((*term, *vote));
                writing = if is_new { Some(*persist) } else { writing };
                is_new
            }
            NodeEvent::Persisted { persist } => writing.take_if(|writing| *writing <= *persist).is_some(),
            NodeEvent::Sent { kind: MessageKind::Vote | MessageKind::VoteResponse, .. } => true,
            NodeEvent::RoleChanged { .. } | NodeEvent::Recovered { .. } => true,
            _ => false,
        },
        _ => false,
    };
    history.iter().filter(|stamped| tells(&stamped.event)).collect()
}

fn of_entry(history: &[Stamped], index: u64) -> Vec<&Stamped> {
    let mut story = Story { index, members: BTreeMap::new(), calls: BTreeMap::new(), waiting: None, has_begun: false };
    history.iter().filter(|stamped| story.tells(&stamped.event)).collect()
}

struct Story {
    index: u64,
    members: BTreeMap<NodeNumber, Member>,
    /// The number of the client call that each request belongs to.
    calls: BTreeMap<RequestId, u64>,
    /// The call that the entry belongs to. It is set when a member acknowledges the entry, and cleared when the client
    /// gets the answer.
    waiting: Option<u64>,
    /// Whether any member has appended the entry.
    has_begun: bool,
}

/// The progress of one member with the log entry that the story is about.
#[derive(Default)]
struct Member {
    has_it: bool,
    has_confirmed: bool,
    has_committed: bool,
    /// The id of the first batch that writes the entry to the member's disk.
    writing: Option<PersistId>,
    is_durable: bool,
}

impl Story {
    fn tells(&mut self, event: &Event) -> bool {
        match event {
            Event::Node { event: NodeEvent::Proposed { trace, request }, .. } => {
                self.calls.insert(*request, trace.0);
                false
            }
            Event::Node { node, event } => self.node_event(*node, event),
            Event::Return { op, .. } if self.waiting == Some(op.0) => {
                self.waiting = None;
                true
            }
            Event::Started { .. }
            | Event::Killed { .. }
            | Event::Exited { .. }
            | Event::OwnCluster { .. }
            | Event::Tampered { .. } => self.has_begun,
            _ => false,
        }
    }

    fn node_event(&mut self, node: NodeNumber, event: &NodeEvent) -> bool {
        let index = Index(self.index);
        let member = self.members.entry(node).or_default();
        match event {
            // Appending at this index or an earlier one truncates the log, which removes the entry that the story is
            // about.
            NodeEvent::Appended { index: at, .. } | NodeEvent::LogRestarted { index: at, .. } if *at <= index => {
                let changes = *at == index || member.has_it;
                *member = Member { has_it: *at == index, ..Member::default() };
                self.has_begun |= *at == index;
                changes
            }
            NodeEvent::LogRestarted { .. } => {
                *member = Member { has_it: true, ..Member::default() };
                self.has_begun
            }
            NodeEvent::PersistStarted { persist, last: Some((last, _)), .. } if member.has_it && *last >= index => {
                member.writing.replace(member.writing.unwrap_or(*persist)).is_none()
            }
            NodeEvent::Persisted { persist } if member.writing.is_some_and(|writing| writing <= *persist) => {
                !std::mem::replace(&mut member.is_durable, true)
            }
            NodeEvent::Sent { kind: MessageKind::AppendResponse, index: to, rejects: false, .. } if *to >= index => {
                member.has_it && !std::mem::replace(&mut member.has_confirmed, true)
            }
            NodeEvent::Committed { index: to } if *to >= index => {
                member.has_it && !std::mem::replace(&mut member.has_committed, true)
            }
            NodeEvent::Recovered { last, .. } => {
                let (has_it, has_confirmed, has_committed) = (*last >= index, true, true);
                *member = Member { has_it, has_confirmed, has_committed, ..Member::default() };
                self.has_begun
            }
            NodeEvent::Acknowledged { request, index: at } if *at == index => {
                self.waiting = self.calls.get(request).copied();
                true
            }
            NodeEvent::Applied { index: at, .. } | NodeEvent::Previewed { index: at, .. } => *at == index,
            NodeEvent::RoleChanged { role: Role::Leader, .. } => self.has_begun,
            _ => false,
        }
    }
}

fn index_of_revision(history: &[Stamped], wanted: i64) -> Option<u64> {
    history.iter().find_map(|stamped| match &stamped.event {
        Event::Node { event: NodeEvent::Applied { index, revision, request, .. } | NodeEvent::Previewed { index, revision, request, .. }, .. }
            if revision.0 == wanted && request.0 != 0 =>
        {
            Some(index.0)
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use detcd_core::types::{MemberId, Term, TraceId};
    use detcd_history::{Nanos, Outcome};

    use super::*;

    #[test]
    fn the_story_has_the_confirmation_the_crash_and_the_loss() {
        let (node, term, request) = (NodeNumber(2), Term(3), RequestId(9));
        let op = OpId::new(4, 6);
        let node_event = |event| Event::Node { node, event };
        let sent = |index| NodeEvent::Sent {
            to: MemberId(1),
            kind: MessageKind::AppendResponse,
            term,
            index: Index(index),
            commit: Index(0),
            entries: 0,
            rejects: false,
        };
        let recovered = NodeEvent::Recovered {
            term,
            vote: None,
            commit: Index(6),
            before: Index(0),
            last: Index(6),
            entries: Box::default(),
            applied: Index(0),
            revision: Default::default(),
            digest: Default::default(),
            members: Box::default(),
        };
        let events = [
            (false, Event::Started { node, member: 2 }),
            (false, node_event(NodeEvent::Proposed { trace: TraceId(op.0), request })),
            (false, node_event(NodeEvent::Appended { index: Index(6), term, hash: 0 })),
            (true, node_event(NodeEvent::Appended { index: Index(7), term, hash: 0 })),
            (false, node_event(sent(6))),
            (true, node_event(sent(7))),
            (false, node_event(sent(7))),
            (true, node_event(NodeEvent::Acknowledged { request, index: Index(7) })),
            (true, Event::Return { op, outcome: Outcome::Failed(String::new()) }),
            (true, Event::Killed { node, power_loss: true }),
            (true, Event::Started { node, member: 2 }),
            (true, node_event(recovered)),
        ];
        let stamped = |(sequence, (_, event)): (u64, (bool, Event))| Stamped { at: Nanos(0), sequence, event };
        let history: Vec<_> = (0..).zip(events.clone()).map(stamped).collect();
        let told: Vec<_> = of_entry(&history, 7).iter().map(|stamped| stamped.sequence).collect();
        let expected: Vec<_> = (0..).zip(&events).filter(|(_, (is_told, _))| *is_told).map(|(at, _)| at).collect();
        assert_eq!(told, expected);
    }

    #[test]
    fn contradicting_calls_are_shown_with_the_leader_and_the_faults() {
        let leads = NodeEvent::RoleChanged { role: Role::Leader, term: Term(2), leader: Some(MemberId(1)) };
        let fault = |on| Event::Fault { fault: "kill/1 on n2".into(), on, is_harmless: false };
        let returned = || Event::Return { op: OpId::new(1, 1), outcome: Outcome::Failed(String::new()) };
        let leads = Event::Node { node: NodeNumber(1), event: leads };
        let events = [leads, fault(true), fault(false), returned(), fault(true), returned(), returned()];
        let stamped = |(sequence, event)| Stamped { at: Nanos(0), sequence, event };
        let history: Vec<_> = (0..).zip(events).map(stamped).collect();
        let told = |events: &[u64]| of_calls(&history, events, None).iter().map(|it| it.sequence).collect::<Vec<_>>();
        assert_eq!(told(&[5, 6]), [0, 4, 5, 6]);
        assert!(told(&[]).is_empty());
    }
}
