//! Changes of users and roles. A change that fails changes nothing. The rules follow etcd's `server/auth/store.go`.
use std::sync::Arc;

use base64::{
    Engine, alphabet,
    engine::{GeneralPurpose, general_purpose::PAD},
};
use bytes::Bytes;

use super::{Auth, ROOT, Role, User, ranges::range_of};
use crate::{
    error::RequestError,
    proto::{
        authpb::{self, Permission},
        etcdserverpb as pb,
    },
    state_machine::command::AuthChange,
};

/// A base64 decoder that is as lenient as Go's.
const BASE64: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

type Outcome = Result<(), RequestError>;

impl AuthChange {
    /// Encodes a bcrypt hash for the field `hashed_password`.
    pub fn encode_hash(hash: &[u8]) -> String {
        BASE64.encode(hash)
    }
}

fn decode_hash(text: &str) -> Result<Bytes, RequestError> {
    BASE64.decode(text.replace(['\r', '\n'], "")).map(Bytes::from).map_err(|_| RequestError::UserWithoutPassword)
}

impl Auth {
    pub fn change(&mut self, change: &AuthChange) -> Outcome {
        let name = change.subject();
        match change {
            AuthChange::Enable => self.enable(),
            AuthChange::Disable => {
                self.disable();
                Ok(())
            }
            AuthChange::AddUser(request) => self.add_user(request),
            AuthChange::DeleteUser(_) => self.delete_user(name),
            AuthChange::ChangePassword(request) => self.change_password(name, &request.hashed_password),
            AuthChange::GrantRole(request) => self.grant_role(name, &request.role),
            AuthChange::RevokeRole(request) => self.revoke_role(name, &request.role),
            AuthChange::AddRole(_) => self.add_role(name),
            AuthChange::DeleteRole(_) => self.delete_role(name),
            AuthChange::GrantPermission(request) => self.grant_permission(name, request.perm.as_ref()),
            AuthChange::RevokePermission(request) => self.revoke_permission(name, &request.key, &request.range_end),
        }
    }

    /// The work of a change, in the unit of `long_work/estimate.rs`. A change copies the lists of users and roles, and
    /// the permissions of its role.
    pub fn work(&self, change: &AuthChange) -> usize {
        let permissions = self.roles.get(change.subject()).map_or(0, |role| role.row.key_permission.len());
        1 + self.users.len() + self.roles.len() + permissions
    }

    fn count_change(&mut self) {
        self.revision = Some(self.revision() + 1);
    }

    /// Enables authentication. As in etcd, this does not advance the auth revision.
    fn enable(&mut self) -> Outcome {
        if !self.users.get(ROOT).ok_or(RequestError::NoRootUser)?.has_role(ROOT) {
            return Err(RequestError::RootWithoutRole);
        }
        self.enabled = Some(true);
        Ok(())
    }

    fn disable(&mut self) {
        if self.is_enabled() {
            self.enabled = Some(false);
            self.count_change();
            self.logins_since = self.revision();
        }
    }

    /// Fails if a change would take away the root user or its root role, which would lock administrators out.
    fn spare_root(&self, names: &[&str]) -> Outcome {
        let locks_out = self.is_enabled() && names.iter().all(|name| *name == ROOT);
        if locks_out { Err(RequestError::InvalidAuthManagement) } else { Ok(()) }
    }

    fn user(&self, name: &str) -> Result<User, RequestError> {
        self.users.get(name).map(|user| User::clone(user)).ok_or(RequestError::UserNotFound)
    }

    fn put_user(&mut self, name: &str, user: User) {
        self.users.insert(name.into(), Arc::new(user));
        self.count_change();
    }

    fn add_user(&mut self, request: &pb::AuthUserAddRequest) -> Outcome {
        let name = request.name.as_str();
        if name.is_empty() {
            return Err(RequestError::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(RequestError::UserExists);
        }
        let row = authpb::User {
            name: request.name.clone().into(),
            options: Some(request.options.unwrap_or_default()),
            ..authpb::User::default()
        };
        self.set_password(name, User { row, password_since: 0 }, &request.hashed_password)
    }

    fn change_password(&mut self, name: &str, hash: &str) -> Outcome {
        self.set_password(name, self.user(name)?, hash)
    }

    fn set_password(&mut self, name: &str, mut user: User, hash: &str) -> Outcome {
        user.row.password = if user.has_password() { decode_hash(hash)? } else { Bytes::new() };
        user.password_since = self.revision() + 1;
        self.put_user(name, user);
        Ok(())
    }

    fn delete_user(&mut self, name: &str) -> Outcome {
        self.spare_root(&[name])?;
        self.users.remove(name).ok_or(RequestError::UserNotFound)?;
        self.count_change();
        Ok(())
    }

    fn grant_role(&mut self, name: &str, role: &str) -> Outcome {
        let mut user = self.user(name)?;
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(RequestError::RoleNotFound);
        }
        if let Err(at) = user.row.roles.binary_search_by(|own| own.as_str().cmp(role)) {
            user.row.roles.insert(at, role.to_owned());
            self.put_user(name, user);
        }
        Ok(())
    }

    fn revoke_role(&mut self, name: &str, role: &str) -> Outcome {
        self.spare_root(&[name, role])?;
        let mut user = self.user(name)?;
        if !user.has_role(role) {
            return Err(RequestError::RoleNotGranted);
        }
        user.row.roles.retain(|own| own != role);
        self.put_user(name, user);
        Ok(())
    }

    fn role(&self, name: &str) -> Result<authpb::Role, RequestError> {
        self.roles.get(name).map(|role| role.row.clone()).ok_or(RequestError::RoleNotFound)
    }

    fn put_role(&mut self, name: &str, row: authpb::Role) {
        self.roles.insert(name.into(), Arc::new(Role::new(row)));
        self.count_change();
    }

    fn add_role(&mut self, name: &str) -> Outcome {
        if name.is_empty() {
            return Err(RequestError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(RequestError::RoleExists);
        }
        self.put_role(name, authpb::Role { name: name.to_owned().into(), key_permission: Vec::new() });
        Ok(())
    }

    fn delete_role(&mut self, name: &str) -> Outcome {
        self.spare_root(&[name])?;
        self.roles.remove(name).ok_or(RequestError::RoleNotFound)?;
        for user in self.users.values_mut().filter(|user| user.has_role(name)) {
            Arc::make_mut(user).row.roles.retain(|own| own != name);
        }
        self.count_change();
        Ok(())
    }

    /// Grants a permission to a role. As in etcd, only the role's first permission with the same key is examined. If
    /// its range end matches too, it is replaced. Otherwise the new permission is added.
    fn grant_permission(&mut self, name: &str, permission: Option<&Permission>) -> Outcome {
        let permission = permission.ok_or(RequestError::PermissionNotGiven)?;
        range_of(permission).ok_or(RequestError::InvalidAuthManagement)?;
        let mut role = self.role(name)?;
        let granted = &mut role.key_permission;
        match granted.iter_mut().find(|old| old.key == permission.key) {
            Some(old) if old.range_end == permission.range_end => old.perm_type = permission.perm_type,
            _ => {
                // Copy the keys, because the request's bytes would keep a whole batch of entries in memory.
                let key = Bytes::copy_from_slice(&permission.key);
                let range_end = Bytes::copy_from_slice(&permission.range_end);
                let at = granted.partition_point(|old| old.key <= key);
                granted.insert(at, Permission { perm_type: permission.perm_type, key, range_end });
            }
        }
        self.put_role(name, role);
        Ok(())
    }

    fn revoke_permission(&mut self, name: &str, key: &[u8], range_end: &[u8]) -> Outcome {
        let mut role = self.role(name)?;
        let before = role.key_permission.len();
        role.key_permission.retain(|old| old.key != key || old.range_end != range_end);
        if role.key_permission.len() == before {
            return Err(RequestError::PermissionNotGranted);
        }
        self.put_role(name, role);
        Ok(())
    }
}
