//! Checks snapshots that earlier releases wrote. Those files carry no checksum of their own. It is in a separate file
//! beside them:
//!
//! ```text
//! INDEX.db.xxh3            of a checkpoint of this index
//! INDEX.received.db.xxh3   of a snapshot from a leader
//! ```
//!
//! Each line of such a file is the checksum of a file that was, or was meant to become, `db`. When a member was stopped
//! in the middle of a checkpoint, two tasks wrote snapshots of the same index. The only remaining checksum may then
//! belong to the snapshot that did not become `db`. Both snapshots had the same data. So `db` is intact if encoding its
//! data again gives that checksum.
use std::{collections::BTreeSet, path::Path};

use detcd_core::{
    replica::Snapshot,
    state_machine::{StateMachine, backend::hex},
    types::Index,
};

use super::{Checksum, SnapshotEncoder};
use crate::{
    error::Failure,
    runtime::host::{Disk, Open},
    storage::disk::{failed, read_whole},
};

pub fn is_checksum_file(name: &str) -> bool {
    name.ends_with(".db.xxh3")
}

/// Verifies the snapshot file `name` in `dir` against its separate checksum files. `found` is the snapshot's computed
/// checksum, `state_machine` is its content, and `names` lists all files in `dir`. Succeeds if there is no checksum
/// file for the snapshot's index.
pub async fn check(
    disk: &dyn Disk,
    dir: &Path,
    name: &str,
    names: &[String],
    found: [u8; Checksum::BYTES],
    state_machine: &StateMachine,
) -> Result<(), Failure> {
    let found = hex(&found);
    let mut known = BTreeSet::new();
    let beside = checksum_names(state_machine.applied()).into_iter().filter(|name| names.contains(name));
    for name in beside.clone() {
        let path = dir.join(name);
        let file = disk.open(&path, Open::Read).await.map_err(|error| failed("open", &path, error))?;
        let bytes = read_whole(&*file).await.map_err(|error| failed("read", &path, error))?;
        known.extend(String::from_utf8_lossy(&bytes).lines().map(str::to_owned));
    }
    let beside: Vec<_> = beside.collect();
    if beside.is_empty() || known.contains(&found) || is_of_same_data(state_machine, &known).await {
        return Ok(());
    }
    let reason = format!("its checksum is {found}, but {} has another one", beside.join(" and "));
    Err(Failure::DamagedFile { path: dir.join(name), reason })
}

/// Returns whether one of these checksums matches a file that a member would write for this state machine.
async fn is_of_same_data(state_machine: &StateMachine, known: &BTreeSet<String>) -> bool {
    let snapshot = || Snapshot(Box::new(state_machine.clone()));
    for mut encoder in [SnapshotEncoder::of(snapshot()).await, SnapshotEncoder::of_stopping_member(snapshot()).await] {
        let mut checksum = Checksum::default();
        while let Some(chunk) = encoder.next().await {
            checksum.update(&chunk);
        }
        if known.contains(&hex(&checksum.bytes())) {
            return true;
        }
    }
    false
}

fn checksum_names(index: Index) -> [String; 2] {
    ["", ".received"].map(|kind| format!("{:016x}{kind}.db.xxh3", index.0))
}
