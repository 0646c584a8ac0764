//! A member's own view of its cluster, built from that member's events: the voters and, if the member leads, the
//! entries that the others have acknowledged.
use std::collections::BTreeMap;

use detcd_history::node::{MemberId, MessageKind, NodeEvent, Role};

#[derive(Default)]
pub struct OwnView {
    /// The voters, according to the entries that the member has applied.
    pub voters: Vec<MemberId>,
    pub leads_in: Option<u64>,
    /// While this member is leader, the highest index that each other member has acknowledged to it in the current
    /// term.
    acknowledged: BTreeMap<MemberId, u64>,
}

impl OwnView {
    pub fn observe(&mut self, event: &NodeEvent) {
        match event {
            NodeEvent::Recovered { members, .. } => {
                *self = OwnView { voters: members.voters.clone(), ..OwnView::default() };
            }
            NodeEvent::SnapshotInstalled { members, .. } => self.voters.clone_from(&members.voters),
            NodeEvent::ConfChangeApplied { voters, .. } => self.voters.clone_from(voters),
            NodeEvent::RoleChanged { role, term, .. } => {
                self.leads_in = (*role == Role::Leader).then_some(term.0);
                self.acknowledged.clear();
            }
            NodeEvent::Received { from, kind: MessageKind::AppendResponse, term, index, rejects: false }
                if self.leads_in == Some(term.0) =>
            {
                let known = self.acknowledged.entry(*from).or_default();
                *known = index.0.max(*known);
            }
            _ => {}
        }
    }

    pub fn acknowledged(&self, member: MemberId) -> u64 {
        self.acknowledged.get(&member).copied().unwrap_or(0)
    }

    /// Returns the highest `x` such that `value(voter) >= x` for a majority of the voters.
    pub fn of_quorum<T: Ord + Copy>(&self, value: impl Fn(MemberId) -> T) -> Option<T> {
        let mut values: Vec<_> = self.voters.iter().copied().map(value).collect();
        values.sort_unstable();
        values.into_iter().rev().nth(self.voters.len() / 2)
    }
}

/// Formats ids as `3e 5f`. Reports replace them with the names of the nodes.
pub fn show(members: impl IntoIterator<Item = MemberId>) -> String {
    let ids: Vec<_> = members.into_iter().map(|id| format!("{:x}", id.0)).collect();
    if ids.is_empty() { "none".into() } else { ids.join(" ") }
}
