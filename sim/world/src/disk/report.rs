//! The counters of a disk, and the events that it reports to its observer.
use std::sync::Arc;

/// The kinds of steps: operations that change the medium.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StepKind {
    Write,
    SetLen,
    Allocate,
    Sync,
    Create,
    CreateDir,
    Rename,
    Remove,
    SyncDir,
}

/// Counters of what the disk did. Every fault has a counter of its effects, so that a run can show that the fault took
/// effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskStats {
    pub reads: u64,
    pub writes: u64,
    /// Syncs of files and directories.
    pub syncs: u64,
    pub bytes_read: u64,
    pub bytes_written: u64,
    /// Operations that a stall has delayed.
    pub stalled_ops: u64,
    pub slowed_syncs: u64,
    /// Syncs that returned `Ok` but had no effect.
    pub ignored_syncs: u64,
    pub failed_reads: u64,
    pub failed_writes: u64,
    pub failed_syncs: u64,
    /// The number of failed opens, directory listings, and changes of directory entries.
    pub failed_entry_ops: u64,
    /// Sectors that are clean after a failed sync, although they were not written.
    pub sectors_dropped: u64,
    /// Files whose clean pages were dropped.
    pub evictions: u64,
    /// Operations that failed because a sector was unreadable.
    pub broken_ops: u64,
    /// Writes, allocations and creates that found no space.
    pub full_ops: u64,
    pub misdirected_writes: u64,
    /// Sectors in which random bits were flipped.
    pub sectors_rotted: u64,
    /// Sectors that became unreadable.
    pub sectors_broken: u64,
    /// Cases of targeted damage: a flipped bit, a zeroed range, a truncated file, or a removed file.
    pub damages: u64,
    /// Replacements of the content by an image or by an empty disk.
    pub restores: u64,
    pub kills: u64,
    /// Power losses, including those at a crash point once its outcome is chosen.
    pub power_losses: u64,
    /// Crash points that were reached.
    pub crashes: u64,
    /// Operations that were in flight when their process ended.
    pub aborted_ops: u64,
    /// Sectors whose latest write was destroyed by a power loss.
    pub sectors_lost: u64,
    /// Creates, renames and removes that a power loss has undone.
    pub entries_lost: u64,
}

/// An event on a disk. Offsets and lengths are in bytes. `hash` is the xxh3 of the data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DiskEvent {
    Created {
        path: Arc<str>,
    },
    Written {
        path: Arc<str>,
        offset: u64,
        len: u64,
        hash: u64,
    },
    Resized {
        path: Arc<str>,
        len: u64,
    },
    /// A process has called a sync, which covers the writes that were called before it.
    SyncCalled {
        path: Arc<str>,
    },
    /// A sync of a file took effect. The process is about to get the result.
    Synced {
        path: Arc<str>,
    },
    /// A sync of a file or a directory failed. What it should have written is now marked clean.
    SyncFailed {
        path: Arc<str>,
    },
    DirsCreated {
        path: Arc<str>,
    },
    Renamed {
        from: Arc<str>,
        to: Arc<str>,
    },
    Removed {
        path: Arc<str>,
    },
    DirSynced {
        path: Arc<str>,
    },
    ProcessKilled,
    PowerLost {
        sectors: u64,
        entries: u64,
    },
    /// A crash point was reached. Its outcome is not chosen yet.
    Crashed {
        step: u64,
        before: bool,
        kind: StepKind,
    },
    /// A write was misdirected. The fields describe the whole sectors that it overwrote.
    Misdirected {
        path: Arc<str>,
        offset: u64,
        to: Arc<str>,
        to_offset: u64,
        len: u64,
        hash: u64,
    },
    /// Durable bytes were damaged. `hash` is the hash of the new bytes.
    Corrupted {
        path: Arc<str>,
        offset: u64,
        len: u64,
        hash: u64,
    },
    /// The durable file was cut to this length.
    Truncated {
        path: Arc<str>,
        len: u64,
    },
    /// A file was removed durably.
    FileLost {
        path: Arc<str>,
    },
    /// These sectors became unreadable.
    SectorsBroken {
        path: Arc<str>,
        offset: u64,
        len: u64,
    },
    /// The content was replaced by the image with this digest.
    Restored {
        digest: u64,
    },
}

pub trait DiskObserver: Send + Sync + 'static {
    fn disk(&self, node: u64, what: DiskEvent);
}

/// Ignores all events.
impl DiskObserver for () {
    fn disk(&self, _: u64, _: DiskEvent) {}
}
