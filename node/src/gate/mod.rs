//! The only way from a client's request to the driver.
//!
//! The services have a [`Gate`] and no [`Handle`]. Only the plain HTTP pages and the corruption check have a handle of
//! their own. Each method that reads or changes data takes either the client's [`Credentials`] and the action, or a
//! proof that they were already checked, which only the gate can create. [`Auth::permit`] makes the decision.
//!
//! Each kind of request is checked against the users and roles of a particular state:
//! - A read is checked in the state that is read.
//! - The keys of a lease are checked in the cluster's current state, which is also the state that they are read from.
//! - A revocation is checked in the cluster's current state, and again at its place in the log.
//! - Any other write to keys or leases is checked in this member's state, so that it does not fill the log in vain, and
//!   again at its place in the log.
//! - A change that only root may make is checked in the cluster's current state. A member that has never seen a user
//!   may skip this, see `admit`.
//! - A new watch and the renewal of a lease are checked in this member's state.
//!
//! This module may use `config`, `long_work`, `runtime` and `shared`.
mod credentials;
mod leases;
mod long_writes;
mod refusals;
#[cfg(test)]
mod tests;
mod watches;

use std::{net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use detcd_core::{
    error::RequestError,
    lease::Leases,
    limits::STEP_WORK_MAX,
    replica::Answer,
    state_machine::{
        alarms::{Alarm, AlarmKind},
        auth::{Action, Auth},
        command::{Caller, Command},
        membership::{ConfChange, Membership},
    },
    types::{MemberId, TraceId},
};
use futures::future::{Either, select};

pub use self::{
    credentials::Credentials,
    leases::{AdmittedCall, ListedLease},
    long_writes::DecodePermit,
    watches::Watches,
};
use self::{credentials::LastSigned, refusals::Refusals};
use crate::{
    long_work::write_queues::WriteQueues,
    runtime::host::{Clock, Host, Threads},
    shared::inbox::{Handle, View},
};

/// The interval at which a call checks whether this member has finished replaying its log after a start.
const REPLAY_CHECK: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub struct Gate {
    handle: Handle,
    clock: Arc<dyn Clock>,
    threads: Arc<dyn Threads>,
    last_signed: Arc<LastSigned>,
    refusals: Arc<Refusals>,
    write_queues: Arc<WriteQueues>,
}

/// A command that has passed the permission check, together with its caller.
pub struct Admitted {
    caller: Caller,
    command: Command,
}

impl Admitted {
    pub fn command(&self) -> &Command {
        &self.command
    }
}

/// Proves that the caller has the role `root`, or that authentication is off.
pub struct Root(());

impl Gate {
    pub fn new(handle: Handle, host: &Host) -> Gate {
        Gate {
            handle,
            clock: host.clock.clone(),
            threads: host.threads.clone(),
            last_signed: Arc::default(),
            refusals: Arc::default(),
            write_queues: Arc::default(),
        }
    }

    pub fn for_connection(&self, address: Option<SocketAddr>) -> Gate {
        Gate { last_signed: Arc::default(), refusals: Arc::new(self.refusals.for_connection(address)), ..self.clone() }
    }

    #[cfg(test)]
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    fn decide(&self, auth: &Auth, leases: &Leases, who: &Credentials, action: Action) -> Result<Caller, RequestError> {
        let caller = self.identify(auth, who).map_err(|error| self.refuse("", error))?;
        auth.permit(leases, &caller, action).map_err(|error| self.refuse(&caller.user, error))?;
        Ok(caller)
    }

    /// Logs the error and returns it.
    pub fn refuse(&self, user: &str, error: RequestError) -> RequestError {
        self.refusals.log(self.clock.now(), user, error);
        error
    }

    /// Makes a linearizable read: checks the caller's permissions, and returns a view that includes every write that
    /// any member acknowledged before this call. Only what the action names may be read from the view.
    pub async fn linearizable_view(&self, who: &Credentials, action: Action<'_>) -> Result<View, RequestError> {
        let view = self.handle.read_for(action).await?;
        self.decide(&view.auth, &view.leases, who, action)?;
        Ok(view)
    }

    /// Like [`Gate::linearizable_view`], but retries the read if the leader changes. This is for calls that clients do
    /// not retry themselves.
    pub async fn view_across_elections(&self, who: &Credentials, action: Action<'_>) -> Result<View, RequestError> {
        let view = self.read_across_elections(action).await?;
        self.decide(&view.auth, &view.leases, who, action)?;
        Ok(view)
    }

    /// Makes a serializable read: checks the caller's permissions, and returns a view of this member's own state, which
    /// may lag behind the leader's. Only what the action names may be read from the view.
    pub async fn serializable_view(&self, who: &Credentials, action: Action<'_>) -> Result<View, RequestError> {
        let view = self.unchecked_local_view(who, action).await?;
        self.decide(&view.auth, &view.leases, who, action)?;
        Ok(view)
    }

    /// Like [`Gate::serializable_view`], but without the permission check. The view is new enough to know the client's
    /// token.
    async fn unchecked_local_view(&self, who: &Credentials, action: Action<'_>) -> Result<View, RequestError> {
        // `Inspect` does not wait for the member to be ready, so that operators can watch it catch up.
        if !matches!(action, Action::Inspect) {
            self.ready().await?;
        }
        let view = self.handle.view_for(action).await?;
        if view.auth.is_enabled() && self.is_ahead(who, view.applied()) {
            drop(view);
            return Box::pin(self.handle.read_for(action)).await;
        }
        Ok(view)
    }

    /// Checks the permissions for an action that may name a lease. `view` may be a preview (a partial state during a
    /// long command), in which the lease can still have keys that were deleted. So a denial is checked again against
    /// the complete state.
    async fn decide_with_leases(
        &self,
        mut view: View,
        who: &Credentials,
        action: Action<'_>,
    ) -> Result<Caller, RequestError> {
        if let Ok(caller) = self.identify(&view.auth, who) {
            match view.auth.permit(&view.leases, &caller, action) {
                Ok(()) => return Ok(caller),
                Err(RequestError::PermissionDenied) => view = self.handle.view().await?,
                Err(_) => {}
            }
        }
        self.decide(&view.auth, &view.leases, who, action)
    }

    /// Waits until this member's own state is recent enough for permission checks. After a start, the member replays
    /// its log and so passes through old states with outdated permissions. It may also not know yet that its last
    /// entries are committed.
    async fn ready(&self) -> Result<(), RequestError> {
        if self.handle.has_caught_up() {
            return Ok(());
        }
        while self.handle.is_replaying() {
            self.clock.sleep(REPLAY_CHECK).await;
        }
        if self.handle.auth().is_used() || self.handle.is_new() && self.handle.has_known_leader() {
            Box::pin(self.current_auth_view()).await?;
        }
        Ok(())
    }

    /// Reads the users and roles linearizably, but no keys. The read is retried if the leader changes.
    async fn current_auth_view(&self) -> Result<View, RequestError> {
        self.current_auth_view_for(Action::Inspect).await
    }

    /// Like [`Gate::current_auth_view`], but the view can also check permissions on the lease that the action renews or
    /// revokes. The lease must be named in the read, because the view may be a preview, which is current only in the
    /// parts that are asked for.
    async fn current_auth_view_for(&self, action: Action<'_>) -> Result<View, RequestError> {
        let read = match action {
            Action::RenewLease(id) | Action::Propose(&Command::LeaseRevoke { id }) => Action::RenewLease(id),
            _ => Action::Inspect,
        };
        self.read_across_elections(read).await
    }

    /// Makes a linearizable read of the data that the action names, and retries it if the leader changes. It checks no
    /// permissions.
    async fn read_across_elections(&self, read: Action<'_>) -> Result<View, RequestError> {
        let end = self.clock.now() + Duration::from_millis(self.handle.limits.request_timeout_ms);
        let mut result = self.handle.read_for(read).await;
        while matches!(result, Err(RequestError::LeaderChanged)) {
            // Limit the retry to the remaining time, because each read would otherwise get a whole timeout again.
            let timeout = self.clock.sleep(end.saturating_sub(self.clock.now()));
            result = match select(pin!(self.handle.read_for(read)), timeout).await {
                Either::Left((result, _)) => result,
                Either::Right(..) => Err(RequestError::Timeout),
            };
        }
        result
    }

    /// Returns the cluster's current users and roles.
    pub async fn current_auth(&self) -> Result<Arc<Auth>, RequestError> {
        Ok(self.current_auth_view().await?.auth.clone())
    }

    pub async fn admit(&self, who: &Credentials, command: Command) -> Result<Admitted, RequestError> {
        use Command::*;
        let own_state_suffices = match command {
            // These commands are checked again when they are applied.
            Put(_) | Delete(_) | Txn(_) | LogIn { .. } => true,
            LeaseGrant { .. } => self.handle.has_caught_up(),
            // With authentication on, even proposing a revocation needs permission on the lease. Otherwise any caller
            // could delay its expiry, because a lease does not expire while unapplied entries revoke its id and grant
            // it again.
            LeaseRevoke { .. } => self.handle.has_caught_up() && !self.handle.auth().is_enabled(),
            // Clients compact regularly, so a cluster without users is spared the extra round trip to the leader.
            Compact { .. } => self.handle.has_caught_up() && !self.handle.auth().is_used(),
            _ => self.decides_for_root(),
        };
        let caller = self.decide_change(who, Action::Propose(&command), own_state_suffices).await?;
        Ok(Admitted { caller, command })
    }

    /// Checks that the caller is root. This is for changes that are not proposed as a `Command`, such as a conf change
    /// or a leader transfer.
    pub async fn admit_root(&self, who: &Credentials) -> Result<Root, RequestError> {
        self.decide_change(who, Action::Administer, self.decides_for_root()).await.map(|_| Root(()))
    }

    /// Returns whether this member permits root-only changes without asking the leader. It does so if it has caught up
    /// since its start, has never seen a user, and knows of no leader other than itself. An operator who has lost the
    /// quorum then gets the change's real error at once.
    fn decides_for_root(&self) -> bool {
        let has_other_leader = self.handle.status().leader.is_some_and(|leader| leader != self.handle.member);
        !has_other_leader && self.handle.has_caught_up() && !self.handle.auth().is_used()
    }

    /// Checks that the caller may make a change. If `own_state_suffices`, this member's local users and roles can
    /// permit the change. They never deny it, because they may be outdated: a denial is always based on a linearizable
    /// read.
    async fn decide_change(
        &self,
        who: &Credentials,
        action: Action<'_>,
        own_state_suffices: bool,
    ) -> Result<Caller, RequestError> {
        let auth = self.handle.auth();
        if own_state_suffices
            && let Ok(caller) = self.identify(&auth, who)
            && auth.permit(&Leases::default(), &caller, action).is_ok()
        {
            return Ok(caller);
        }
        let is_large =
            matches!(action, Action::Propose(command @ Command::Txn(_)) if command.operations() > STEP_WORK_MAX);
        match Box::pin(self.current_auth_view_for(action)).await {
            // Skip the permissions on leases here, because a large transaction may name 100,000 of them. Another thread
            // checks them when the transaction is applied.
            Ok(view) if is_large => self.decide(&view.auth, &Leases::default(), who, action),
            Ok(view) => Box::pin(self.decide_with_leases(view, who, action)).await,
            Err(error @ (RequestError::Stopped | RequestError::TooManyRequests)) => Err(error),
            // Return an error that tells the client that nothing was proposed. A timeout error would leave the client
            // unsure whether the change happened.
            Err(_) => Err(RequestError::NoLeader),
        }
    }

    pub async fn propose(
        &self,
        admitted: Admitted,
        decode_permit: Option<DecodePermit>,
        trace: TraceId,
    ) -> Result<Answer, RequestError> {
        if let Some(queue) = self.queue_of(&admitted.command, decode_permit.is_some()).await? {
            return Box::pin(self.propose_queued(queue, admitted, decode_permit, trace)).await;
        }
        self.handle.propose_as(admitted.caller, admitted.command.encode(), trace).await
    }

    /// Raises the alarm NOSPACE, because there is no room for this command. Returns false if the alarm was already
    /// raised, or if raising it failed.
    pub async fn raise_no_space(&self, _: &Admitted) -> Result<bool, RequestError> {
        let alarm = Alarm { kind: AlarmKind::NO_SPACE, member: self.handle.member };
        let is_new = !self.handle.view_for(Action::Inspect).await?.alarms.iter().any(|raised| raised == alarm);
        // If raising the alarm fails, the next request finds the store full again.
        let raise = self.handle.propose(Command::RaiseAlarm(alarm), TraceId(0));
        Ok(is_new && raise.await.is_ok_and(|answer| answer.result.is_ok()))
    }

    /// Changes the membership and returns the new one.
    pub async fn change(&self, _: &Root, change: ConfChange, trace: TraceId) -> Result<Arc<Membership>, RequestError> {
        self.handle.change(change, trace).await
    }

    /// Transfers leadership. Returns once the target is the leader.
    pub async fn transfer(&self, _: &Root, to: MemberId) -> Result<(), RequestError> {
        self.handle.transfer(to).await
    }
}
