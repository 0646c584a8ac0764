//! Requests about users and roles, and the tokens that calls have.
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
    /// The user and the password.
    LogIn(Text, Text),
    /// The user and the password. With an empty password the user has none.
    AddUser(Text, Text),
    DeleteUser(Text),
    /// The user and the password.
    ChangePassword(Text, Text),
    /// The user and the role.
    GrantRole(Text, Text),
    /// The user and the role.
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
    /// At least one of the two is set.
    pub reads: bool,
    pub writes: bool,
}

/// The token of a call. It is named after the call that has returned it, because its text differs from run to run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    pub user: Text,
    /// The [`OpId`](super::OpId) of the log-in. If no such call has returned a token, the token is forged.
    pub login: u64,
}

/// A user as a member has recognised it, and the revision of the users and roles for which that holds.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Identity {
    pub user: Text,
    pub revision: u64,
}

impl Auth {
    /// Whether it may change users or roles, or whether they count.
    pub fn changes(&self) -> bool {
        use Auth::{GetRole, GetUser, LogIn, Roles, Status, Users};
        !matches!(self, Status | LogIn(..) | GetUser(_) | Users | GetRole(_) | Roles)
    }
}
