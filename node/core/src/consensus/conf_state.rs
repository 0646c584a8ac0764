//! Converts a configuration to and from raft-rs's `ConfState`.
use raft::eraftpb::ConfState;

use crate::{state_machine::membership::Configuration, types::MemberId};

pub(super) fn of(configuration: &Configuration) -> ConfState {
    let ids = |ids: &[MemberId]| ids.iter().map(|id| id.0).collect();
    let mut state = ConfState::default();
    (state.voters, state.learners) = (ids(&configuration.voters), ids(&configuration.learners));
    state
}

pub(super) fn configuration(state: &ConfState) -> Configuration {
    let ids = |ids: &[u64]| {
        let mut ids: Vec<_> = ids.iter().map(|id| MemberId(*id)).collect();
        ids.sort();
        ids
    };
    Configuration { voters: ids(&state.voters), learners: ids(&state.learners) }
}
