//! The answers of `snapshot status`, computed from the rows of a backend while they are read. etcd's counterpart is
//! `Status` in `etcdutl/snapshot/v3_snapshot.go`.
use std::collections::BTreeSet;

use super::{BackendError, KEY, META, STORAGE_VERSION};
use crate::{
    mvcc::{RowKey, RowValue},
    types::Revision,
};

/// The answers of `etcdutl snapshot status`. The total size is missing here; see [`crate::format::bbolt::Totals`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The CRC-32C over the name of each bucket and over its keys and values, in order.
    pub hash: u32,
    pub revision: Revision,
    /// "Total keys" of etcd up to 3.5: the number of rows in all buckets.
    pub rows: u64,
    /// "Total keys" of etcd from 3.6 on: the number of keys that exist at `revision`.
    pub live_keys: u64,
    /// The version of the backend's format; empty up to etcd 3.5.
    pub storage_version: String,
}

/// Computes a [`Status`]. Buckets and rows must come in the order of the file. It keeps the existing keys in memory,
/// but not their values.
#[derive(Debug, Default)]
pub struct StatusFold {
    hash: u32,
    revision: Revision,
    rows: u64,
    live: BTreeSet<Box<[u8]>>,
    storage_version: String,
}

impl StatusFold {
    pub fn bucket(&mut self, name: &[u8]) {
        self.hash = crc32c::crc32c_append(self.hash, name);
    }

    pub fn row(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), BackendError> {
        self.hash = crc32c::crc32c_append(crc32c::crc32c_append(self.hash, key), value);
        self.rows += 1;
        if bucket == KEY.as_bytes() {
            let error = |reason| BackendError::Row { bucket: KEY.into(), key: key.to_vec(), reason };
            let (position, tombstone) = RowKey::parse(key).map_err(error)?;
            let row = RowValue::parse(value).map_err(error)?;
            self.revision = Revision(position.main);
            if tombstone {
                self.live.remove(row.key);
            } else if !self.live.contains(row.key) {
                self.live.insert(row.key.into());
            }
        } else if bucket == META.as_bytes() && key == STORAGE_VERSION {
            self.storage_version = String::from_utf8_lossy(value).into_owned();
        }
        Ok(())
    }

    /// Returns the keys that exist after the rows so far.
    pub fn live_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.live.iter().map(|key| &**key)
    }

    pub fn finish(self) -> Status {
        Status {
            hash: self.hash,
            revision: self.revision,
            rows: self.rows,
            live_keys: self.live.len() as u64,
            storage_version: self.storage_version,
        }
    }
}
