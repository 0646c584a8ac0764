//! A member refuses every operation that it must refuse, even if accepting it would have done no harm this time.
//!
//! How it checks: it tests the precondition of each accepted operation against what the member itself knew at that
//! moment.
//! - A voter is removed only if the connected members are a quorum of the voters that remain.
//! - A voter is added only if the connected voters are a quorum of the enlarged cluster. A sole voter may always add a
//!   second voter.
//! - A learner is promoted only by the leader, and only if it has acknowledged [`CAUGHT_UP_PERCENT`] of the leader's
//!   log.
//! - A member with the wrong data directory exchanges no Raft messages with peers that were in contact with it during
//!   its last run. A directory is wrong if it is empty, belongs to another member, or dates from before the member's
//!   last start.
//!
//! What it does not see: whether a member is right about its connections, which the fault `refused_removal` tests. The
//! model checks the preconditions of compactions and of all other calls.
use std::collections::VecDeque;

use detcd_history::{
    Event, NodeNumber, OperatorRequest, Stamped,
    node::{MemberId, NodeEvent},
};

use super::shared::{
    finding::{CHECKED, Checker, Finding, NOTHING, Violation},
    own_view::{OwnView, show},
    per_node::PerMember,
};

/// The share of the leader's log that a learner must have. It matches etcd's `readyPercentThreshold` in
/// `server/etcdserver/server.go`.
const CAUGHT_UP_PERCENT: u64 = 90;

#[derive(Default)]
pub struct Preconditions {
    members: PerMember<Member>,
}

#[derive(Default)]
struct Member {
    view: OwnView,
    /// The index of the last entry on the member's disk.
    durable: u64,
    /// One `(batch number, index of its last entry)` for each batch that is being written.
    writing: VecDeque<(u64, u64)>,
    /// The peers that met this member during its last run. They can therefore detect that the member's data directory
    /// is not the one from that run.
    known_to: Vec<MemberId>,
    /// The sequence number of the event at which the member got the wrong data directory.
    wrong_since: u64,
}

impl Checker for Preconditions {
    fn observe(&mut self, event: &Stamped) -> Finding {
        match &event.event {
            Event::Started { node, member } => self.members.started(*node, *member),
            Event::Accepted { node, change, connected, .. } => return self.accepted(*node, change, connected),
            Event::WrongDirectory { node, known_to } => {
                let member = &mut self.members[*node];
                member.known_to = known_to.iter().copied().map(MemberId).collect();
                member.wrong_since = event.sequence;
                return Ok(CHECKED);
            }
            // A member whose disk was tampered with may have forgotten which peers it has met, so it can no longer tell
            // that their directories are wrong.
            Event::Tampered { node, .. } => {
                let id = MemberId(self.members.id(*node));
                self.members.iter_mut().for_each(|member| member.known_to.retain(|other| *other != id));
            }
            Event::Node { node, event: what } => return self.node_event(event.sequence, *node, what),
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl Preconditions {
    fn node_event(&mut self, sequence: u64, node: NodeNumber, event: &NodeEvent) -> Finding {
        let member = &mut self.members[node];
        member.view.observe(event);
        match event {
            NodeEvent::Recovered { last, .. } => {
                member.durable = last.0;
                member.writing.clear();
            }
            NodeEvent::PersistStarted { persist, last, snapshot, .. } => {
                member.writing.extend(last.or(*snapshot).map(|(index, _)| (persist.0, index.0)));
            }
            NodeEvent::Persisted { persist } => {
                while let Some((_, last)) = member.writing.pop_front_if(|(batch, _)| *batch <= persist.0) {
                    member.durable = last;
                }
            }
            NodeEvent::Received { from, kind, .. } if member.known_to.contains(from) => {
                let subject = format!("{node}, whose data directory is not that of its last run");
                let expected = format!("no message from {:x}, which has met it in that run", from.0);
                let violation = Violation::new(subject, expected, format!("it receives {kind}"));
                return violation.between(vec![member.wrong_since, sequence]).report();
            }
            _ => {}
        }
        Ok(NOTHING)
    }

    fn accepted(&self, node: NodeNumber, change: &OperatorRequest, connected: &[u64]) -> Finding {
        let own = self.members.id(node);
        let Member { view, durable, .. } = &self.members[node];
        let mut voters = view.voters.clone();
        let (what, future_voters) = match change {
            OperatorRequest::Remove { member } if voters.contains(&MemberId(*member)) => {
                voters.retain(|voter| voter.0 != *member);
                (format!("remove {member:x}"), voters.len())
            }
            OperatorRequest::Add { learner: false, .. } if voters.len() > 1 => ("add a voter".into(), voters.len() + 1),
            OperatorRequest::Promote { member } if !voters.contains(&MemberId(*member)) => {
                let acknowledged = view.acknowledged(MemberId(*member));
                if view.leads_in.is_some() && 100 * acknowledged >= CAUGHT_UP_PERCENT * durable {
                    return Ok(CHECKED);
                }
                let expected = format!("a leader, of whose {durable} entries the learner has {CAUGHT_UP_PERCENT} %");
                let got = format!("the learner has acknowledged {acknowledged} to it");
                return Violation::new(format!("{node} agrees to promote {member:x}"), expected, got).report();
            }
            _ => return Ok(NOTHING),
        };
        voters.retain(|voter| voter.0 == own || connected.contains(&voter.0));
        if voters.len() > future_voters / 2 {
            return Ok(CHECKED);
        }
        let expected = format!("a refusal, unless a quorum of the {future_voters} voters afterwards is connected");
        Violation::new(format!("{node} agrees to {what}"), expected, format!("only {}", show(voters))).report()
    }
}
