//! The errors with which a healthy store answers. A refused request changes nothing.
use std::fmt;

use detcd_history::Request;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    EmptyKey,
    DuplicateKey,
    /// A put asks to keep the key's lease, but also names a lease.
    LeaseProvided,
    TooManyOperations,
    /// A put asks to keep the value or the lease of a key that does not exist.
    KeyNotFound,
    FutureRevision,
    Compacted,
    LeaseNotFound,
    LeaseExists,
    TtlTooLarge,
    NoSpace,
    Corrupt,
    /// The key of a contender was deleted while it waited for a lock.
    SessionExpired,
    NotElected,
    NoElectedLeader,
    /// The call has no credentials, or a new user has no name.
    NoUser,
    InvalidToken,
    /// Users or roles have changed since the caller was identified.
    OldRevision,
    PermissionDenied,
    UserNotFound,
    UserExists,
    RoleNotFound,
    RoleExists,
    EmptyRole,
    RoleNotGranted,
    PermissionNotGranted,
    /// A permission has no keys, or the request would leave the cluster without root.
    InvalidManagement,
    NoRootUser,
    NoRootRole,
    NotEnabled,
    LogInFailed,
    /// A login names a user that has no password.
    NoPassword,
}

/// Each refusal with its gRPC code and its message.
const ERRORS: [(Refusal, &str, &str); 32] = [
    (Refusal::EmptyKey, "InvalidArgument", "etcdserver: key is not provided"),
    (Refusal::DuplicateKey, "InvalidArgument", "etcdserver: duplicate key given in txn request"),
    (Refusal::LeaseProvided, "InvalidArgument", "etcdserver: lease is provided"),
    (Refusal::TooManyOperations, "InvalidArgument", "etcdserver: too many operations in txn request"),
    (Refusal::KeyNotFound, "InvalidArgument", "etcdserver: key not found"),
    (Refusal::FutureRevision, "OutOfRange", "etcdserver: mvcc: required revision is a future revision"),
    (Refusal::Compacted, "OutOfRange", "etcdserver: mvcc: required revision has been compacted"),
    (Refusal::LeaseNotFound, "NotFound", "etcdserver: requested lease not found"),
    (Refusal::LeaseExists, "FailedPrecondition", "etcdserver: lease already exists"),
    (Refusal::TtlTooLarge, "OutOfRange", "etcdserver: too large lease TTL"),
    (Refusal::NoSpace, "ResourceExhausted", "etcdserver: mvcc: database space exceeded"),
    (Refusal::Corrupt, "DataLoss", "etcdserver: corrupt cluster"),
    (Refusal::SessionExpired, "Unknown", "mutex: session is expired"),
    (Refusal::NotElected, "Unknown", "election: not leader"),
    (Refusal::NoElectedLeader, "Unknown", "election: no leader"),
    (Refusal::NoUser, "InvalidArgument", "etcdserver: user name is empty"),
    (Refusal::InvalidToken, "Unauthenticated", "etcdserver: invalid auth token"),
    (Refusal::OldRevision, "InvalidArgument", "etcdserver: revision of auth store is old"),
    (Refusal::PermissionDenied, "PermissionDenied", "etcdserver: permission denied"),
    (Refusal::UserNotFound, "FailedPrecondition", "etcdserver: user name not found"),
    (Refusal::UserExists, "FailedPrecondition", "etcdserver: user name already exists"),
    (Refusal::RoleNotFound, "FailedPrecondition", "etcdserver: role name not found"),
    (Refusal::RoleExists, "FailedPrecondition", "etcdserver: role name already exists"),
    (Refusal::EmptyRole, "InvalidArgument", "etcdserver: role name is empty"),
    (Refusal::RoleNotGranted, "FailedPrecondition", "etcdserver: role is not granted to the user"),
    (Refusal::PermissionNotGranted, "FailedPrecondition", "etcdserver: permission is not granted to the role"),
    (Refusal::InvalidManagement, "InvalidArgument", "etcdserver: invalid auth management"),
    (Refusal::NoRootUser, "FailedPrecondition", "etcdserver: root user does not exist"),
    (Refusal::NoRootRole, "FailedPrecondition", "etcdserver: root user does not have root role"),
    (Refusal::NotEnabled, "FailedPrecondition", "etcdserver: authentication is not enabled"),
    (Refusal::LogInFailed, "InvalidArgument", "etcdserver: authentication failed, invalid user ID or password"),
    (Refusal::NoPassword, "Unknown", "auth: authentication failed, password was given for no password user"),
];

/// Whether this error is a regular refusal by the store, rather than a sign of trouble.
pub fn is_refusal(error: &str) -> bool {
    Refusal::of(error).is_some()
}

impl Refusal {
    /// Finds the refusal whose message is contained in `error`.
    pub fn of(error: &str) -> Option<Refusal> {
        ERRORS.iter().find(|(.., message)| error.contains(message)).map(|(refusal, ..)| *refusal)
    }

    /// Whether access control may give this error because of who the caller is.
    pub fn is_denial(self) -> bool {
        self.needs_log_in() || matches!(self, Refusal::PermissionDenied | Refusal::UserNotFound)
    }

    /// Whether etcd's clients log in after this error, and retry the call.
    pub fn needs_log_in(self) -> bool {
        matches!(self, Refusal::NoUser | Refusal::InvalidToken | Refusal::OldRevision)
    }

    /// Returns the full error text, as it appears in a history. The Lock and Election services replace the gRPC code
    /// with `Unknown`.
    pub fn error(self, request: &Request) -> String {
        let (_, code, message) = self.row();
        format!("{}: {message}", if matches!(request, Request::Concurrency(_)) { "Unknown" } else { code })
    }

    fn row(self) -> (Refusal, &'static str, &'static str) {
        ERRORS.into_iter().find(|(refusal, ..)| *refusal == self).expect("each refusal has a row")
    }
}

/// Formats a refusal, such as `the error "key not found"`.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the error {:?}", self.row().2.trim_start_matches("etcdserver: ").trim_start_matches("mvcc: "))
    }
}
