//! Calls of the Auth service.
use detcd_history::{Answer, Auth, Body, Permission, Text};
use detcd_node::proto::{
    authpb::{self, permission::Type},
    etcdserverpb::{self as pb, auth_client::AuthClient},
};
use tonic::Status;

use super::{
    super::convert::{bytes, end},
    Wire, answer,
};
use crate::monitor::tables::permission;

pub async fn send(wire: &Wire, request: &Auth) -> Result<Answer, Status> {
    if request.changes() {
        return answer(change(wire, request).await?, Body::Done);
    }
    let mut client = wire.client(AuthClient::with_origin);
    let names = |names: Vec<String>| Body::Names(names.into_iter().map(Text::from).collect());
    match request {
        Auth::Status => {
            let response = client.auth_status(wire.marked(pb::AuthStatusRequest {})).await?.into_inner();
            answer(response.header, Body::AuthStatus { is_enabled: response.enabled, revision: response.auth_revision })
        }
        Auth::LogIn(user, password) => {
            let request = pb::AuthenticateRequest { name: user.to_string(), password: password.to_string() };
            let response = client.authenticate(wire.marked(request)).await?.into_inner();
            answer(response.header, Body::Token(response.token.into()))
        }
        Auth::GetUser(user) => {
            let request = pb::AuthUserGetRequest { name: user.to_string() };
            let response = client.user_get(wire.marked(request)).await?.into_inner();
            answer(response.header, names(response.roles))
        }
        Auth::GetRole(role) => {
            let request = pb::AuthRoleGetRequest { role: role.to_string() };
            let response = client.role_get(wire.marked(request)).await?.into_inner();
            answer(response.header, Body::Permissions(response.perm.iter().map(permission).collect()))
        }
        Auth::Users => {
            let response = client.user_list(wire.marked(pb::AuthUserListRequest {})).await?.into_inner();
            answer(response.header, names(response.users))
        }
        Auth::Roles => {
            let response = client.role_list(wire.marked(pb::AuthRoleListRequest {})).await?.into_inner();
            answer(response.header, names(response.roles))
        }
        _ => unreachable!("{request:?} changes something"),
    }
}

async fn change(wire: &Wire, request: &Auth) -> Result<Option<pb::ResponseHeader>, Status> {
    let mut client = wire.client(AuthClient::with_origin);
    macro_rules! call {
        ($method:ident, $request:expr) => {
            Ok(client.$method(wire.marked($request)).await?.into_inner().header)
        };
    }
    match request {
        Auth::Enable => call!(auth_enable, pb::AuthEnableRequest {}),
        Auth::Disable => call!(auth_disable, pb::AuthDisableRequest {}),
        Auth::AddUser(user, password) => {
            let options = password.is_empty().then_some(authpb::UserAddOptions { no_password: true });
            let (name, password) = (user.to_string(), password.to_string());
            call!(user_add, pb::AuthUserAddRequest { name, password, options, ..Default::default() })
        }
        Auth::DeleteUser(user) => call!(user_delete, pb::AuthUserDeleteRequest { name: user.to_string() }),
        Auth::ChangePassword(user, password) => {
            let (name, password) = (user.to_string(), password.to_string());
            call!(user_change_password, pb::AuthUserChangePasswordRequest { name, password, ..Default::default() })
        }
        Auth::GrantRole(user, role) => {
            call!(user_grant_role, pb::AuthUserGrantRoleRequest { user: user.to_string(), role: role.to_string() })
        }
        Auth::RevokeRole(user, role) => {
            call!(user_revoke_role, pb::AuthUserRevokeRoleRequest { name: user.to_string(), role: role.to_string() })
        }
        Auth::AddRole(role) => call!(role_add, pb::AuthRoleAddRequest { name: role.to_string() }),
        Auth::DeleteRole(role) => call!(role_delete, pb::AuthRoleDeleteRequest { role: role.to_string() }),
        Auth::GrantPermission(role, Permission { keys, reads, writes }) => {
            let kind = match (reads, writes) {
                (true, true) => Type::Readwrite,
                (true, false) => Type::Read,
                (false, _) => Type::Write,
            };
            let perm =
                Some(authpb::Permission { perm_type: kind as i32, key: bytes(&keys.start), range_end: end(keys) });
            call!(role_grant_permission, pb::AuthRoleGrantPermissionRequest { name: role.to_string(), perm })
        }
        Auth::RevokePermission(role, keys) => {
            let (role, key, range_end) = (role.to_string(), bytes(&keys.start), end(keys));
            call!(role_revoke_permission, pb::AuthRoleRevokePermissionRequest { role, key, range_end })
        }
        _ => unreachable!("{request:?} changes nothing"),
    }
}
