//! A stream of watches. As in etcd, permissions are checked when a watch is created, and the watch keeps running if its
//! user loses the permission.
use std::sync::Arc;

use detcd_core::{
    error::RequestError,
    lease::Leases,
    state_machine::auth::{Action, Auth},
    types::StreamId,
    watch::{Create, NEGATIVE_START, Request},
};

use super::{Credentials, Gate};
use crate::shared::{inbox::DriverInput, watch_queue::WatchQueue};

const NO_MEMORY: &str = "rpc error: code = ResourceExhausted desc = etcdserver: no memory is left for another watch";

/// A client's stream of watches, which ends when this is dropped.
pub struct Watches {
    gate: Gate,
    who: Credentials,
    id: StreamId,
    pub updates: Arc<WatchQueue>,
    /// The users and roles that were used to permit a watch before this member had caught up after its start. They may
    /// have been outdated. `None` if no watch was permitted that early.
    admitted_early_by: Option<Arc<Auth>>,
}

impl Gate {
    /// Waits until this member's state is recent enough to check the client's permissions for watches.
    pub async fn prepare_for_watches(&self, who: &Credentials) -> Result<(), RequestError> {
        self.ready().await?;
        if !self.is_ahead(who, self.handle.status().applied) {
            return Ok(());
        }
        match self.current_auth_view().await {
            // The linearizable read was refused, so this member may still lag behind. Return that error instead of
            // reporting the token as invalid.
            Err(error @ RequestError::TooManyRequests) => Err(error),
            // If there is no leader, this member still does not know the token, and each watch is refused for that
            // reason.
            _ => Ok(()),
        }
    }

    pub fn open_watches(&self, who: Credentials) -> Watches {
        let id = StreamId(self.handle.next_number());
        let updates = Arc::<WatchQueue>::default();
        self.handle.push(DriverInput::OpenWatches { stream: id, updates: updates.clone() });
        Watches { gate: self.clone(), who, id, updates, admitted_early_by: None }
    }
}

impl Watches {
    /// Passes a request to the driver. A watch is answered as canceled if the client has no permission for it, or if
    /// the member has no memory left for it.
    pub fn request(&mut self, request: Request) {
        let Request::Create(create) = request else { return self.push(request) };
        let handle = &self.gate.handle;
        if handle.memory.watches_max().is_some_and(|max| handle.status().watches as u64 >= max) {
            return self.push(Request::Refused(NO_MEMORY));
        }
        let start = create.start;
        if let Err(error) = self.create(create) {
            self.push(Request::Refused(if start.0 < 0 { NEGATIVE_START } else { reason(error) }));
        }
    }

    pub fn create(&mut self, create: Create) -> Result<(), RequestError> {
        let is_early = !self.gate.handle.has_caught_up();
        let auth = self.gate.handle.auth();
        self.gate.decide(&auth, &Leases::default(), &self.who, Action::Read(&create.range))?;
        if is_early {
            self.admitted_early_by.get_or_insert(auth);
        }
        self.push(Request::Create(create));
        Ok(())
    }

    fn push(&self, request: Request) {
        self.gate.handle.push(DriverInput::Watch { stream: self.id, request });
    }

    /// Returns whether the driver has no room for further requests.
    pub fn is_full(&self) -> bool {
        self.gate.handle.is_full()
    }

    /// Returns whether a watch was permitted on the basis of outdated users and roles. That can happen if users or
    /// roles changed while this member was down. In that case the stream must end before it sends another update. Call
    /// this after taking the updates from the queue.
    pub fn is_outdated(&self) -> bool {
        let Some(then) = &self.admitted_early_by else { return false };
        let present = self.gate.handle.auth();
        let later = self.gate.handle.auth_when_caught_up().unwrap_or(&present);
        later.is_enabled() && (!then.is_enabled() || later.revision() != then.revision())
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.push(Request::Close);
    }
}

/// Returns the reason that is sent when a watch is refused. etcd's client compares these texts, and logs in again after
/// any of the first three in the `match` below.
fn reason(error: RequestError) -> &'static str {
    match error {
        RequestError::InvalidToken => "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token",
        RequestError::OldAuthRevision => {
            "rpc error: code = InvalidArgument desc = etcdserver: revision of auth store is old"
        }
        RequestError::UserEmpty => "rpc error: code = InvalidArgument desc = etcdserver: user name is empty",
        _ => "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
    }
}
