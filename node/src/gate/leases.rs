//! Lease calls that need no entry in the log. Permission to use a lease is permission on its keys.
use detcd_core::{
    error::RequestError,
    lease::Leases,
    state_machine::auth::Action,
    types::{LeaseId, Revision},
};

use super::{Credentials, Gate};
use crate::{
    long_work::background,
    shared::{
        inbox::{LeaseCall, LeaseState},
        lease_keys::LeaseKeys,
    },
};

/// A lease call that has passed the permission check.
pub struct AdmittedCall {
    id: LeaseId,
    call: LeaseCall,
}

impl AdmittedCall {
    pub fn parts(&self) -> (LeaseId, LeaseCall) {
        (self.id, self.call)
    }
}

/// The granted TTL and the keys of a lease, as read at one revision.
pub struct ListedLease {
    pub revision: Revision,
    pub granted_ttl: i64,
    pub keys: LeaseKeys,
}

impl Gate {
    /// Checks that the caller may renew the lease or ask for its remaining time. The call itself must then go to the
    /// leader.
    pub async fn admit_lease_call(
        &self,
        who: &Credentials,
        id: LeaseId,
        call: LeaseCall,
    ) -> Result<AdmittedCall, RequestError> {
        if !self.handle.has_caught_up() || self.handle.auth().is_enabled() {
            let action = if call == LeaseCall::KeepAlive { Action::RenewLease(id) } else { Action::Inspect };
            Box::pin(self.admit_call(who, action)).await?;
        }
        Ok(AdmittedCall { id, call })
    }

    /// Reads a lease's TTL and keys linearizably. Fails unless the caller may read all of those keys. The lease and the
    /// permissions are taken from the same view.
    pub async fn list_lease(&self, who: &Credentials, id: LeaseId) -> Result<ListedLease, RequestError> {
        let view = Box::pin(self.read_across_elections(Action::Administer)).await?;
        let caller = self.decide(&view.auth, &view.leases, who, Action::Inspect)?;
        let lease = view.leases.get(id).ok_or(RequestError::LeaseNotFound)?.clone();
        let revision = view.store.revision();
        let auth = view.auth.clone();
        drop(view);
        if auth.is_enabled() {
            let keys = lease.keys.clone();
            background::run(move || {
                let keys: Vec<_> = keys.iter().map(|key| &**key).collect();
                auth.permit(&Leases::default(), &caller, Action::ReadKeys(&keys))
            })
            .await?;
        }
        Ok(ListedLease { revision, granted_ttl: lease.ttl, keys: self.handle.keys_of(&*self.threads, lease).await? })
    }

    async fn admit_call(&self, who: &Credentials, action: Action<'_>) -> Result<(), RequestError> {
        let view = if self.handle.has_caught_up() {
            self.unchecked_local_view(who, action).await
        } else {
            self.current_auth_view_for(action).await
        };
        self.decide_with_leases(view?, who, action).await.map(drop)
    }

    /// Runs the lease call on this member, which must be the leader.
    pub async fn call_lease_here(&self, admitted: &AdmittedCall) -> Result<LeaseState, RequestError> {
        self.handle.call_lease(admitted.id, admitted.call).await
    }

    /// Returns the leases that this member knows of, and its revision.
    pub async fn lease_ids(&self, who: &Credentials) -> Result<(Revision, Vec<LeaseId>), RequestError> {
        self.ready().await?;
        self.serializable_view(who, Action::Inspect).await?;
        let view = self.handle.view_for(Action::ListLeases).await?;
        let caller = self.identify(&view.auth, who)?;
        // Do this on another thread, because there may be a million leases.
        background::run(move || {
            view.auth.permit(&view.leases, &caller, Action::ListLeases)?;
            Ok((view.store.revision(), view.leases.iter().map(|(id, _)| id).collect()))
        })
        .await
    }
}
