//! Entries of the log that cannot be applied.
use prost::DecodeError;

/// The reason why this version cannot apply an entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    #[error("the entry is neither an InternalRaftRequest ({0}) nor a v2 request ({1})")]
    Malformed(DecodeError, DecodeError),
    #[error("the entry writes to a key of etcd's old v2 API ({method} {path}), which this version does not have")]
    V2 { method: String, path: String },
    #[error("the entry downgrades the cluster to {0:?}, which is no version")]
    Version(String),
    #[error("the entry has a password as etcd 3.4 logs it; let etcd 3.5 or later run on this directory first")]
    ClearPassword,
    #[error("the entry has a request that this version does not know")]
    Unknown,
}
