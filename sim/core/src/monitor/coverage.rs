//! Measures how much of the node's code a run has covered: its events, its rare branches, and elections.
use std::collections::BTreeSet;

use detcd_core::{
    event::{NodeEvent, Role},
    rare::{self, Rare},
};
use detcd_history::{Event, Stamped};
use serde::{Deserialize, Serialize};

use super::trigger::event_names;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The number of leaders that were elected.
    pub elections: u64,
    /// The names of the node events that happened, and of the rare branches that were reached.
    pub reached: BTreeSet<String>,
}

impl Coverage {
    /// Computes the coverage of a run, which must be the only run of this process.
    pub fn of(history: &[Stamped]) -> Coverage {
        let events = || {
            history.iter().filter_map(|stamped| match &stamped.event {
                Event::Node { event, .. } => Some(event),
                _ => None,
            })
        };
        let is_elected = |event: &&NodeEvent| matches!(event, NodeEvent::RoleChanged { role: Role::Leader, .. });
        // This uses `extend`, because `collect` would first sort the names of all events.
        let mut names = BTreeSet::new();
        names.extend(events().map(NodeEvent::name));
        let rare = Rare::ALL.iter().filter(|branch| rare::count(**branch) > 0).map(|branch| format!("{branch:?}"));
        Coverage {
            elections: events().filter(is_elected).count() as u64,
            reached: names.into_iter().map(str::to_owned).chain(rare).collect(),
        }
    }

    pub fn add(&mut self, other: &Coverage) {
        self.elections += other.elections;
        self.reached.extend(other.reached.iter().cloned());
    }

    /// The names of all node events and rare branches.
    pub fn names() -> impl Iterator<Item = String> {
        event_names().map(str::to_owned).chain(Rare::ALL.iter().map(|branch| format!("{branch:?}")))
    }

    /// The node events and rare branches that were never reached.
    pub fn missed(&self) -> Vec<String> {
        Coverage::names().filter(|name| !self.reached.contains(name)).collect()
    }
}
