//! The rows of a state machine, for [`crate::format::bbolt::Writer`].
use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use prost::Message;

use super::{
    ALARM, AUTH, AUTH_ENABLED, AUTH_REVISION, AUTH_ROLES, AUTH_USERS, BUCKETS, CLUSTER, CLUSTER_VERSION, CONF_STATE,
    CONSISTENT_INDEX, DIGEST, DOWNGRADE, DowngradeRow, FINISHED_COMPACTION, KEY, LEASE, MEMBERS, MEMBERS_REMOVED, META,
    RUNNING, SCHEDULED_COMPACTION, STORAGE_VERSION, STORAGE_VERSIONED, TERM,
};
use crate::{
    format::bbolt,
    mvcc::{NEVER_COMPACTED, Position, Record, RowKey, ValueFile},
    proto::{etcdserverpb::AlarmMember, leasepb},
    state_machine::{Downgrade, StateMachine, alarms::Alarm, conf_state, version::MinorVersion},
    types::{LeaseId, Term},
};

/// Rows of the bucket `meta` that are not in the hash.
const NOT_HASHED: [&[u8]; 4] = [CONSISTENT_INDEX, TERM, STORAGE_VERSION, DIGEST];

/// Presents a state machine as the rows of a backend. The rows for records and leases are created on demand, because
/// there may be many. The few other rows are created up front.
#[derive(Debug, Clone)]
pub struct View {
    state_machine: StateMachine,
    /// All rows except those for records and leases, by bucket and key.
    rows: BTreeMap<&'static str, BTreeMap<Bytes, Bytes>>,
}

#[derive(Debug)]
pub enum Row<'a> {
    Record { key: RowKey, record: &'a Record },
    Lease { key: [u8; 8], lease: leasepb::Lease },
    Other { key: &'a [u8], value: &'a [u8] },
}

impl View {
    pub fn new(state_machine: StateMachine) -> View {
        let mut rows: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for ((bucket, key), value) in &*state_machine.unused_rows {
            rows.entry(*bucket).or_default().insert(key.clone(), value.clone());
        }
        let mut put = |bucket, key: &[u8], value: &[u8]| {
            let row = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            rows.entry(bucket).or_default().extend([row]);
        };
        for Alarm { kind, member } in state_machine.alarms.iter() {
            put(ALARM, &AlarmMember { member_id: member.0, alarm: kind.0 }.encode_to_vec(), b"");
        }
        let auth = &state_machine.auth;
        auth.enabled_row().inspect(|value| put(AUTH, AUTH_ENABLED, value));
        auth.revision_row().inspect(|value| put(AUTH, AUTH_REVISION, value));
        auth.user_rows().for_each(|(name, value)| put(AUTH_USERS, name.as_bytes(), &value));
        auth.role_rows().for_each(|(name, value)| put(AUTH_ROLES, name.as_bytes(), &value));
        for member in state_machine.membership.members() {
            let json = serde_json::to_vec(member).expect("a member is valid JSON");
            put(MEMBERS, member.id.to_string().as_bytes(), &json);
        }
        for id in state_machine.membership.removed() {
            put(MEMBERS_REMOVED, id.to_string().as_bytes(), b"removed");
        }
        if let Some(version) = &state_machine.cluster_version {
            put(CLUSTER, CLUSTER_VERSION, version.as_bytes());
            if version.parse::<MinorVersion>().is_ok_and(|version| version >= STORAGE_VERSIONED) {
                put(META, STORAGE_VERSION, version.as_bytes());
            }
        }
        if let Some(Downgrade { target }) = state_machine.downgrade {
            let target_version = target.map_or_else(String::new, |target| target.to_string());
            let row = DowngradeRow { target_version, enabled: target.is_some() };
            put(CLUSTER, DOWNGRADE, &serde_json::to_vec(&row).expect("plain data"));
        }
        let (index, term) = (state_machine.applied.0, state_machine.applied_term.0);
        if index > 0 {
            put(META, CONSISTENT_INDEX, &index.to_be_bytes());
            put(META, TERM, &term.to_be_bytes());
            put(META, CONF_STATE, &conf_state::to_json(&state_machine.membership.conf_state()));
            if state_machine.digest_is_whole() {
                put(META, DIGEST, &[index.to_be_bytes(), state_machine.digest.0.to_be_bytes()].concat());
            }
        }
        let (compacted, cleaned) = (state_machine.store.compacted(), state_machine.store.cleaned());
        for (key, revision) in [(SCHEDULED_COMPACTION, compacted), (FINISHED_COMPACTION, cleaned)] {
            if revision != NEVER_COMPACTED {
                put(META, key, &RowKey::new(Position::start_of(revision), false));
            }
        }
        View { state_machine, rows }
    }

    /// The rows for a checkpoint of a member that keeps running. The member's later writes exist only in its log, so a
    /// copy of this file alone is not a complete backup. The row `detcdRunning` marks the file as incomplete.
    pub fn of_running_member(state_machine: StateMachine) -> View {
        let (revision, term) = (state_machine.store.revision(), state_machine.applied_term());
        let mut view = View::new(state_machine);
        // Do not mark the file as incomplete in term 1. That term has no leader, so no client has written anything yet.
        if term > Term(1) {
            let value = Bytes::copy_from_slice(&revision.0.to_be_bytes());
            view.rows.entry(META).or_default().insert(Bytes::from_static(RUNNING), value);
        }
        view
    }

    /// Frees the memory and the older files that hold long values, by moving the values to `file`. That must be the
    /// file that [`bbolt::Writer`] has made of this view. All clones of the state machine read them from there
    /// afterwards.
    pub fn move_values_to(&self, file: &Arc<dyn ValueFile>) {
        let is_long = |row: &Row<'_>| matches!(row, Row::Record { record, .. } if record.has_long_value());
        let records = self.state_machine.store.versions_after(Position::default());
        // A very small store has no offsets. Its value goes to memory, so that it does not keep a large old file open.
        let mut offsets = bbolt::value_offsets(self, KEY, is_long).into_iter();
        records.filter(|record| record.has_long_value()).for_each(|record| record.move_value_to(file, offsets.next()));
    }

    /// The hash that etcd calls `Hash` (`server/storage/backend/backend.go`): the CRC-32C over all rows except those
    /// that say how far the log was applied.
    pub fn hash(&self) -> u32 {
        use crate::format::bbolt::{Row as _, Source as _};
        let mut value = Vec::new();
        BUCKETS.iter().fold(0, |crc, bucket| {
            let rows = self.rows(bucket, None);
            let counts = |row: &Row<'_>| *bucket != META || !NOT_HASHED.contains(&row.key());
            rows.filter(counts).fold(crc32c::crc32c_append(crc, bucket.as_bytes()), |crc, row| {
                value.clear();
                row.put_value(&mut value);
                crc32c::crc32c_append(crc32c::crc32c_append(crc, row.key()), &value)
            })
        })
    }

    fn records<'a>(&'a self, after: Option<&[u8]>) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let after = after.map_or_else(Position::default, |key| {
            RowKey::parse(key).expect("`after` is the key of a row of this bucket").0
        });
        let newer = self.state_machine.store.versions_after(after);
        newer.map(|record| Row::Record { key: record.row_key(), record })
    }

    fn leases<'a>(&'a self, after: Option<&[u8]>) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let after = after.map(|key| {
            LeaseId(i64::from_be_bytes(key.try_into().expect("`after` is the key of a row of this bucket")))
        });
        self.state_machine.leases.after(after).map(|(id, lease)| {
            let lease = leasepb::Lease { id: id.0, ttl: lease.ttl, remaining_ttl: lease.remaining };
            Row::Lease { key: id.0.to_be_bytes(), lease }
        })
    }

    fn others<'a>(&'a self, bucket: &str, after: Option<&[u8]>) -> impl Iterator<Item = Row<'a>> + use<'a> {
        use std::ops::Bound::{Excluded, Unbounded};
        let bounds = (after.map_or(Unbounded, Excluded), Unbounded);
        let rows = self.rows.get(bucket).map(|rows| rows.range::<[u8], _>(bounds));
        rows.into_iter().flatten().map(|(key, value)| Row::Other { key, value })
    }
}

impl bbolt::Source for View {
    type Row<'a> = Row<'a>;

    fn buckets(&self) -> &'static [&'static str] {
        BUCKETS
    }

    fn rows<'a>(&'a self, bucket: &'static str, after: Option<&[u8]>) -> bbolt::Rows<'a, Row<'a>> {
        match bucket {
            KEY => Box::new(self.records(after)),
            LEASE => Box::new(self.leases(after)),
            _ => Box::new(self.others(bucket, after)),
        }
    }
}

impl bbolt::Row for Row<'_> {
    fn key(&self) -> &[u8] {
        match self {
            Row::Record { key, .. } => key,
            Row::Lease { key, .. } => key,
            Row::Other { key, .. } => key,
        }
    }

    fn value_len(&self) -> usize {
        match self {
            Row::Record { record, .. } => record.row_value_len(),
            Row::Lease { lease, .. } => lease.encoded_len(),
            Row::Other { value, .. } => value.len(),
        }
    }

    fn put_value(&self, out: &mut Vec<u8>) {
        match self {
            Row::Record { record, .. } => record.put_row_value(out),
            Row::Lease { lease, .. } => lease.encode(out).expect("writing to a Vec cannot fail"),
            Row::Other { value, .. } => out.extend_from_slice(value),
        }
    }
}
