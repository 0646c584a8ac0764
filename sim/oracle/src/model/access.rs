//! Access control: who is calling, and whether the caller may make the request.
//!
//! A member decides in three steps, and its state may change between them:
//! 1. [`Users::identify`] turns the caller's credentials into an identity, or into none.
//! 2. [`Model::admits`] makes the checks that happen only when the request arrives.
//! 3. [`Model::permits`] makes the checks that happen when the request takes effect. For a write, that is when its log
//!    entry is applied.
use detcd_history::{
    Auth, Concurrency, Identity, Keys, Lease, Maintenance, Permission, ROOT, Request, Text, TimeToLive,
};

use super::{Model, Refusal, State, Users, concurrency, users::require};

/// The credentials that a call carries. A token holds the user and the auth revision of the login that issued it.
#[derive(Debug, Clone)]
pub enum Credentials {
    None,
    /// A token that the member does not know.
    Unknown,
    /// A simple token. It becomes invalid when its user is deleted or gets a new password, and when access control is
    /// disabled.
    Simple(Identity),
    /// A JWT. In the model it never expires, but each change of users or roles makes its revision outdated.
    Signed(Identity),
}

#[derive(Clone, Copy)]
enum Right {
    Read,
    Write,
}

/// Whether the request needs no credentials, so that wrong ones do not matter either.
pub fn is_public(request: &Request) -> bool {
    matches!(
        request,
        Request::Auth(Auth::LogIn(..)) | Request::Maintenance(Maintenance::Serving | Maintenance::Page(_))
    )
}

impl Users {
    pub fn identify(&self, credentials: &Credentials) -> Result<Option<Identity>, Refusal> {
        match credentials {
            _ if !self.is_enabled => Ok(None),
            Credentials::None => Ok(None),
            Credentials::Unknown => Err(Refusal::InvalidToken),
            Credentials::Signed(identity) => Ok(Some(identity.clone())),
            Credentials::Simple(Identity { user, revision }) => {
                let password_at = self.users.get(user).ok_or(Refusal::InvalidToken)?.password_at;
                require(password_at.max(self.enabled_at) <= *revision, Refusal::InvalidToken)?;
                Ok(Some(Identity { user: user.clone(), revision: self.revision }))
            }
        }
    }

    /// Requires the root role. An outdated auth revision does not matter here.
    fn require_root(&self, caller: Option<&Identity>) -> Result<(), Refusal> {
        let user = self.users.get(&caller.ok_or(Refusal::NoUser)?.user).ok_or(Refusal::UserNotFound)?;
        require(user.roles.contains(ROOT), Refusal::PermissionDenied)
    }

    fn require_right(&self, caller: Option<&Identity>, right: Right, keys: &Keys) -> Result<(), Refusal> {
        let caller = caller.ok_or(Refusal::NoUser)?;
        require(caller.revision >= self.revision, Refusal::OldRevision)?;
        let user = self.users.get(&caller.user).ok_or(Refusal::PermissionDenied)?;
        let gives_right = |permission: &&Permission| match right {
            Right::Read => permission.reads,
            Right::Write => permission.writes,
        };
        let permissions = user.roles.iter().filter_map(|role| self.roles.get(role)).flatten().filter(gives_right);
        let granted: Vec<_> = permissions.map(|permission| &permission.keys).collect();
        require(user.roles.contains(ROOT) || cover(&granted, keys), Refusal::PermissionDenied)
    }

    /// Checks the permission for an Auth request. Users may see themselves and their own roles.
    fn permits(&self, request: &Auth, caller: Option<&Identity>) -> Result<(), Refusal> {
        let name = caller.map_or("", |caller| &caller.user);
        match request {
            Auth::LogIn(..) => Ok(()),
            Auth::GetUser(user) if **user == *name => Ok(()),
            Auth::GetRole(role) if self.users.get(name).is_some_and(|user| user.roles.contains(role)) => Ok(()),
            _ => self.require_root(caller),
        }
    }
}

/// Whether the `granted` ranges together contain every possible key of `wanted`. It is enough to test the first key of
/// `wanted` and the key right after each granted range, because a gap can begin only there. If `wanted` is an empty
/// range, only its first key is tested.
fn cover(granted: &[&Keys], wanted: &Keys) -> bool {
    let is_granted = |key: &str| granted.iter().any(|keys| keys.contains(key));
    let after = |keys: &&Keys| keys.end.clone().unwrap_or_else(|| format!("{}\0", keys.start).into());
    is_granted(&wanted.start) && granted.iter().map(after).all(|key| !wanted.contains(&key) || is_granted(&key))
}

impl Model {
    /// Runs the checks of `admits` and then those of `permits`, both against the same state. These are the two steps
    /// that follow [`Users::identify`].
    pub fn decide(&self, request: &Request, caller: Option<&Identity>, state: &State) -> Result<(), Refusal> {
        self.admits(request, caller, state)?;
        self.permits(request, caller, state)
    }

    pub fn admits(&self, request: &Request, caller: Option<&Identity>, state: &State) -> Result<(), Refusal> {
        use Maintenance::{Alarms, Members, Status};
        let users = &state.users;
        match request {
            _ if !users.is_enabled || is_public(request) => Ok(()),
            Request::Grant(_) | Request::Revoke(_) | Request::Renew(_) | Request::TimeToLive(_) | Request::Leases => {
                require(caller.is_some(), Refusal::NoUser)
            }
            Request::Maintenance(Status | Members { .. } | Alarms { .. }) => require(caller.is_some(), Refusal::NoUser),
            Request::Maintenance(_) | Request::Compact(_) => users.require_root(caller),
            // The check for an outdated auth revision matters here only for a read-only transaction that names no key.
            _ if request.reads_keys() => {
                require(caller.is_none_or(|caller| caller.revision >= users.revision), Refusal::OldRevision)
            }
            _ => Ok(()),
        }
    }

    pub fn permits(&self, request: &Request, caller: Option<&Identity>, state: &State) -> Result<(), Refusal> {
        let users = &state.users;
        let may = |right, keys: &Keys| users.require_right(caller, right, keys);
        let may_all = |right, lease: i64| {
            let is_free = !state.leases.contains_key(&lease) || users.require_root(caller).is_ok();
            let keys = if is_free { Vec::new() } else { self.attached(lease, state.revision) };
            keys.into_iter().try_for_each(|key| may(right, &Keys::one(key)))
        };
        let may_see_previous = |is_asked: bool, keys: &Keys| if is_asked { may(Right::Read, keys) } else { Ok(()) };
        match request {
            _ if !users.is_enabled => Ok(()),
            Request::Range(range) => may(Right::Read, &range.keys),
            Request::Put(put) => {
                let key = Keys::one(put.key.clone());
                may(Right::Write, &key).and(may_all(Right::Write, put.lease)).and(may_see_previous(put.previous, &key))
            }
            Request::Delete(it) => may(Right::Write, &it.keys).and(may_see_previous(it.previous, &it.keys)),
            // The caller needs the permissions for both branches, whichever of them is executed.
            Request::Txn(txn) => {
                txn.compares.iter().try_for_each(|compare| may(Right::Read, &compare.keys))?;
                txn.success.iter().chain(&txn.failure).try_for_each(|it| self.permits(it, caller, state))
            }
            Request::Revoke(Lease { lease }) | Request::Renew(Lease { lease }) => may_all(Right::Write, *lease),
            Request::TimeToLive(TimeToLive { lease, keys: true }) => may_all(Right::Read, *lease),
            Request::Leases => state.leases.keys().try_for_each(|lease| may_all(Right::Read, *lease)),
            Request::Concurrency(Concurrency::Lock { contender, .. } | Concurrency::Campaign { contender, .. }) => {
                self.permits(&concurrency::enter(contender, &Text::default()), caller, state)?;
                may(Right::Read, &concurrency::keys(&contender.name))
            }
            Request::Concurrency(Concurrency::Leader { name } | Concurrency::Observe { name, .. }) => {
                may(Right::Read, &concurrency::keys(name))
            }
            Request::Concurrency(request) => self.permits(&concurrency::write(request), caller, state),
            Request::Auth(request) => users.permits(request, caller),
            Request::Grant(_) | Request::TimeToLive(_) | Request::Compact(_) | Request::Maintenance(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use detcd_history::NO_END;

    use super::*;

    #[test]
    fn permissions_cover_a_range_only_without_a_gap() {
        let keys = |start: &str, end: &str| Keys { start: start.into(), end: (!end.is_empty()).then(|| end.into()) };
        let granted = [keys("a", "c"), keys("c", "e"), keys("e", ""), keys("x", NO_END)];
        let covers = |start, end| cover(&granted.each_ref(), &keys(start, end));
        assert!(covers("b", "e") && covers("b", "e\0") && covers("e", "") && covers("y", NO_END));
        assert!(!covers("b", "f") && !covers("e", NO_END) && !covers("w", "y") && !covers("f", ""));
        assert!(covers("b", "a") && !covers("f", "a"));
    }
}
