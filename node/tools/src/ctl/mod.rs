//! `etcdctl`: the list of its commands. Each command runs on a single thread.
//!
//! This module may use `command`, `completion`, `dns`, `error`, `files`, `go`, `help`, `json`, `output`, `progress` and
//! `utl`.
mod answers;
mod calls;
mod child;
mod client;
mod commands;
mod connection;
mod lines;
mod member_id;
mod options;
mod password;
pub mod registry;
pub mod runtime;
mod status;
mod watcher;

use self::commands::{
    access, check, endpoint, kv, lease, lock_elect, maintenance, member, mirror, snapshot, top, txn, watch,
};
use crate::{
    command::{Command, group},
    completion, help,
};

pub static ETCDCTL: Command = group(
    "etcdctl",
    "The client for detcd and etcd.\n\nEach global flag has a variable, such as ETCDCTL_ENDPOINTS for --endpoints.",
    &[
        kv::GET,
        kv::PUT,
        kv::DEL,
        txn::TXN,
        watch::WATCH,
        lease::LEASE,
        lock_elect::LOCK,
        lock_elect::ELECT,
        member::MEMBER,
        member::MOVE_LEADER,
        endpoint::ENDPOINT,
        endpoint::DEFRAG,
        snapshot::SNAPSHOT,
        maintenance::COMPACTION,
        maintenance::ALARM,
        maintenance::DOWNGRADE,
        access::AUTH,
        access::USER,
        access::ROLE,
        mirror::MAKE_MIRROR,
        check::CHECK,
        top::TOP,
        completion::COMPLETION,
        help::VERSION,
    ],
)
.with(options::FLAGS);
