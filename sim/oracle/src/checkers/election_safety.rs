//! A term has at most one leader, and a member gives at most one vote in a term.
//!
//! How it checks:
//! - In each term, all members that know a leader agree on which member it is.
//! - The term that a member hands to its disk never decreases, and its vote within a term never changes. After a crash,
//!   the member is held to the term and the vote that were durable, even if it recovers different ones.
//!
//! What it does not see: votes that a member grants without handing them to its disk.
use std::collections::{BTreeMap, VecDeque};

use detcd_history::{
    Damage, Event, NodeNumber, Stamped,
    node::{MemberId, NodeEvent, Role},
};

use super::shared::{
    finding::{CHECKED, Checker, Finding, NOTHING, Violation},
    member_log::HardState,
    per_node::PerMember,
};
use crate::describe;

#[derive(Default)]
pub struct ElectionSafety {
    /// The leader's id by term.
    leaders: BTreeMap<u64, u64>,
    members: PerMember<Member>,
}

#[derive(Default)]
struct Member {
    /// The highest term that the member reported since it started.
    term: u64,
    /// The last hard state that the member handed to its disk.
    written: HardState,
    durable: HardState,
    /// One `(batch number, hard state)` for each batch that changes the hard state and is not durable yet.
    pending: VecDeque<(u64, HardState)>,
}

impl Checker for ElectionSafety {
    fn observe(&mut self, event: &Stamped) -> Finding {
        match &event.event {
            Event::Started { node, member } => self.members.started(*node, *member),
            // The disk was replaced, so the member is no longer held to the term and the vote that it had written.
            Event::Tampered { node, damage: Damage::Replaced } => self.members[*node] = Member::default(),
            Event::Node { node, event } => return self.node_event(*node, event),
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl ElectionSafety {
    fn node_event(&mut self, node: NodeNumber, event: &NodeEvent) -> Finding {
        match *event {
            NodeEvent::RoleChanged { role, term, leader } => return self.role_changed(node, role, term.0, leader),
            NodeEvent::PersistStarted { persist, term, vote, .. } => {
                let hard_state = HardState { term: term.0, vote };
                if hard_state != self.members[node].written {
                    return self.written(node, persist.0, hard_state);
                }
            }
            NodeEvent::Persisted { persist } => {
                let member = &mut self.members[node];
                while let Some((_, hard_state)) = member.pending.pop_front_if(|(batch, _)| *batch <= persist.0) {
                    member.durable = hard_state;
                }
            }
            NodeEvent::Recovered { term, vote, .. } => {
                let member = &mut self.members[node];
                let recovered = HardState { term: term.0, vote };
                // If the member recovers an older term or vote than was durable, `durability` reports it. This checker
                // reports a violation only if the member then votes again.
                if may_follow(member.durable, recovered) {
                    member.durable = recovered;
                }
                member.written = member.durable;
                member.term = member.durable.term;
                member.pending.clear();
            }
            _ => {}
        }
        Ok(NOTHING)
    }

    fn role_changed(&mut self, node: NodeNumber, role: Role, term: u64, leader: Option<MemberId>) -> Finding {
        let id = self.members.id(node);
        let member = &mut self.members[node];
        if term < member.term {
            let expected = format!("term {} or later, as it was in term {} before", member.term, member.term);
            return Violation::new(format!("{node} becomes {role:?}"), expected, format!("term {term}")).report();
        }
        member.term = term;
        let leader = if role == Role::Leader { Some(MemberId(id)) } else { leader };
        let Some(MemberId(leader)) = leader else {
            return Ok(NOTHING);
        };
        let known = *self.leaders.entry(term).or_insert(leader);
        if known != leader {
            let does = if role == Role::Leader { "leads" } else { "follows a leader" };
            let subject = format!("{node} {does} in term {term}");
            return Violation::new(subject, format!("{known:x}, the leader of this term"), format!("{leader:x}"))
                .report();
        }
        Ok(CHECKED)
    }

    fn written(&mut self, node: NodeNumber, persist: u64, hard_state: HardState) -> Finding {
        let member = &mut self.members[node];
        let before = member.written;
        if !may_follow(before, hard_state) {
            let expected = if hard_state.term < before.term {
                format!("term {} or later", before.term)
            } else {
                format!("its {} in term {}", describe::vote(before.vote), before.term)
            };
            let got = format!("term {}, {}", hard_state.term, describe::vote(hard_state.vote));
            return Violation::new(format!("{node} hands batch {persist} to its disk"), expected, got).report();
        }
        member.written = hard_state;
        member.pending.push_back((persist, hard_state));
        Ok(CHECKED)
    }
}

/// Whether a member with hard state `before` may move to hard state `after`.
fn may_follow(before: HardState, after: HardState) -> bool {
    after.term > before.term || after.term == before.term && (before.vote.is_none() || after.vote == before.vote)
}
