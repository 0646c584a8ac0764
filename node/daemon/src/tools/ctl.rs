//! `etcdctl`: the list of its commands. Each runs on one thread.
mod access;
mod answers;
mod calls;
mod check;
mod child;
mod client;
mod connection;
mod contest;
mod discovery;
mod endpoint;
mod kv;
mod lease;
mod lines;
mod maintenance;
mod member;
mod member_id;
mod mirror;
mod options;
mod password;
mod repair;
mod runtime;
mod snapshot;
mod status;
mod txn;
mod watch;
mod watcher;

use super::{
    command::{Command, group},
    completion, help,
};

pub static ETCDCTL: Command = group(
    "etcdctl",
    "The client for detcd and etcd.\n\nA variable can replace each flag of all commands: ETCDCTL_ENDPOINTS is --endpoints.",
    &[
        kv::GET,
        kv::PUT,
        kv::DEL,
        txn::TXN,
        watch::WATCH,
        lease::LEASE,
        contest::LOCK,
        contest::ELECT,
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
        completion::COMPLETION,
        help::VERSION,
    ],
)
.with(options::FLAGS);
