//! The injected bugs of storage, for disks without files: what a member takes for durable, a power loss takes away.
use detcd_core::{
    format::wal::HardState,
    replica::{Recovered, Snapshot},
    types::{Index, Term},
};

use crate::{engine::batch_disk::BatchDisk, injected_bugs::InjectedBug};

/// As in the full world.
const SKIPPED_ONE_IN: u64 = 20;

pub struct DiskBug {
    bug: Option<InjectedBug>,
    syncs: u64,
    /// What is really on the disk, if that is less than the member was told.
    really: Option<Recovered>,
    /// The snapshot that a power loss brings back, with its last entry.
    earlier_snapshot: Option<((Index, Term), Snapshot)>,
}

impl DiskBug {
    pub fn new(bug: Option<InjectedBug>) -> DiskBug {
        DiskBug { bug, syncs: 0, really: None, earlier_snapshot: None }
    }

    /// The disk is replaced by an empty one.
    pub fn wipe(&mut self) {
        *self = DiskBug::new(self.bug);
    }

    /// An fsync of the log is about to add to `durable`.
    pub fn sync(&mut self, durable: &Recovered) {
        self.syncs += 1;
        let is_ignored = match self.bug {
            Some(InjectedBug::LyingDisk) => true,
            Some(InjectedBug::SkippedFsync) => self.syncs.is_multiple_of(SKIPPED_ONE_IN),
            _ => false,
        };
        self.really = is_ignored.then(|| self.really.take().unwrap_or_else(|| durable.clone()));
    }

    /// See [`BatchDisk::checkpoint`].
    pub fn checkpoint(&mut self, disk: &mut BatchDisk, snapshot: &Snapshot) -> bool {
        let is_at_risk = matches!(self.bug, Some(InjectedBug::UnsyncedSnapshot | InjectedBug::UnsyncedRename));
        let before = is_at_risk.then(|| (disk.durable.before, disk.durable.snapshot.clone()));
        let is_written = disk.checkpoint(snapshot);
        if is_written {
            self.earlier_snapshot = before;
        }
        is_written
    }

    pub fn lose_power(&mut self, durable: &mut Recovered) {
        if let Some(really) = self.really.take() {
            *durable = really;
        }
        // The log after the earlier snapshot was removed, so no entry follows it.
        if let Some((before, snapshot)) = self.earlier_snapshot.take() {
            let hard_state = HardState { commit: before.0, ..durable.hard_state };
            *durable = Recovered { before, snapshot, hard_state, entries: Vec::new() };
        }
    }
}
