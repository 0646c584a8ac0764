//! A member's progress as its clients see it. During a long command, the previews are ahead of the state machine.
use crate::{
    image,
    state_machine::StateMachine,
    types::{Index, Revision},
    watch::{Payload, Request, WatchUpdate},
};

/// How far a state machine or a preview has got: its applied index, and its revision and size at that index.
#[derive(Debug, Clone, Copy, Default)]
pub struct Frontier {
    pub index: Index,
    pub revision: Revision,
    /// The size of all records and leases.
    pub bytes: u64,
}

image!(Frontier { index, revision, bytes });

impl Frontier {
    pub fn of(state: &StateMachine) -> Frontier {
        let bytes = state.store.bytes() + state.leases.bytes();
        Frontier { index: state.applied(), revision: state.store.revision(), bytes }
    }

    /// If the request creates a watch without a start revision, makes the watch start right after the frontier.
    /// Otherwise the watch would get events for changes that clients have already seen in a preview, once the state
    /// machine applies them.
    pub fn adjust_request(self, request: &mut Request) {
        if let Request::Create(create) = request
            && create.start == Revision(0)
        {
            create.start = Revision(self.revision.0 + 1);
        }
    }

    /// Adjusts a watch update while the state machine is behind the frontier. The update's header gets the frontier's
    /// revision, which clients may already have seen in a preview. A progress notification for an older revision is
    /// dropped, because all watches are behind what clients have seen.
    pub fn adjust_update(self, update: WatchUpdate) -> Option<WatchUpdate> {
        let is_outdated = matches!(update.payload, Payload::Progress) && update.revision < self.revision;
        (!is_outdated).then_some(WatchUpdate { revision: self.revision, ..update })
    }
}
