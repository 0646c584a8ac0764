//! Where the member on each node stood in Raft, after each event that changed it.
use std::sync::Arc;

use detcd_core::{event::NodeEvent, types::MemberId};

use super::per_node::PerNode;
use crate::{
    history::{Event, NodeNumber, RaftStatus, Stamped},
    model::Member,
};

#[derive(Default)]
pub struct MemberPasts {
    present: PerNode<Member>,
    pasts: PerNode<Vec<Member>>,
}

impl MemberPasts {
    /// The place of the present in this node's past.
    pub fn now(&self, node: NodeNumber) -> usize {
        self.pasts[node].len().saturating_sub(1)
    }

    pub fn since(&self, node: NodeNumber, place: usize) -> &[Member] {
        &self.pasts[node][place..]
    }

    pub fn observe(&mut self, event: &Stamped) {
        match &event.event {
            Event::Started { node, member } => self.present[*node].id = *member,
            Event::Node { node, event } => {
                let member = &mut self.present[*node];
                if update(member, event) {
                    self.pasts[*node].push(member.clone());
                }
            }
            _ => {}
        }
    }
}

/// Returns whether the event is one that changes the member.
fn update(member: &mut Member, event: &NodeEvent) -> bool {
    match event {
        NodeEvent::Recovered { term, commit, applied, members, .. } => {
            member.raft = RaftStatus { term: term.0, leader: None, committed: commit.0, applied: applied.0 };
            set_members(member, &members.voters, &members.learners);
        }
        NodeEvent::RoleChanged { term, leader, .. } => {
            member.raft.term = term.0;
            member.raft.leader = Some(leader.0).filter(|leader| *leader != 0);
        }
        NodeEvent::Committed { index } | NodeEvent::LogRestarted { index, .. } => {
            member.raft.committed = member.raft.committed.max(index.0);
        }
        NodeEvent::Applied { index, .. } => member.raft.applied = index.0,
        NodeEvent::ConfChangeApplied { voters, learners, .. } => set_members(member, voters, learners),
        NodeEvent::SnapshotInstalled { index, members, .. } => {
            member.raft.applied = index.0;
            set_members(member, &members.voters, &members.learners);
        }
        _ => return false,
    }
    true
}

fn set_members(member: &mut Member, voters: &[MemberId], learners: &[MemberId]) {
    member.voters = sorted(voters);
    member.learners = sorted(learners);
}

fn sorted(ids: &[MemberId]) -> Arc<[u64]> {
    let mut ids: Vec<_> = ids.iter().map(|id| id.0).collect();
    ids.sort_unstable();
    ids.into()
}
