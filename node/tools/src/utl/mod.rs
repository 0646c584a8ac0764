//! `etcdutl`: works on snapshots, and on the directories of stopped members. It checks a file before it writes
//! anything.
//!
//! This module may use `command`, `completion`, `error`, `files`, `go`, `help`, `json`, `output` and `progress`.
mod backend;
mod inspect;
mod restore;
mod rewrite;
mod rows;

pub use self::{
    inspect::{STATUS, prefixes},
    restore::RESTORE,
    rewrite::defragment,
};
use crate::{
    command::{Command, group},
    completion, help,
    output::WRITE_OUT,
};

const SNAPSHOT: Command = group("snapshot", "backups", &[STATUS, inspect::HASH, RESTORE, restore::RESTORE_CLUSTER]);

pub static ETCDUTL: Command = group(
    "etcdutl",
    "The tool for snapshots and data directories of detcd and of etcd 3.4 to 3.7.",
    &[SNAPSHOT, inspect::HASH, rewrite::DEFRAG, rewrite::MIGRATE, completion::COMPLETION, help::VERSION],
)
.with(&[WRITE_OUT]);
