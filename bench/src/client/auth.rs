//! Turns authentication on in a new cluster.
use detcd_node::proto::{
    authpb::{Permission, permission::Type},
    etcdserverpb::{
        AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
        AuthUserGrantRoleRequest, AuthenticateRequest,
    },
};
use http::HeaderValue;
use tonic::Status;

use super::{Connection, Endpoint};
use crate::Failure;

/// A competitor whose name ends with this suffix runs with authentication enabled.
pub const SUFFIX: &str = "+auth";
/// This text is the user's name, its password, and the name of its role.
const NAME: &str = "bench";

/// Enables authentication. Returns the token of a user that is not root and may read and write all keys.
pub async fn enable(endpoint: &Endpoint) -> Result<HeaderValue, Failure> {
    let mut auth = Connection::open(endpoint).await?.auth;
    let token = async {
        auth.role_add(AuthRoleAddRequest { name: NAME.into() }).await?;
        let perm = Some(Permission { perm_type: Type::Readwrite.into(), key: "\0".into(), range_end: "\0".into() });
        auth.role_grant_permission(AuthRoleGrantPermissionRequest { name: NAME.into(), perm }).await?;
        for name in ["root", NAME] {
            auth.user_add(AuthUserAddRequest { name: name.into(), password: name.into(), ..Default::default() })
                .await?;
            auth.user_grant_role(AuthUserGrantRoleRequest { user: name.into(), role: name.into() }).await?;
        }
        auth.auth_enable(AuthEnableRequest {}).await?;
        let token = auth.authenticate(AuthenticateRequest { name: NAME.into(), password: NAME.into() }).await?;
        token.into_inner().token.parse().map_err(|_| Status::internal("the token is no valid header"))
    };
    token.await.map_err(|status: Status| Failure::Run(format!("cannot enable authentication: {}", status.message())))
}
