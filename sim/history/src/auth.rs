//! Requests about users and roles, and the tokens that calls carry.
use serde::{Deserialize, Serialize};

use super::{Keys, Text};

/// The name of the user, and of the role, that may do everything.
pub const ROOT: &str = "root";

/// The calls of the Auth service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Auth {
    Enable,
    Disable,
    Status,
    /// Logs in with this user name and password.
    LogIn(Text, Text),
    /// Adds a user with this name and password. An empty password means that the user has none.
    AddUser(Text, Text),
    DeleteUser(Text),
    /// Changes a password. The fields are the user and the new password.
    ChangePassword(Text, Text),
    /// Gives a role to a user. The fields are the user and the role.
    GrantRole(Text, Text),
    /// Takes a role away from a user. The fields are the user and the role.
    RevokeRole(Text, Text),
    GetUser(Text),
    Users,
    AddRole(Text),
    DeleteRole(Text),
    GrantPermission(Text, Permission),
    RevokePermission(Text, Keys),
    GetRole(Text),
    Roles,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Permission {
    pub keys: Keys,
    /// Whether the permission allows reads. At least one of `reads` and `writes` is set.
    pub reads: bool,
    pub writes: bool,
}

/// The auth token that a call carries. A token is identified by the login call that returned it, because the token's
/// text differs from run to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    pub user: Text,
    /// The [`OpId`](super::OpId) of the login. If no such call has returned a token, the token is forged.
    pub login: u64,
    /// If set, the call carries a near miss of the token instead: a text that differs only slightly from it, and that
    /// no member may accept. The number chooses the difference.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub near_miss: Option<u32>,
}

impl Token {
    /// The token that this login has returned.
    pub fn new(user: Text, login: u64) -> Token {
        Token { user, login, near_miss: None }
    }
}

/// An authenticated user, and the auth revision at which the user was authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Identity {
    pub user: Text,
    pub revision: u64,
}

impl Auth {
    /// Whether the request may change users or roles, or turn authentication on or off.
    pub fn changes(&self) -> bool {
        use Auth::{GetRole, GetUser, LogIn, Roles, Status, Users};
        !matches!(self, Status | LogIn(..) | GetUser(_) | Users | GetRole(_) | Roles)
    }
}
