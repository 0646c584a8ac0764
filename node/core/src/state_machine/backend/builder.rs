//! Builds a state machine from the rows of a backend. It accepts any input: inconsistent rows lead to an error that
//! names them.
//!
//! Each row is checked when it is added, and the relations between rows at the end. Buckets may come in any order, but
//! the rows of `key` must be in ascending order.
use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;
use prost::Message;

use super::{
    AUTH, AUTH_ENABLED, AUTH_REVISION, BackendError, CLUSTER, CLUSTER_VERSION, CONF_STATE, CONSISTENT_INDEX, DIGEST,
    DOWNGRADE, DowngradeRow, FINISHED_COMPACTION, KEY, MEMBERS, META, RUNNING, SCHEDULED_COMPACTION, STORAGE_VERSION,
    TERM, UnusedRows,
};
use crate::{
    format::position,
    lease::Leases,
    mvcc::{KeyRange, Loader, NEVER_COMPACTED, RangeEnd, RowKey, Store, ValueFile},
    proto::{etcdserverpb::AlarmMember, leasepb},
    state_machine::{
        Downgrade, StateMachine,
        alarms::{Alarm, AlarmKind, Alarms},
        auth::Auth,
        membership::{Member, Membership},
        version::{MinorVersion, VersionError},
    },
    types::{Digest, Index, LeaseId, MemberId, Revision, Term},
};

#[derive(Debug, Default)]
pub struct Builder {
    records: Loader,
    leases: Leases,
    alarms: Alarms,
    auth: Auth,
    members: Vec<Member>,
    removed: BTreeSet<MemberId>,
    cluster_version: Option<Arc<str>>,
    downgrade: Option<Downgrade>,
    unused_rows: UnusedRows,
    index: Option<Index>,
    term: Term,
    /// The highest compaction revision found in the rows so far.
    compacted: Option<Revision>,
    digest: Option<(Index, Digest)>,
    running: Option<Revision>,
}

impl Builder {
    /// Adds a row, and copies its value into memory.
    pub fn row(&mut self, bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), BackendError> {
        self.row_at(bucket, key, value, None)
    }

    /// Adds a row. `place` is the file with the row, and the offset of `value` in it. If it is given, the long value of
    /// a key stays in that file.
    pub fn row_at(
        &mut self,
        bucket: &[u8],
        key: &[u8],
        value: &[u8],
        place: Option<(&Arc<dyn ValueFile>, u64)>,
    ) -> Result<(), BackendError> {
        let row = match bucket {
            b"key" => self.records.row(key, value, place),
            b"lease" => self.lease(key, value),
            b"members" => self.member(key, value),
            b"members_removed" => member_id(key).map(|id| self.removed.extend([id])),
            b"cluster" => self.cluster(key, value),
            b"meta" => self.meta(key, value),
            b"auth" if key == AUTH_ENABLED => self.auth.load_enabled(value),
            b"auth" if key == AUTH_REVISION => number(value).and_then(|revision| self.auth.load_revision(revision)),
            b"auth" => self.keep_unused(AUTH, key, value),
            b"alarm" => self.alarm(key),
            b"authUsers" => self.auth.load_user(key, value),
            b"authRoles" => self.auth.load_role(key, value),
            _ => Err("this version does not know the bucket".into()),
        };
        row.map_err(|reason| BackendError::Row {
            bucket: String::from_utf8_lossy(bucket).into_owned(),
            key: key.to_vec(),
            reason,
        })
    }

    /// If this file is the checkpoint of a member that kept running, returns the revision at which it was written.
    /// Later writes existed only in that member's log.
    pub fn written_while_running(&self) -> Option<Revision> {
        self.running
    }

    /// Returns the state machine as of the last entry that the backend contains. The time it takes grows with the
    /// number of rows.
    pub fn finish(self) -> Result<StateMachine, BackendError> {
        let store = self.records.finish(self.compacted.unwrap_or(NEVER_COMPACTED)).map_err(|invalid| {
            BackendError::Row { bucket: KEY.into(), key: invalid.row.to_vec(), reason: invalid.reason }
        })?;
        // etcd does not write `consistent_index` until it applies its first entry, so an empty backend may lack that
        // row.
        let is_empty = store.history(Revision(0)).next().is_none() && self.leases.iter().next().is_none();
        let is_new = is_empty && self.members.is_empty() && self.term == Term(0) && self.digest.is_none();
        let index = self.index.or(is_new.then_some(Index(0)));
        let reason = "entries were applied, but the row consistent_index is missing";
        let index = index.ok_or_else(|| BackendError::Bucket { bucket: META, reason: reason.into() })?;
        // etcd 3.5 may list a member both as present and as removed. The snapshot's configuration later decides which
        // is true.
        let removed = &self.removed - &self.members.iter().map(|member| member.id).collect();
        let membership = Membership::restore(self.members, removed)
            .map_err(|error| BackendError::Bucket { bucket: MEMBERS, reason: error.to_string() })?;
        self.auth.check_loaded().map_err(|reason| BackendError::Bucket { bucket: AUTH, reason })?;
        let known = self.digest.filter(|(at, _)| *at == index).map(|(_, digest)| digest);
        Ok(StateMachine {
            leases: attach(self.leases, &store),
            store,
            membership: Arc::new(membership),
            alarms: self.alarms,
            auth: Arc::new(self.auth),
            cluster_version: self.cluster_version,
            downgrade: self.downgrade,
            unused_rows: Arc::new(self.unused_rows),
            applied: index,
            applied_term: self.term,
            digest: known.unwrap_or_default(),
            digest_is_partial: known.is_none() && index != Index(0),
        })
    }

    fn lease(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let lease = leasepb::Lease::decode(value).map_err(|error| error.to_string())?;
        if key != lease.id.to_be_bytes() {
            return Err(format!("the value is about lease {}", lease.id));
        }
        if lease.id == 0 {
            return Err("no lease has the id 0".into());
        }
        self.leases.restore(LeaseId(lease.id), lease.ttl, lease.remaining_ttl);
        Ok(())
    }

    fn alarm(&mut self, key: &[u8]) -> Result<(), String> {
        let alarm = AlarmMember::decode(key).map_err(|error| error.to_string())?;
        self.alarms.raise(Alarm { kind: AlarmKind(alarm.alarm), member: MemberId(alarm.member_id) });
        Ok(())
    }

    fn member(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let id = member_id(key)?;
        let member: Member = serde_json::from_slice(value).map_err(|error| error.to_string())?;
        if member.id != id {
            return Err(format!("the value is about member {}", member.id));
        }
        self.members.push(member);
        Ok(())
    }

    fn cluster(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        match key {
            CLUSTER_VERSION => {
                let version = str::from_utf8(value).ok().filter(|version| version.parse::<MinorVersion>().is_ok());
                self.cluster_version = Some(version.ok_or("the value is not a version")?.into());
            }
            DOWNGRADE => {
                let row: DowngradeRow = serde_json::from_slice(value).map_err(|error| error.to_string())?;
                let target = row.enabled.then(|| row.target_version.parse()).transpose();
                self.downgrade = Some(Downgrade { target: target.map_err(|error: VersionError| error.to_string())? });
            }
            _ => return self.keep_unused(CLUSTER, key, value),
        }
        Ok(())
    }

    fn meta(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        match key {
            CONSISTENT_INDEX => match position(number(value)?)? {
                0 => return Err("the index is 0, which etcd never writes".into()),
                index => self.index = Some(Index(index)),
            },
            TERM => self.term = Term(position(number(value)?)?),
            SCHEDULED_COMPACTION | FINISHED_COMPACTION => {
                self.compacted = self.compacted.max(Some(RowKey::parse_compaction(value)?));
            }
            DIGEST => {
                let (index, digest) = value.split_at_checked(8).ok_or("the value is not an index and a digest")?;
                self.digest = Some((Index(number(index)?), Digest(number(digest)?)));
            }
            RUNNING => self.running = Some(Revision(number(value)? as i64)),
            // Ignore these two rows, because their values can be derived from other rows.
            CONF_STATE | STORAGE_VERSION => {}
            _ => return self.keep_unused(META, key, value),
        }
        Ok(())
    }

    fn keep_unused(&mut self, bucket: &'static str, key: &[u8], value: &[u8]) -> Result<(), String> {
        let value = Bytes::copy_from_slice(value);
        match self.unused_rows.insert((bucket, Bytes::copy_from_slice(key)), value) {
            None => Ok(()),
            Some(_) => Err("the row is duplicate".into()),
        }
    }
}

/// Attaches to each lease the keys whose newest records name it. A key may name a lease that no longer exists; etcd
/// keeps such keys, too.
fn attach(mut leases: Leases, store: &Store) -> Leases {
    let everything = KeyRange { start: Bytes::new(), end: RangeEnd::Unbounded };
    for record in store.live(&everything).filter(|record| record.lease() != LeaseId(0)) {
        leases.attach(record.key(), record.lease());
    }
    leases
}

fn member_id(key: &[u8]) -> Result<MemberId, String> {
    let id = str::from_utf8(key).ok().and_then(|key| u64::from_str_radix(key, 16).ok()).map(MemberId);
    id.filter(|id| id.to_string().as_bytes() == key && id.0 != 0).ok_or_else(|| "the key is not a member id".into())
}

fn number(value: &[u8]) -> Result<u64, String> {
    let bytes = value.try_into().map_err(|_| format!("the value has {} bytes instead of 8", value.len()))?;
    Ok(u64::from_be_bytes(bytes))
}
