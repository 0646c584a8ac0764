//! Checks permissions. No other code decides whether a caller may do something. The rules follow etcd's
//! `server/etcdserver/apply/apply_auth.go`, and `isOpPermitted` in `server/auth/store.go`.
use std::ops::Bound::{Included, Unbounded};

use super::{Auth, Caller, ROOT, Role, User, ranges::End};
use crate::{
    error::RequestError,
    lease::{Lease, Leases},
    mvcc::{KeyRange, RangeEnd},
    proto::authpb,
    state_machine::command::{Command, Delete, Op, Put, Txn},
    types::LeaseId,
};

/// An action for which a caller needs permission.
#[derive(Debug, Clone, Copy)]
pub enum Action<'a> {
    /// Write a command to the log.
    Propose(&'a Command),
    /// Apply a command that is in the log. Some commands, such as compactions, are also proposed by members on their
    /// own, without a caller. Those kinds of commands are checked only when they are proposed.
    Apply(&'a Command),
    /// Read or watch a range.
    Read(&'a KeyRange),
    /// Run a read-only transaction, which needs no entry in the log.
    Txn(&'a Txn),
    /// List the given keys, which are attached to a lease.
    ReadKeys(&'a [&'a [u8]]),
    RenewLease(LeaseId),
    /// List all leases. The permission check is slow if there are many leases.
    ListLeases,
    ReadUser(&'a str),
    ReadRole(&'a str),
    /// See the state of a member, the list of members, or the alarms.
    Inspect,
    /// Any other action that needs the role `root`.
    Administer,
}

#[derive(Debug, Clone, Copy)]
enum Right {
    Read,
    Write,
}

/// The cost of merging one permission into a combined role, as a multiple of the cost of looking up one key in a role.
const SEARCHES_PER_PERMISSION: usize = 8;

type Decision = Result<(), RequestError>;

impl Auth {
    /// Decides whether the caller may take this action. `leases` tells which keys are attached to each lease.
    pub fn permit(&self, leases: &Leases, caller: &Caller, action: Action<'_>) -> Decision {
        if !self.is_enabled() {
            return Ok(());
        }
        self.case(leases, caller).decide(action)
    }

    fn case<'a>(&'a self, leases: &'a Leases, caller: &'a Caller) -> Case<'a> {
        let user = self.users.get(caller.user.as_str()).map(|user| &**user);
        let joined = match user.map(|user| &user.row.roles[..]) {
            Some([only]) => self.roles.get(only.as_str()).map(|role| &**role),
            _ => None,
        };
        Case { auth: self, leases, caller, user, is_root: user.is_some_and(|user| user.has_role(ROOT)), joined }
    }
}

struct Case<'a> {
    auth: &'a Auth,
    leases: &'a Leases,
    caller: &'a Caller,
    /// The caller's user, or `None` if it does not exist.
    user: Option<&'a User>,
    is_root: bool,
    /// A single role with the permissions of all the user's roles. It is set if the user has only one role, or if
    /// merging the roles is faster than searching each of them.
    joined: Option<&'a Role>,
}

impl Case<'_> {
    fn decide(&self, action: Action<'_>) -> Decision {
        match action {
            Action::Propose(command) => self.propose(command).and_then(|()| self.apply(command)),
            Action::Apply(command) => self.apply(command),
            Action::Read(range) => self.range(Right::Read, range),
            Action::Txn(_) if self.has_old_revision() => Err(RequestError::OldAuthRevision),
            Action::Txn(txn) => self.txn(txn),
            Action::ReadKeys(_) if self.root().is_ok() => Ok(()),
            Action::ReadKeys(keys) => keys.iter().try_for_each(|key| self.key(Right::Read, key)),
            Action::RenewLease(id) => self.anybody().and_then(|()| self.write_lease(id)),
            Action::ListLeases => {
                self.anybody()?;
                self.leases.iter().try_for_each(|(_, lease)| self.keys_of(Right::Read, lease))
            }
            Action::ReadUser(name) if name == self.caller.user => Ok(()),
            Action::ReadRole(name) if self.user.is_some_and(|user| user.has_role(name)) => Ok(()),
            Action::ReadUser(_) | Action::ReadRole(_) | Action::Administer => self.root(),
            Action::Inspect => self.anybody(),
        }
    }

    /// Checks the permissions that a proposal needs in addition to those of [`Case::apply`].
    fn propose(&self, command: &Command) -> Decision {
        use Command::*;
        match command {
            Put(_) | Range(_) | Delete(_) | Txn(_) | Auth(_) | LogIn { .. } => Ok(()),
            LeaseGrant { .. } | LeaseRevoke { .. } => self.anybody(),
            Compact { .. } | RaiseAlarm(_) | DisarmAlarm(_) | Downgrade(_) => self.root(),
            LeaseCheckpoint { .. } | MemberAttributes { .. } | ClusterVersion { .. } | Nothing => self.root(),
        }
    }

    fn apply(&self, command: &Command) -> Decision {
        use Command::*;
        match command {
            Put(put) => self.put(put),
            Range(range) => self.range(Right::Read, &range.range),
            Delete(delete) => self.delete(delete),
            Txn(txn) => self.txn(txn),
            LeaseRevoke { id } => self.write_lease(*id),
            Auth(_) => self.root(),
            LogIn { .. } | LeaseGrant { .. } | Compact { .. } | RaiseAlarm(_) | DisarmAlarm(_) | Downgrade(_) => Ok(()),
            LeaseCheckpoint { .. } | MemberAttributes { .. } | ClusterVersion { .. } | Nothing => Ok(()),
        }
    }

    /// Checks a transaction. The caller needs permission for both branches, whichever one runs.
    fn txn(&self, txn: &Txn) -> Decision {
        let joined = self.join_roles(txn);
        let case = Case { joined: joined.as_ref().or(self.joined), ..*self };
        let mut leases = Vec::new();
        case.keys_of_txn(txn, &mut leases)?;
        // Check each lease only once, because the check takes long and every put may name the same lease.
        leases.sort_unstable();
        leases.dedup();
        leases.into_iter().try_for_each(|id| case.write_lease(id))
    }

    /// Merges the user's roles into one. Returns `None` if searching each role for each operation is faster.
    fn join_roles(&self, txn: &Txn) -> Option<Role> {
        let user = self.user.filter(|user| user.row.roles.len() > 1)?;
        let lists = || self.roles_of(user).map(|role| &role.row.key_permission);
        let searches = txn.operations() * user.row.roles.len();
        let row = || authpb::Role { key_permission: lists().flatten().cloned().collect(), ..Default::default() };
        (searches > SEARCHES_PER_PERMISSION * lists().map(Vec::len).sum::<usize>()).then(|| Role::new(row()))
    }

    fn roles_of(&self, user: &User) -> impl Iterator<Item = &Role> {
        user.row.roles.iter().filter_map(|name| self.auth.roles.get(name.as_str())).map(|role| &**role)
    }

    /// Checks the keys of a transaction, and collects the leases that its puts name.
    fn keys_of_txn(&self, txn: &Txn, leases: &mut Vec<LeaseId>) -> Decision {
        txn.compare.iter().try_for_each(|compare| self.range(Right::Read, &compare.range))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            Op::Range(range) => self.range(Right::Read, &range.range),
            Op::Put(put) => {
                // Collect nothing if `self.leases` is empty, as it usually is when a proposal is checked.
                if put.lease != LeaseId(0) && !self.leases.is_empty() {
                    leases.push(put.lease);
                }
                self.key_of_put(put)
            }
            Op::Delete(delete) => self.delete(delete),
            Op::Txn(txn) => self.keys_of_txn(txn, leases),
        })
    }

    fn put(&self, put: &Put) -> Decision {
        self.key_of_put(put)?;
        // Check the lease too. Otherwise the caller could attach a key that keeps the lease's owner from renewing it.
        self.write_lease(put.lease)
    }

    fn key_of_put(&self, put: &Put) -> Decision {
        self.key(Right::Write, &put.key)?;
        if put.previous { self.key(Right::Read, &put.key) } else { Ok(()) }
    }

    fn delete(&self, delete: &Delete) -> Decision {
        self.range(Right::Write, &delete.range)?;
        if delete.previous { self.range(Right::Read, &delete.range) } else { Ok(()) }
    }

    fn write_lease(&self, id: LeaseId) -> Decision {
        self.leases.get(id).map_or(Ok(()), |lease| self.keys_of(Right::Write, lease))
    }

    /// Checks that the caller has the given permission on all keys of the lease. A lease may have very many keys, so
    /// this looks at only one key in each permitted range.
    fn keys_of(&self, right: Right, lease: &Lease) -> Decision {
        let mut next = lease.keys.get_min().filter(|_| self.root().is_err());
        while let Some(key) = next {
            let End::Before(end) = self.permitted_from(right, key)? else { break };
            if lease.keys.get_max().is_some_and(|last| last[..] < end[..]) {
                break;
            }
            next = lease.keys.range::<_, [u8]>((Included(&end[..]), Unbounded)).next();
        }
        Ok(())
    }

    fn key(&self, right: Right, key: &[u8]) -> Decision {
        self.permitted_from(right, key).map(drop)
    }

    /// Checks that the caller has `right` on the whole range. Different roles may cover different parts of it. For an
    /// empty range, the start key is checked.
    fn range(&self, right: Right, range: &KeyRange) -> Decision {
        let mut from = &range.start;
        loop {
            match (self.permitted_from(right, from)?, &range.end) {
                (End::Never, _) | (_, RangeEnd::Single) => return Ok(()),
                (End::Before(end), RangeEnd::Before(wanted)) if end >= wanted => return Ok(()),
                (End::Before(end), _) => from = end,
            }
        }
    }

    /// Returns the end of the permitted range around `key`: the caller has the permission on all keys from `key` up to
    /// there.
    fn permitted_from(&self, right: Right, key: &[u8]) -> Result<&End, RequestError> {
        match self.user {
            _ if self.caller.auth_revision == 0 => Err(RequestError::UserEmpty),
            _ if self.has_old_revision() => Err(RequestError::OldAuthRevision),
            None => Err(RequestError::PermissionDenied),
            Some(_) if self.is_root => Ok(&End::Never),
            Some(user) => {
                let separate = self.joined.is_none().then(|| self.roles_of(user));
                let roles = separate.into_iter().flatten().chain(self.joined);
                let ends = roles.filter_map(|role| match right {
                    Right::Read => role.readable.end_around(key),
                    Right::Write => role.writable.end_around(key),
                });
                ends.max().ok_or(RequestError::PermissionDenied)
            }
        }
    }

    fn has_old_revision(&self) -> bool {
        (1..self.auth.revision()).contains(&self.caller.auth_revision)
    }

    fn anybody(&self) -> Decision {
        if *self.caller == Caller::default() { Err(RequestError::UserEmpty) } else { Ok(()) }
    }

    fn root(&self) -> Decision {
        match self.user {
            _ if self.caller.user.is_empty() => Err(RequestError::UserEmpty),
            None => Err(RequestError::UserNotFound),
            Some(_) if self.is_root => Ok(()),
            Some(_) => Err(RequestError::PermissionDenied),
        }
    }
}
