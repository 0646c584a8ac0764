//! Restores a backup that a member has sent, as a new member would, and says what is in it.
use std::error::Error;

use bytes::Bytes;
use detcd_core::{
    format::bbolt::{Next, Reader},
    mvcc::{KeyRange, RangeEnd, Store},
    proto::etcdserverpb::SnapshotResponse,
    state_machine::{
        StateMachine,
        backend::{Builder, Status, StatusFold},
    },
};
use detcd_history::{Alarm, Body};
use sha2::{Digest, Sha256};

use super::sorted;
use crate::monitor::store_digest;

pub fn read(parts: &[SnapshotResponse]) -> Result<Body, Box<dyn Error>> {
    let StateMachine { store, leases, alarms, .. } = restore(&join(parts)?)?;
    let alarms: Option<Vec<_>> = alarms.iter().map(|alarm| Alarm::new(alarm.kind.0, alarm.member.0)).collect();
    Ok(Body::Snapshot {
        revision: store.revision().0,
        content: store_digest::of(&store),
        leases: leases.iter().map(|(id, lease)| (id.0, lease.ttl)).collect(),
        alarms: sorted(alarms.ok_or("an alarm is of no known kind")?),
    })
}

/// Joins and verifies the parts of a backup. Each data part states how many bytes remain after it. The last part is the
/// SHA-256 of the data.
fn join(parts: &[SnapshotResponse]) -> Result<Bytes, String> {
    let (checksum, parts) = parts.split_last().ok_or("the backup is empty")?;
    let size: usize = parts.iter().map(|part| part.blob.len()).sum();
    let mut file = Vec::with_capacity(size);
    for part in parts {
        file.extend_from_slice(&part.blob);
        let remaining = (size - file.len()) as u64;
        if part.remaining_bytes != remaining {
            return Err(format!("{remaining} bytes follow a part that announces {}", part.remaining_bytes));
        }
    }
    if Sha256::digest(&file)[..] != checksum.blob {
        return Err("the backup does not end with its SHA-256".into());
    }
    Ok(file.into())
}

fn restore(file: &Bytes) -> Result<StateMachine, Box<dyn Error>> {
    let mut reader = Reader::new(file.len() as u64);
    let mut builder = Builder::default();
    let mut status = StatusFold::default();
    loop {
        match reader.pull()? {
            Next::Bytes { offset, len } => reader.give(file.slice(offset as usize..).slice(..len)),
            Next::Bucket(name) => status.bucket(name),
            Next::Row { bucket, key, value, .. } => {
                builder.row(bucket, key, value)?;
                status.row(bucket, key, value)?;
            }
            Next::End(totals) => {
                let state_machine = builder.finish()?;
                check_status(&status.finish(), &state_machine.store, totals.rows)?;
                return Ok(state_machine);
            }
        }
    }
}

/// Checks that what `etcdutl snapshot status` reports is true of the restored store.
fn check_status(status: &Status, store: &Store, rows: u64) -> Result<(), String> {
    let keys = store.live(&KeyRange { start: Bytes::new(), end: RangeEnd::Unbounded }).count() as u64;
    let is_right = (status.live_keys, status.rows) == (keys, rows) && status.revision <= store.revision();
    if is_right { Ok(()) } else { Err(format!("it has {keys} keys in {rows} rows, but its status is {status:?}")) }
}
