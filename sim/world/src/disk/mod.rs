//! A machine's simulated disk, together with the file system and the kernel's page cache above it.
//!
//! Like a real system, it acknowledges a write as soon as the write is in memory, and only an fsync makes it durable
//! (see `fsync(2)`). The disk's own volatile write cache needs no model of its own, because an fsync flushes it, too.
//! - Sectors and the page cache: the crate `detcd-disk` decides what a power loss leaves of a file.
//! - Directory entries: `tree.rs` holds the names of files, which need an fsync of their directory.
//! - Operations: `handle.rs` is what a process calls, `queue.rs` has those in flight, `dispatch.rs` times them, and
//!   `ops.rs` performs them.
//!
//! One [`SimDisk`] outlives all processes of its machine. Each process gets its own handle from
//! [`SimDisk::new_process`]. The handle is invalidated by `kill`, by `power_loss`, or by the next `new_process`. From
//! then on its operations fail and change nothing, and none that is in flight is acknowledged.
//!
//! Operations are queued when they are called. There is one queue for each file, and one for all directories. An
//! operation takes effect when its time has come, even if nothing awaits it.
//!
//! See `faults` for the ways in which the disk can fail. [`DiskStats`] counts the effects of each kind of fault.
//!
//! Invariants:
//! - What a sync has acknowledged survives every power loss. The exceptions are injected: syncs without effect,
//!   misdirected writes, damage, and writes whose own sync failed before.
//! - Operations of one queue take effect in the order of their calls.
//! - An operation is subject to the faults that are active when it takes effect.
//! - Effects are applied lazily: an operation that is due is applied, and reported to the observer, the next time the
//!   disk is used. The effects of one queue are reported in order. The observer is called with no lock held, so it may
//!   call the disk.
mod armed;
mod dispatch;
mod faults;
mod handle;
mod ops;
mod queue;
mod report;
mod state;
#[cfg(test)]
mod tests;
mod tree;

use std::{io, mem, path::Path, sync::Arc, time::Duration};

pub use detcd_disk::{BLOCK, SECTOR};
use detcd_node::runtime::host::Disk;
use parking_lot::Mutex;

pub use self::{
    armed::{FaultId, FaultSpan, Faults, IoKind, Paths},
    faults::{
        crash::Unsynced,
        damage::{BitRot, CorruptedRange},
        image::Image,
    },
    report::{DiskEvent, DiskObserver, DiskStats, StepKind},
};
use self::{handle::DiskHandle, state::DiskState};
use super::{
    clock::Delay,
    executor::SimTime,
    seed::{Rng, Seed},
};

/// The duration of operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskTiming {
    pub read: Delay,
    pub write: Delay,
    pub sync: Delay,
    /// The time to open a file, list a directory, or change a directory entry.
    pub entry: Delay,
    /// The bandwidth of reads and writes, in bytes per microsecond, which is megabytes per second.
    pub bytes_per_us: u32,
}

impl Default for DiskTiming {
    /// The timing of a cloud volume without other load.
    fn default() -> DiskTiming {
        DiskTiming {
            read: Delay::new(10, 40),
            write: Delay::new(5, 20),
            sync: Delay::new(150, 400),
            entry: Delay::new(10, 50),
            bytes_per_us: 400,
        }
    }
}

/// One machine's disk. Clones refer to the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Shared>);

struct Shared {
    node: u64,
    time: SimTime,
    observer: Arc<dyn DiskObserver>,
    state: Mutex<DiskState>,
}

impl Shared {
    /// Runs `f` on the disk's state and reports the resulting events. If a crash point was reached, also runs its
    /// callback.
    fn with<R>(&self, f: impl FnOnce(&mut DiskState, Duration) -> R) -> R {
        let (result, events, callbacks) = {
            let mut state = self.state.lock();
            let result = f(&mut state, self.time.now());
            (result, mem::take(&mut state.events), mem::take(&mut state.crash_callbacks))
        };
        for event in events {
            self.observer.disk(self.node, event);
        }
        callbacks.into_iter().for_each(|callback| callback());
        result
    }
}

impl SimDisk {
    /// An empty disk. `seed` decides the duration of its operations, and how much of a failed write is done.
    pub fn new(node: u64, time: SimTime, timing: DiskTiming, seed: Seed, observer: Arc<dyn DiskObserver>) -> SimDisk {
        let state = Mutex::new(DiskState::new(timing, seed));
        SimDisk(Arc::new(Shared { node, time, observer, state }))
    }

    /// Returns a disk handle for a new process. The previous process's handles become invalid, but its operations in
    /// flight still take effect.
    pub fn new_process(&self) -> Arc<dyn Disk> {
        let epoch = self.0.with(|state, _| {
            state.resolve_crash();
            state.end_process(|in_flight| in_flight);
            state.epoch
        });
        Arc::new(DiskHandle { shared: self.0.clone(), epoch })
    }

    /// Drops clean pages of some files from the page cache. That matters after a failed sync: the kernel treats the
    /// pages as clean although they were never written, and once they are dropped a read returns the old bytes.
    pub(crate) fn evict(&self, rng: &mut impl Rng) {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.evict(rng);
        });
    }

    /// Kills the process. The machine keeps running, and keeps what was written. In each queue, a random prefix of the
    /// operations in flight takes effect. If the next operation is a write, some of its first pages may be written.
    pub fn kill(&self, rng: &mut impl Rng) {
        self.0.with(|state, now| state.kill(now, rng));
    }

    /// Cuts the machine's power. Any part of what was not synced may be lost.
    pub fn power_loss(&self, rng: &mut impl Rng) {
        self.0.with(|state, now| state.power_loss(now, rng));
    }

    #[cfg(test)]
    pub(crate) fn set_timing(&self, timing: DiskTiming) {
        self.0.with(|state, _| state.timing = timing);
    }

    pub fn stats(&self) -> DiskStats {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.stats
        })
    }

    /// Makes a directory that is durable at once. This is for directories that exist before the first start of a
    /// process.
    pub fn prepare_dir(&self, path: &Path) -> io::Result<()> {
        self.0.with(|state, _| {
            state.tree.create_dir_all(path)?;
            state.tree.sync_all();
            Ok(())
        })
    }

    /// A file's bytes as a process would read them now. This is for tests, and takes no simulated time.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.0.with(|state, now| {
            state.complete_due(now);
            Ok(state.content(state.tree.file(path)?).read(0, usize::MAX))
        })
    }

    /// The names in a directory, as a process would list them now. Takes no simulated time.
    pub fn names(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.tree.list(dir)
        })
    }

    /// The number of files that have a name.
    pub fn files(&self) -> usize {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.tree.walk().len()
        })
    }

    /// The memory that the simulator uses for the content of all files, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.0.with(|state, _| state.memory_bytes())
    }
}
