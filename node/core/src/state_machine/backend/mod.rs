//! Converts the state machine to the rows of etcd's backend, in ten buckets, and back. etcd defines them in
//! `server/storage/schema`.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision, see [`crate::mvcc`] | mvccpb.KeyValue |
//! | `lease` | id: i64 BE | leasepb.Lease |
//! | `alarm` | etcdserverpb.AlarmMember | empty |
//! | `auth` | `authEnabled`, `authRevision` | a byte: 0 or 1; u64 BE |
//! | `authUsers`, `authRoles` | name | authpb.User, authpb.Role |
//! | `members` | id in hexadecimal | JSON of a member |
//! | `members_removed` | id in hexadecimal | `removed` |
//! | `cluster` | `clusterVersion` | text |
//! | `cluster` | `downgrade` | JSON: whether a downgrade is going on, and to which version |
//! | `meta` | `consistent_index`, `term` | u64 BE: index and term of the last applied entry |
//! | `meta` | `confState` | JSON of a `ConfState` |
//! | `meta` | `scheduledCompactRev` | the last compaction, as a row key of the bucket `key` |
//! | `meta` | `finishedCompactRev` | the last compaction whose obsolete rows were all removed, in the same form |
//! | `meta` | `storageVersion` | text, from 3.6 on |
//! | `meta` | `detcdDigest` | u64 BE: an index; u64 BE: the digest after it |
//! | `meta` | `detcdRunning` | i64 BE: the last revision; only in the checkpoints of a member that keeps running |
//!
//! etcd does not know the rows `detcdDigest` and `detcdRunning`. It leaves them unchanged while it applies further
//! entries, so they can be out of date. `detcdDigest` is valid only if its index equals `consistent_index`, and
//! `detcdRunning` only if no key was written after its revision. The digest is written only if it covers the whole
//! history.
//!
//! Unknown rows in `auth`, `cluster` and `meta` stay in the state machine and are written back unchanged.
//!
//! The snapshot file and the log decide who the members are (see `replica/start/members.rs`), because etcd 3.5 does
//! not keep the rows of `members` and `members_removed` up to date. `confState` is not read back.
mod builder;
mod status;
mod view;

use std::{collections::BTreeMap, fmt::Write};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::{
    builder::Builder,
    status::{Status, StatusFold},
    view::{Row, View},
};
#[cfg(test)]
use crate::mvcc::RowKey;
use crate::state_machine::version::MinorVersion;

pub const KEY: &str = "key";
const LEASE: &str = "lease";
pub const MEMBERS: &str = "members";
pub const MEMBERS_REMOVED: &str = "members_removed";
pub const CLUSTER: &str = "cluster";
pub const META: &str = "meta";
const AUTH: &str = "auth";
const ALARM: &str = "alarm";
const AUTH_ROLES: &str = "authRoles";
const AUTH_USERS: &str = "authUsers";

/// The names of all buckets, in ascending order. etcd expects all of them, even if they are empty.
pub const BUCKETS: &[&str] =
    &[ALARM, AUTH, AUTH_ROLES, AUTH_USERS, CLUSTER, KEY, LEASE, MEMBERS, MEMBERS_REMOVED, META];

pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
const DOWNGRADE: &[u8] = b"downgrade";
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub const TERM: &[u8] = b"term";
pub const CONF_STATE: &[u8] = b"confState";
pub const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
pub const DIGEST: &[u8] = b"detcdDigest";
const RUNNING: &[u8] = b"detcdRunning";
const AUTH_ENABLED: &[u8] = b"authEnabled";
const AUTH_REVISION: &[u8] = b"authRevision";

/// Rows that this version does not use, by bucket and key.
pub(super) type UnusedRows = BTreeMap<(&'static str, Bytes), Bytes>;

/// The reason why this version cannot load a backend.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    #[error("row {} of bucket {bucket}: {reason}", hex(key))]
    Row { bucket: String, key: Vec<u8>, reason: String },
    /// Each row of this bucket is valid on its own, but the rows contradict each other.
    #[error("bucket {bucket}: {reason}")]
    Bucket { bucket: &'static str, reason: String },
}

/// The bytes as hexadecimal digits.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}

/// The value of the row `downgrade`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct DowngradeRow {
    target_version: String,
    enabled: bool,
}

/// The first version of etcd that stores its version in the backend.
pub const STORAGE_VERSIONED: MinorVersion = MinorVersion { major: 3, minor: 6 };

#[cfg(test)]
mod memory_tests;
#[cfg(test)]
mod tests;
