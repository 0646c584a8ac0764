//! Users and roles, and the calls that change and show them.
use std::collections::{BTreeMap, BTreeSet};

use detcd_history::{Auth, Body, Keys, NO_END, Permission, ROOT, Text, UserTable};

use super::Refusal;

#[derive(Debug, Clone)]
pub struct Users {
    pub is_enabled: bool,
    /// The auth revision, which counts the changes from 1. Enabling access control does not count as a change, but
    /// disabling it does.
    pub revision: u64,
    /// The revision at which access control was last enabled.
    pub(super) enabled_at: u64,
    pub users: BTreeMap<Text, User>,
    /// The permissions of each role, in the order of their first keys.
    pub roles: BTreeMap<Text, Vec<Permission>>,
}

#[derive(Debug, Clone)]
pub struct User {
    /// The user's password. Empty if the user has none.
    pub password: Text,
    /// The revision at which the password was last set.
    pub(super) password_at: u64,
    /// The user's roles. They may include root even if that role does not exist.
    pub roles: BTreeSet<Text>,
}

impl Default for Users {
    fn default() -> Users {
        Users { is_enabled: false, revision: 1, enabled_at: 0, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

impl Users {
    /// Executes a request that [changes](Auth::changes) something.
    pub(super) fn apply(&mut self, request: &Auth) -> Result<Body, Refusal> {
        let harms_root = match request {
            Auth::DeleteUser(name) | Auth::DeleteRole(name) => &**name == ROOT,
            Auth::RevokeRole(user, role) => &**user == ROOT && &**role == ROOT,
            _ => false,
        };
        require(!(self.is_enabled && harms_root), Refusal::InvalidManagement)?;
        let is_change = match request {
            Auth::Enable => self.enable().map(|()| false)?,
            Auth::Disable => std::mem::take(&mut self.is_enabled),
            Auth::GrantRole(user, role) => {
                let exists = &**role == ROOT || self.roles.contains_key(role);
                let user = self.user(user)?;
                require(exists, Refusal::RoleNotFound)?;
                user.roles.insert(role.clone())
            }
            _ => self.change(request).map(|()| true)?,
        };
        self.revision += u64::from(is_change);
        Ok(Body::Done)
    }

    /// Answers a request that changes nothing. A login returns an empty token, which stands for any token.
    pub fn read(&self, request: &Auth) -> Result<Body, Refusal> {
        Ok(match request {
            Auth::Status => Body::AuthStatus { is_enabled: self.is_enabled, revision: self.revision },
            Auth::LogIn(user, password) => {
                require(self.is_enabled, Refusal::NotEnabled)?;
                let user = self.users.get(user).ok_or(Refusal::LogInFailed)?;
                require(!user.password.is_empty(), Refusal::NoPassword)?;
                require(user.password == *password, Refusal::LogInFailed)?;
                Body::Token("".into())
            }
            Auth::GetUser(user) => {
                Body::Names(self.users.get(user).ok_or(Refusal::UserNotFound)?.roles.iter().cloned().collect())
            }
            Auth::GetRole(role) => Body::Permissions(listed(role, self.roles.get(role).ok_or(Refusal::RoleNotFound)?)),
            Auth::Users => Body::Names(self.users.keys().cloned().collect()),
            Auth::Roles => Body::Names(self.roles.keys().cloned().collect()),
            _ => unreachable!("{request:?} changes something"),
        })
    }

    /// Everything about users and roles that root can ask for.
    pub fn table(&self) -> UserTable {
        let user = |(name, user): (&Text, &User)| (name.clone(), user.roles.iter().cloned().collect());
        let role = |(name, granted): (&Text, &Vec<Permission>)| (name.clone(), listed(name, granted));
        UserTable {
            is_enabled: self.is_enabled,
            revision: self.revision,
            users: self.users.iter().map(user).collect(),
            roles: self.roles.iter().map(role).collect(),
        }
    }

    fn enable(&mut self) -> Result<(), Refusal> {
        if !self.is_enabled {
            let root = self.users.get(ROOT).ok_or(Refusal::NoRootUser)?;
            require(root.roles.contains(ROOT), Refusal::NoRootRole)?;
            (self.is_enabled, self.enabled_at) = (true, self.revision);
        }
        Ok(())
    }

    /// Executes one of the requests that increment the auth revision whenever they succeed.
    fn change(&mut self, request: &Auth) -> Result<(), Refusal> {
        let password_at = self.revision + 1;
        match request {
            Auth::AddUser(user, password) => {
                require(!user.is_empty(), Refusal::NoUser)?;
                require(!self.users.contains_key(user), Refusal::UserExists)?;
                let added = User { password: password.clone(), password_at, roles: BTreeSet::new() };
                self.users.insert(user.clone(), added);
            }
            Auth::DeleteUser(user) => require(self.users.remove(user).is_some(), Refusal::UserNotFound)?,
            Auth::ChangePassword(user, password) => {
                let user = self.user(user)?;
                user.password_at = password_at;
                if !user.password.is_empty() {
                    user.password = password.clone();
                }
            }
            Auth::RevokeRole(user, role) => require(self.user(user)?.roles.remove(role), Refusal::RoleNotGranted)?,
            Auth::AddRole(role) => {
                require(!role.is_empty(), Refusal::EmptyRole)?;
                require(!self.roles.contains_key(role), Refusal::RoleExists)?;
                self.roles.insert(role.clone(), Vec::new());
            }
            Auth::DeleteRole(role) => {
                self.roles.remove(role).ok_or(Refusal::RoleNotFound)?;
                self.users.values_mut().for_each(|user| user.roles.retain(|other| other != role));
            }
            Auth::GrantPermission(role, permission) => self.grant(role, permission)?,
            Auth::RevokePermission(role, keys) => {
                let granted = self.role(role)?;
                require(granted.iter().any(|other| other.keys == *keys), Refusal::PermissionNotGranted)?;
                granted.retain(|other| other.keys != *keys);
            }
            _ => unreachable!("{request:?} is not always a change"),
        }
        Ok(())
    }

    /// Grants a permission to a role, replacing an existing permission for the same keys. etcd (`RoleGrantPermission`
    /// in `server/auth/store.go`) compares the new permission only with the first existing one that begins at the same
    /// key, so a role may have the same keys several times.
    fn grant(&mut self, role: &Text, permission: &Permission) -> Result<(), Refusal> {
        let keys = &permission.keys;
        require(!keys.start.is_empty() && keys.contains(&keys.start), Refusal::InvalidManagement)?;
        let granted = self.role(role)?;
        match granted.iter_mut().find(|other| other.keys.start == keys.start) {
            Some(first) if first.keys == *keys => *first = permission.clone(),
            _ => granted.insert(granted.partition_point(|other| other.keys.start <= keys.start), permission.clone()),
        }
        Ok(())
    }

    fn user(&mut self, name: &Text) -> Result<&mut User, Refusal> {
        self.users.get_mut(name).ok_or(Refusal::UserNotFound)
    }

    fn role(&mut self, name: &Text) -> Result<&mut Vec<Permission>, Refusal> {
        self.roles.get_mut(name).ok_or(Refusal::RoleNotFound)
    }
}

/// The permissions that are listed for a role. The role root has them all, whatever it was granted.
fn listed(role: &str, granted: &[Permission]) -> Vec<Permission> {
    let keys = Keys { start: "".into(), end: Some(NO_END.into()) };
    if role == ROOT { vec![Permission { keys, reads: true, writes: true }] } else { granted.to_vec() }
}

pub(super) fn require(holds: bool, otherwise: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(otherwise) }
}
