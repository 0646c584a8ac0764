//! Request errors as gRPC statuses, with etcd's codes and texts (`api/v3rpc/rpctypes/error.go`).
use detcd_core::error::RequestError;
use tonic::{Code, Status};

pub fn status(error: RequestError) -> Status {
    // etcd's API has no name for this error, so etcd passes on the text from its `auth` package.
    let prefix = if error == RequestError::UserWithoutPassword { "auth" } else { "etcdserver" };
    Status::new(code(error), format!("{prefix}: {error}"))
}

fn code(error: RequestError) -> Code {
    use RequestError::*;
    match error {
        EmptyKey | KeyNotFound | ValueProvided | LeaseProvided | TooManyOps | DuplicateKey | InvalidSortOption
        | RequestTooLarge | BadMemberUrls | BadVersion | WrongDowngradeTarget => Code::InvalidArgument,
        UserEmpty | RoleEmpty | AuthFailed | PermissionNotGiven | InvalidAuthManagement | OldAuthRevision => {
            Code::InvalidArgument
        }
        NoRootUser | RootWithoutRole | UserExists | UserNotFound | RoleExists | RoleNotFound | RoleNotGranted
        | PermissionNotGranted | AuthNotEnabled => Code::FailedPrecondition,
        PermissionDenied => Code::PermissionDenied,
        InvalidToken => Code::Unauthenticated,
        Compacted | FutureRevision | LeaseTtlTooLarge => Code::OutOfRange,
        NoSpace => Code::ResourceExhausted,
        Corrupt => Code::DataLoss,
        // etcd returns these as errors of its client library, which carry no code.
        TooManyRequests | NotEnoughStarted | UserWithoutPassword => Code::Unknown,
        LeaseNotFound | MemberNotFound => Code::NotFound,
        LeaseExists | MemberExists | PeerUrlExists | TooManyLearners | NotLearner | LearnerNotReady
        | NotForLearners | NotLeader | BadTransferee | Downgrading | NoClusterVersion => Code::FailedPrecondition,
        UnhealthyCluster | NoLeader | LeaderChanged | Stopped | Timeout | TimeoutLeaderFailed => Code::Unavailable,
    }
}
