//! Storage bugs that can be injected into the fast world's disks, which have no files. With such a bug, the state that
//! a member recovers after a restart differs from the state that it synced.
use detcd_core::{
    consensus::Entry,
    format::wal::HardState,
    proto::raftpb::{ConfChange, ConfChangeType, EntryType},
    replica::{Recovered, Snapshot, test_driver::BatchDisk},
    types::PersistId,
};
use detcd_history::NodeNumber;
use detcd_sim_core::injected_bugs::{InjectedBug, with_other_value};
use prost::Message as _;

/// The bug `SkippedFsync` skips one in this many fsyncs, as it does in the full world.
const SKIPPED_ONE_IN: u64 = 20;

pub struct DiskBug {
    bug: Option<InjectedBug>,
    node: NodeNumber,
    syncs: u64,
    /// The state that is really durable, if the bug has skipped an fsync. The member then believes that more is
    /// durable.
    really: Option<Recovered>,
    /// The older snapshot that a power loss brings back.
    earlier_snapshot: Option<Snapshot>,
}

impl DiskBug {
    pub fn new(bug: Option<InjectedBug>, node: NodeNumber) -> DiskBug {
        DiskBug { bug, node, syncs: 0, really: None, earlier_snapshot: None }
    }

    /// Resets the bug, because the disk is replaced by an empty one.
    pub fn wipe(&mut self) {
        *self = DiskBug::new(self.bug, self.node);
    }

    /// Like [`BatchDisk::complete`], but with the bug applied.
    pub fn sync(&mut self, disk: &mut BatchDisk, batch: PersistId) {
        self.syncs += 1;
        let is_ignored = match self.bug {
            Some(InjectedBug::LyingDisk) => true,
            Some(InjectedBug::SkippedFsync) => self.syncs.is_multiple_of(SKIPPED_ONE_IN),
            _ => false,
        };
        self.really = is_ignored.then(|| self.really.take().unwrap_or_else(|| disk.durable.clone()));
        let old = (self.bug == Some(InjectedBug::KeptConflicts)).then(|| disk.durable.entries.clone());
        disk.complete(batch);
        let Recovered { before, entries, .. } = &mut disk.durable;
        if entries.is_empty() {
            entries.extend(old.into_iter().flatten().filter(|entry| entry.index > before.0.0));
        }
    }

    /// Applies the bug to the log that a process has read from its disk at its start.
    pub fn read(&self, recovered: &mut Recovered) {
        for entry in recovered.entries.iter_mut().filter(|_| self.node.0 == 1) {
            match self.bug {
                Some(InjectedBug::MisreadValue) if let Some(data) = with_other_value(&entry.data) => entry.data = data,
                Some(InjectedBug::MisreadRemoval) if is_removal(entry) => {
                    *entry = Entry { index: entry.index, term: entry.term, ..Entry::default() }
                }
                _ => {}
            }
        }
    }

    /// Like [`BatchDisk::checkpoint`], but with the bug applied.
    pub fn checkpoint(&mut self, disk: &mut BatchDisk, snapshot: &Snapshot, kept: u64) -> bool {
        let is_at_risk = matches!(self.bug, Some(InjectedBug::UnsyncedSnapshot | InjectedBug::UnsyncedRename));
        let before = is_at_risk.then(|| disk.durable.snapshot.clone());
        let is_written = disk.checkpoint(snapshot, kept);
        if is_written {
            self.earlier_snapshot = before;
        }
        is_written
    }

    pub fn lose_power(&mut self, durable: &mut Recovered) {
        if let Some(really) = self.really.take() {
            *durable = really;
        }
        // The power loss brings back the earlier snapshot. The log entries that followed it have already been removed,
        // so the log is empty.
        if let Some(snapshot) = self.earlier_snapshot.take() {
            let before = (snapshot.0.applied(), snapshot.0.applied_term());
            let hard_state = HardState { commit: before.0, ..durable.hard_state };
            *durable = Recovered { before, snapshot, hard_state, entries: Vec::new() };
        }
    }
}

fn is_removal(entry: &Entry) -> bool {
    let removes = |change: ConfChange| change.r#type() == ConfChangeType::ConfChangeRemoveNode;
    entry.entry_type as i32 == EntryType::EntryConfChange as i32
        && ConfChange::decode(entry.data.clone()).is_ok_and(removes)
}
