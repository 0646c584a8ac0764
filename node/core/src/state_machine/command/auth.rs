//! Encodes and decodes the log entries for commands about users and roles.
use super::{Command, CommandError};
use crate::proto::etcdserverpb as pb;

/// A change of users or roles. It holds the client's request, with any password replaced by its hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthChange {
    Enable,
    Disable,
    AddUser(pb::AuthUserAddRequest),
    DeleteUser(pb::AuthUserDeleteRequest),
    ChangePassword(pb::AuthUserChangePasswordRequest),
    GrantRole(pb::AuthUserGrantRoleRequest),
    RevokeRole(pb::AuthUserRevokeRoleRequest),
    AddRole(pb::AuthRoleAddRequest),
    DeleteRole(pb::AuthRoleDeleteRequest),
    GrantPermission(pb::AuthRoleGrantPermissionRequest),
    RevokePermission(pb::AuthRoleRevokePermissionRequest),
}

impl AuthChange {
    /// The size of the request, in bytes.
    pub(super) fn bytes(&self) -> usize {
        use prost::Message as _;
        match self {
            AuthChange::AddUser(request) => request.encoded_len(),
            AuthChange::ChangePassword(request) => request.encoded_len(),
            AuthChange::GrantRole(request) => request.encoded_len(),
            AuthChange::RevokeRole(request) => request.encoded_len(),
            AuthChange::GrantPermission(request) => request.encoded_len(),
            AuthChange::RevokePermission(request) => request.encoded_len(),
            _ => self.subject().len(),
        }
    }

    /// The name of the user or role whose row is changed.
    pub fn subject(&self) -> &str {
        match self {
            AuthChange::Enable | AuthChange::Disable => "",
            AuthChange::AddUser(request) => &request.name,
            AuthChange::DeleteUser(request) => &request.name,
            AuthChange::ChangePassword(request) => &request.name,
            AuthChange::GrantRole(request) => &request.user,
            AuthChange::RevokeRole(request) => &request.name,
            AuthChange::AddRole(request) => &request.name,
            AuthChange::DeleteRole(request) => &request.role,
            AuthChange::GrantPermission(request) => &request.name,
            AuthChange::RevokePermission(request) => &request.role,
        }
    }
}

pub fn encode(change: AuthChange, into: &mut pb::InternalRaftRequest) {
    match change {
        AuthChange::Enable => into.auth_enable = Some(pb::AuthEnableRequest {}),
        AuthChange::Disable => into.auth_disable = Some(pb::AuthDisableRequest {}),
        AuthChange::AddUser(request) => into.auth_user_add = Some(request),
        AuthChange::DeleteUser(request) => into.auth_user_delete = Some(request),
        AuthChange::ChangePassword(request) => into.auth_user_change_password = Some(request),
        AuthChange::GrantRole(request) => into.auth_user_grant_role = Some(request),
        AuthChange::RevokeRole(request) => into.auth_user_revoke_role = Some(request),
        AuthChange::AddRole(request) => into.auth_role_add = Some(request),
        AuthChange::DeleteRole(request) => into.auth_role_delete = Some(request),
        AuthChange::GrantPermission(request) => into.auth_role_grant_permission = Some(request),
        AuthChange::RevokePermission(request) => into.auth_role_revoke_permission = Some(request),
    }
}

/// Takes an auth command out of the request. Returns `None` if the request is about something else, or only reads.
pub fn take(from: &mut pb::InternalRaftRequest) -> Result<Option<Command>, CommandError> {
    if let Some(request) = from.authenticate.take() {
        return Ok(Some(Command::LogIn { user: request.name, secret: request.simple_token }));
    }
    let change = (from.auth_enable.map(|_| AuthChange::Enable))
        .or(from.auth_disable.map(|_| AuthChange::Disable))
        .or(from.auth_user_add.take().map(AuthChange::AddUser))
        .or(from.auth_user_delete.take().map(AuthChange::DeleteUser))
        .or(from.auth_user_change_password.take().map(AuthChange::ChangePassword))
        .or(from.auth_user_grant_role.take().map(AuthChange::GrantRole))
        .or(from.auth_user_revoke_role.take().map(AuthChange::RevokeRole))
        .or(from.auth_role_add.take().map(AuthChange::AddRole))
        .or(from.auth_role_delete.take().map(AuthChange::DeleteRole))
        .or(from.auth_role_grant_permission.take().map(AuthChange::GrantPermission))
        .or(from.auth_role_revoke_permission.take().map(AuthChange::RevokePermission));
    let (password, hash) = match &change {
        Some(AuthChange::AddUser(request)) if !request.options.unwrap_or_default().no_password => {
            (request.password.as_str(), request.hashed_password.as_str())
        }
        Some(AuthChange::ChangePassword(request)) => (request.password.as_str(), request.hashed_password.as_str()),
        _ => ("", ""),
    };
    if hash.is_empty() && !password.is_empty() {
        return Err(CommandError::ClearPassword);
    }
    Ok(change.map(Command::Auth))
}
