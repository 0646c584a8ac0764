//! Interprets the gRPC status of a failed call: decides whether to retry, and builds the error for the user.
use std::error::Error as _;

use tonic::{Code, Status};

use crate::error::Error;

pub const TIMED_OUT: &str = "context deadline exceeded";
pub const NO_LEADER: &str = "etcdserver: no leader";
pub const DENIED: &str = "etcdserver: permission denied";
pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
pub const AUTH_IS_OFF: &str = "etcdserver: authentication is not enabled";
pub const LEARNER: &str = "etcdserver: rpc not supported for learner";
pub const NOT_FOR_CLIENTS: &str = "the server answers 404 Not Found";
pub const MAY_HAVE_HAPPENED: &str = "the request may or may not have taken effect";
pub const USERS_CHANGED: &str = "etcdserver: revision of auth store is old";
const NO_USER: &str = "etcdserver: user name is empty";

/// etcd's client normally prints a server error that it knows without the gRPC code. These errors are the exceptions.
const WITH_CODE: [&str; 5] = [
    "etcdserver: invalid client api version",
    "etcdserver: watch canceled",
    "etcdserver: permission not given",
    "etcdserver: request timed out, waiting for the applied index took too long",
    "etcdserver: request canceled",
];

/// The advice for common errors. Each line has the beginning of an error, a `|`, and the advice for the user.
const ADVICE: &str = "\
user name is empty|authentication is on; log in with --user
authentication failed|check name and password; with --password, --user has only the name
permission denied|no role of this user allows that; root can look with: user get NAME --detail
root user does not exist|add it first: user add root
invalid auth management|the user root and its role must stay while authentication is on
no leader|this member does not reach a quorum; see: endpoint status --cluster
rpc not supported for learner|this member is a learner; name a voter in --endpoints, or promote it with: member promote ID
mvcc: required revision has been compacted|the history before the last compaction is gone; ask for a later revision
mvcc: database space exceeded|make room with del and compaction, then run: defrag, alarm disarm
corrupt cluster|the data of a member differs; see: check data
request is too large|the members' --max-request-bytes limits a request
too many operations in txn request|the members' --max-txn-ops limits a transaction
member not found|the ids are in the first column of: member list
member ID already exist|a member has these peer URLs; see: member list
Peer URLs already exists|a member has these peer URLs; see: member list
given member URLs are invalid|a peer URL looks like http://10.0.0.4:2380
too many learner members|promote or remove a learner first, or raise --max-learners on all members
can only promote a learner member which is in sync|start the learner, and try again when it has caught up
unhealthy cluster|voters have been missing in the last five seconds; if a quorum is lost for good, see --force-new-cluster
request timed out|the request may or may not have taken effect
the server answers 404|this is no port for clients; 2380 is usually that for peers";

/// Whether the status comes from a failed connection, as opposed to being an answer from the member.
pub fn is_broken(status: &Status) -> bool {
    status.source().is_some()
}

/// Whether the error is transient, so that a retry may succeed, either on another member or a little later.
pub fn is_passing(status: &Status) -> bool {
    is_broken(status) || status.code() == Code::Unavailable
}

/// Whether logging in again for a new token may fix the error with this text. The text may begin with the gRPC code.
pub fn wants_token(text: &str) -> bool {
    let texts = [NO_USER, "etcdserver: invalid auth token", USERS_CHANGED];
    texts.iter().any(|known| text.ends_with(known))
}

pub fn error(status: &Status) -> Error {
    let message = status.message();
    if is_broken(status) {
        return Error::failed(format!("rpc error: code = Unavailable desc = the connection broke: {message}"));
    }
    let is_known =
        message.starts_with("etcdserver: ") && status.code() != Code::Unknown && !WITH_CODE.contains(&message);
    let text = match status.code() {
        _ if is_known => message.to_owned(),
        Code::Cancelled => format!("rpc error: code = Canceled desc = {message}"),
        code => format!("rpc error: code = {code:?} desc = {message}"),
    };
    let cause = message.trim_start_matches("etcdserver: ");
    let advice =
        ADVICE.lines().filter_map(|line| line.split_once('|')).find(|(beginning, _)| cause.starts_with(beginning));
    Error { advice: advice.map(|(_, advice)| advice.to_owned()), ..Error::failed(text) }
}
