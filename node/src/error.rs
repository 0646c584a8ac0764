//! The reasons why a node does not start, or stops. Each message says in one line what happened, where, and what to do.
use std::{
    io,
    path::{Path, PathBuf},
};

use detcd_core::{
    replica::Halt,
    types::{ClusterId, MemberId, Revision},
};

/// The reason why a node has stopped running.
#[derive(Debug)]
pub enum ExitReason {
    /// The node was asked to stop.
    Stopped,
    /// The node stopped to be repaired. The host must start it again at once, as a new process.
    Repair,
    Failed(Failure),
}

/// The advice for a member whose data cannot be used. It says to keep that data, because the other members' data may
/// turn out to be worse.
const REPLACE: &str = "remove this member from the cluster and add it again with a new --data-dir, but keep \
                       the old directory until the cluster is healthy, because it may be the last copy; if the others \
                       have no quorum, follow \"The quorum is lost\" in the runbook; if this is the only member, \
                       restore a snapshot";

const REPAIR: &str = "--auto-repair fetches the data from the other members; or ";

fn repair_first(damaged: &Path) -> &'static str {
    if is_snapshot(damaged) { REPAIR } else { "" }
}

/// Returns whether this file is the snapshot in use, or one that is about to be used.
pub(crate) fn is_snapshot(path: &Path) -> bool {
    path.ends_with("snap/db") || path.to_string_lossy().ends_with(".snap.db")
}

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("cannot {action} {path}: {error}; check the directory, its owner and the space left")]
    Disk { action: &'static str, path: PathBuf, error: io::Error },
    #[error("{path} is in use by another process; stop that one, or give this one its own --data-dir")]
    Locked { path: PathBuf },
    #[error("the log is damaged: {path}, offset {offset}: {reason}; nothing was changed; {REPLACE}")]
    Damaged { path: PathBuf, offset: u64, reason: String },
    #[error("the log in {path} is inconsistent: {reason}; nothing was changed; {REPLACE}")]
    Log { path: PathBuf, reason: String },
    #[error("{path} is damaged: {reason}; nothing was changed; {}{REPLACE}", repair_first(path))]
    DamagedFile { path: PathBuf, reason: String },
    #[error(
        "{path} was restored from a copy of a running member's db, which ends at revision {revision} and lacks all \
         later writes; restore a snapshot of `etcdctl snapshot save`, or a copy that was made after a clean stop; if \
         there is none, --accept-old-copy starts without these writes"
    )]
    OldCopy { path: PathBuf, revision: Revision },
    #[error("{path}: {reason}; nothing was changed")]
    Unsupported { path: PathBuf, reason: String },
    #[error(
        "{path} shows that this member has run before, but {wal} has no log; check --wal-dir, and that its disk is \
         mounted; repeat an interrupted restore; if the log is lost, {REPLACE}"
    )]
    LostLog { path: PathBuf, wal: PathBuf },
    #[error(
        "cannot join the cluster: {reason}; check --initial-cluster, and that this member was added (etcdctl member \
         add) with the peer URLs {urls:?}"
    )]
    Join { reason: String, urls: Vec<String> },
    #[error("cannot listen on {url} for {role}: {error}; {} with {flag}", remedy(error))]
    Listen { role: &'static str, flag: &'static str, url: String, error: io::Error },
    #[error(
        "--initial-cluster has no member {name:?} with the peer URLs {urls:?}; it must list this member with its \
         --name and --initial-advertise-peer-urls, and no other member may have this name"
    )]
    NotInCluster { name: String, urls: Vec<String> },
    #[error(
        "member {member} has run before according to {url}, but its data is gone, so it may have forgotten votes and \
         acknowledged writes; put its data directory back, or remove the member and add it again (etcdctl member \
         remove, member add); if the others have no quorum, follow \"The quorum is lost\" in the runbook"
    )]
    AlreadyBootstrapped { member: MemberId, url: String },
    #[error(
        "--initial-cluster-state is new, but {url} belongs to another cluster already ({theirs}, and these flags make \
         {own}); to join that cluster, add this member (etcdctl member add) and start it with --initial-cluster-state \
         existing; to form a new cluster, give all its members the same --initial-cluster and --initial-cluster-token, \
         and stop the members that are left from older clusters"
    )]
    OtherCluster { url: String, theirs: ClusterId, own: ClusterId },
    /// `advice` ends in the middle of a sentence, which [`REPLACE`] completes.
    #[error(
        "the data of member {member} is not that of its cluster: peer {peer} ({url}) says that {reason}; {advice} \
         {REPLACE}"
    )]
    ForeignData { member: MemberId, peer: MemberId, url: String, reason: String, advice: &'static str },
    #[error(
        "the data of member {member} differs from that of member {peer} at revision {revision}; compare both with what \
         your application knows, because the majority may be wrong; if member {member} is wrong, create the empty file \
         member/repair in its --data-dir, and its next start fetches the data from the other members; or {REPLACE}"
    )]
    DifferentData { member: MemberId, peer: MemberId, revision: Revision },
    #[error(
        "another process runs as member {member} at {urls}; stop one of the two: a copy of a data directory cannot be \
         used beside the original"
    )]
    Duplicate { member: MemberId, urls: String },
    #[error(
        "{path} holds the data of member {member}, but --initial-advertise-peer-urls {urls:?} are those of member \
         {other}; was the directory copied from another machine? Use the directory of member {other}, or remove that \
         member and add it again with a new --data-dir"
    )]
    WrongMember { path: PathBuf, member: MemberId, other: MemberId, urls: Vec<String> },
    #[error(
        "membership: too many learner members in cluster; it has {learners}, so give this member the --max-learners of \
         the others"
    )]
    TooManyLearners { learners: usize },
    #[error("{0}; {REPLACE}")]
    Halted(#[from] Halt),
    #[error(
        "the log could not be written: {path}: {error}; what was not acknowledged may be lost; check the disk, then \
         start again"
    )]
    LogWrite { path: PathBuf, error: io::Error },
    #[error(
        "a snapshot from the leader could not replace the old one in {path}: {error}; nothing that was acknowledged is \
         lost; check the disk, then start again"
    )]
    InstallSnapshot { path: PathBuf, error: io::Error },
    #[error("a value could not be read: {path}, offset {offset}: {error}; check the disk, then start again")]
    ValueRead { path: PathBuf, offset: u64, error: io::Error },
    #[error(
        "the cluster {cluster} removed member {member} for good; to return, add a new member (etcdctl member add), and \
         start it with --initial-cluster-state existing and a new --data-dir"
    )]
    Removed { member: MemberId, cluster: ClusterId },
}

/// Returns the advice for an operator whose member cannot listen on an address.
fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "free the port, or choose another",
        io::ErrorKind::PermissionDenied => "choose a port that this user may bind",
        io::ErrorKind::NotFound => "create the directory of the socket, or give another address",
        _ => "give an address that this machine has",
    }
}
