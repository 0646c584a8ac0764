//! Users, roles and their permissions (RBAC).
//!
//! `changes.rs` changes them, `permit.rs` decides who may do what, and `rows.rs` converts them to and from rows of
//! etcd's backend. etcd members may apply the same log, so every rule is the same as etcd's.
//!
//! Invariants:
//! - While authentication is enabled, the user `root` exists and has the role `root`.
//! - The roles of a user are sorted.
mod changes;
mod permit;
mod ranges;
mod rows;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

pub use self::permit::Action;
use self::ranges::Ranges;
use super::command::Caller;
use crate::{
    error::RequestError,
    image,
    proto::authpb::{self, Permission, permission::Type},
    types::Index,
};

/// The name of both the root role, which may do everything, and the root user.
const ROOT: &str = "root";
/// The initial auth revision, before any change of users or roles.
const FIRST_REVISION: u64 = 1;

#[derive(Debug, Clone, Default)]
pub struct Auth {
    /// Whether authentication is enabled. `None` if the backend has no such row. The row is not created until the value
    /// changes, so that the backend's hash stays the same.
    enabled: Option<bool>,
    /// The auth revision, which counts the changes. `None` if the backend has no such row, as for `enabled`.
    revision: Option<u64>,
    users: BTreeMap<Arc<str>, Arc<User>>,
    roles: BTreeMap<Arc<str>, Arc<Role>>,
    /// Log-ins made before this auth revision are invalid. The field is updated when authentication is turned off. It
    /// is also updated when a snapshot is loaded, because a snapshot does not show what has changed since a log-in.
    logins_since: u64,
}

image!(Auth { enabled, revision, users, roles, logins_since });

#[derive(Debug, Clone)]
struct User {
    row: authpb::User,
    /// The auth revision at which the password was set.
    password_since: u64,
}

image!(User { row, password_since });

#[derive(Debug)]
struct Role {
    row: authpb::Role,
    readable: Ranges,
    writable: Ranges,
}

/// A log-in that gives a user a simple token. Every member learns of it from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// The index of the log-in's entry.
    pub index: Index,
    pub user: String,
    /// The random part of the token.
    pub secret: String,
    pub auth_revision: u64,
}

impl User {
    fn has_role(&self, role: &str) -> bool {
        self.row.roles.binary_search_by(|own| own.as_str().cmp(role)).is_ok()
    }

    fn has_password(&self) -> bool {
        !self.row.options.is_some_and(|options| options.no_password)
    }
}

impl Role {
    fn new(row: authpb::Role) -> Role {
        let of = |kind: Type| {
            let kinds = [kind as i32, Type::Readwrite as i32];
            Ranges::new(row.key_permission.iter().filter(|permission| kinds.contains(&permission.perm_type)))
        };
        Role { readable: of(Type::Read), writable: of(Type::Write), row }
    }
}

impl Auth {
    pub fn is_enabled(&self) -> bool {
        self.enabled == Some(true)
    }

    pub fn revision(&self) -> u64 {
        self.revision.unwrap_or_default().max(FIRST_REVISION)
    }

    /// Whether the cluster has ever had a user or a role.
    pub fn is_used(&self) -> bool {
        self.revision() > FIRST_REVISION
    }

    /// The identity under which a member proposes commands of its own.
    pub fn root(&self) -> Caller {
        // Name root even while authentication is off, because it may be enabled before the entry is applied.
        if self.is_used() {
            Caller { user: ROOT.to_owned(), auth_revision: self.revision() }
        } else {
            Caller::default()
        }
    }

    /// The bcrypt hash against which a log-in is checked.
    pub fn password_of(&self, user: &str) -> Result<Bytes, RequestError> {
        match self.users.get(user) {
            _ if !self.is_enabled() => Err(RequestError::AuthNotEnabled),
            None => Err(RequestError::AuthFailed),
            Some(user) if !user.has_password() => Err(RequestError::UserWithoutPassword),
            Some(user) => Ok(user.row.password.clone()),
        }
    }

    /// Whether a log-in that `user` made at `auth_revision` is still valid. A later password change, for example,
    /// invalidates it.
    pub fn accepts_login(&self, user: &str, auth_revision: u64) -> bool {
        self.users.get(user).is_some_and(|user| auth_revision >= user.password_since.max(self.logins_since))
    }

    /// Applies a log-in. The member that proposed the entry has already checked the password.
    pub(super) fn log_in(&self, index: Index, user: String, secret: String) -> Result<Login, RequestError> {
        match self.password_of(&user) {
            Ok(_) => Ok(Login { index, user, secret, auth_revision: self.revision() }),
            Err(RequestError::UserWithoutPassword) => Err(RequestError::AuthFailed),
            Err(error) => Err(error),
        }
    }

    /// The bounds of all writable ranges, in ascending order. All keys between two consecutive bounds have the same
    /// write permissions.
    pub(crate) fn write_borders(&self) -> Vec<&[u8]> {
        let mut borders: Vec<_> = self.roles.values().flat_map(|role| role.writable.borders()).collect();
        borders.sort_unstable();
        borders
    }

    pub fn user_names(&self) -> Vec<String> {
        self.users.keys().map(|name| name.to_string()).collect()
    }

    pub fn role_names(&self) -> Vec<String> {
        self.roles.keys().map(|name| name.to_string()).collect()
    }

    pub fn roles_of(&self, user: &str) -> Result<Vec<String>, RequestError> {
        Ok(self.users.get(user).ok_or(RequestError::UserNotFound)?.row.roles.clone())
    }

    pub fn permissions_of(&self, role: &str) -> Result<Vec<Permission>, RequestError> {
        let granted = &self.roles.get(role).ok_or(RequestError::RoleNotFound)?.row.key_permission;
        let everything = Permission { perm_type: Type::Readwrite as i32, key: Bytes::new(), range_end: "\0".into() };
        Ok(if role == ROOT { vec![everything] } else { granted.clone() })
    }
}

#[cfg(test)]
pub(crate) mod tests;
