//! The errors with which a healthy store answers. A refused request changes nothing.
use std::fmt;

use crate::history::Request;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    EmptyKey,
    DuplicateKey,
    /// A put is to keep the key's lease, and names one.
    LeaseProvided,
    TooManyOperations,
    /// A put is to keep the value or the lease of a key that does not exist.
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
}

/// Each with its gRPC code and its message.
const ERRORS: [(Refusal, &str, &str); 15] = [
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
];

/// Whether this is how a store refuses a request, and no sign of trouble.
pub fn is_refusal(error: &str) -> bool {
    Refusal::of(error).is_some()
}

impl Refusal {
    /// The refusal whose message is in this error.
    pub fn of(error: &str) -> Option<Refusal> {
        ERRORS.iter().find(|(.., message)| error.contains(message)).map(|(refusal, ..)| *refusal)
    }

    /// The whole error, as a history has it. The services for locks and elections lose the code.
    pub fn error(self, request: &Request) -> String {
        let (_, code, message) = self.row();
        format!("{}: {message}", if matches!(request, Request::Contest(_)) { "Unknown" } else { code })
    }

    fn row(self) -> (Refusal, &'static str, &'static str) {
        ERRORS.into_iter().find(|(refusal, ..)| *refusal == self).expect("each refusal has a row")
    }
}

/// `the error "key not found"`.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the error {:?}", self.row().2.trim_start_matches("etcdserver: ").trim_start_matches("mvcc: "))
    }
}
