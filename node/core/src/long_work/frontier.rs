//! How far a member has come for its clients. During a long command, its previews are ahead of its state machine.
use crate::{
    image,
    state_machine::StateMachine,
    types::{Index, Revision},
    watch::{Payload, Request, WatchUpdate},
};

/// How far a state machine or a preview has come.
#[derive(Debug, Clone, Copy, Default)]
pub struct Frontier {
    pub index: Index,
    pub revision: Revision,
    /// Of all records and leases.
    pub bytes: u64,
}

image!(Frontier { index, revision, bytes });

impl Frontier {
    pub fn of(state: &StateMachine) -> Frontier {
        let bytes = state.store.bytes() + state.leases.bytes();
        Frontier { index: state.applied(), revision: state.store.revision(), bytes }
    }

    /// A watch from now on must not get the events that only the state machine still lacks.
    pub fn adjust_request(self, request: &mut Request) {
        if let Request::Create(create) = request
            && create.start == Revision(0)
        {
            create.start = Revision(self.revision.0 + 1);
        }
    }

    /// While the state machine lacks revisions, all watches are behind: they get the newest revision in their headers, and no progress notifications.
    pub fn adjust_update(self, update: WatchUpdate) -> Option<WatchUpdate> {
        let is_outdated = matches!(update.payload, Payload::Progress) && update.revision < self.revision;
        (!is_outdated).then_some(WatchUpdate { revision: self.revision, ..update })
    }
}
