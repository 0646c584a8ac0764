//! Faults of single operations: I/O errors, syncs without effect, slow and stalled operations, and reduced capacity.
//!
//! - A failed sync writes nothing, and later syncs do not write that data either, although they return `Ok`. Linux
//!   behaves like this, too: a caller that simply repeats the fsync loses data. See `detcd_disk::Content`.
//! - A failed write may have written some of its first sectors.
//! - Any other failed operation has no effect.
//!
//! Invariant: faults are independent. Each has an id by which it is removed, and counts the operations that it
//! affected.
use std::{io, time::Duration};

use crate::{
    disk::{
        SimDisk,
        armed::{CapacityLimit, FaultId, FaultSpan, IoKind, Paths},
        state::DiskState,
    },
    seed::Rng,
};

impl DiskState {
    /// Returns the error if a fault makes this operation fail. Called once for each operation, when it takes effect.
    /// Operations of a process that is ending never fail, because nothing would notice and the fault would be used up.
    pub fn check(&mut self, io: IoKind, paths: &[&str]) -> io::Result<()> {
        if self.process_ending {
            return Ok(());
        }
        let Some(error) = self.faults.error_for(io, paths, self.effect_time) else { return Ok(()) };
        let stats = &mut self.stats;
        *match io {
            _ if error == libc::EDQUOT => &mut stats.full_ops,
            IoKind::Read => &mut stats.failed_reads,
            IoKind::Write => &mut stats.failed_writes,
            IoKind::Sync => &mut stats.failed_syncs,
            IoKind::Entry => &mut stats.failed_entry_ops,
        } += 1;
        Err(io::Error::from_raw_os_error(error))
    }
}

impl SimDisk {
    /// The next `count` syncs of these paths fail. The pages that they should have written are marked clean, as on
    /// Linux.
    pub fn fail_sync(&self, count: u64, paths: Paths) -> FaultId {
        self.fail_io(IoKind::Sync, FaultSpan::Next(count), paths)
    }

    /// Operations of this kind on these paths fail with EIO.
    pub fn fail_io(&self, io: IoKind, span: FaultSpan, paths: Paths) -> FaultId {
        self.add_error(io, span, paths, libc::EIO)
    }

    /// Writes to these paths fail with EDQUOT, as `write(2)` does when a disk quota is used up.
    pub fn fill(&self, span: FaultSpan, paths: Paths) -> FaultId {
        self.add_error(IoKind::Write, span, paths, libc::EDQUOT)
    }

    fn add_error(&self, io: IoKind, span: FaultSpan, paths: Paths, error: i32) -> FaultId {
        self.add(|state| state.faults.add_error(io, span, paths, error))
    }

    fn add(&self, fault: impl FnOnce(&mut DiskState) -> FaultId) -> FaultId {
        self.0.with(|state, now| {
            state.complete_due(now);
            fault(state)
        })
    }

    /// Limits the disk's capacity, in bytes.
    pub fn limit_capacity(&self, bytes: u64) -> FaultId {
        self.add(|state| {
            let id = state.faults.next_id();
            state.faults.limits.push(CapacityLimit { id, bytes, affected: 0 });
            id
        })
    }

    /// Misdirects the next `count` writes to the paths `from`. They go to the paths `to`, see `misdirected.rs`.
    pub fn misdirect(&self, count: u64, from: Paths, to: Paths, rng: &mut impl Rng) -> FaultId {
        let seed = rng.next_u64();
        self.add(|state| {
            let id = state.faults.next_id();
            state.misdirected.add(id, count, from, to, seed);
            id
        })
    }

    /// Slows down the syncs of these paths that are called from now on, by multiplying their duration by `factor` and
    /// adding `extra`. Several faults add up.
    pub fn slow_sync(&self, factor: u32, extra: Duration, paths: Paths) -> FaultId {
        self.add(|state| state.faults.add_slow_sync(factor, extra, paths))
    }

    /// Returns the time at which the last operation in flight takes effect.
    pub fn idle_at(&self) -> Duration {
        self.0.with(|state, _| state.idle_at())
    }

    /// Removes one fault. Returns the number of operations that it affected.
    pub fn remove_fault(&self, id: FaultId) -> u64 {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.faults.remove_fault(id) + state.misdirected.remove_fault(id)
        })
    }

    /// Removes all errors, misdirections, limits and delays, and the next crash point.
    pub fn remove_faults(&self) {
        self.0.with(|state, now| {
            state.stall(Duration::ZERO, now);
            state.faults.errors.clear();
            state.faults.slow.clear();
            state.faults.limits.clear();
            state.misdirected.remove_faults();
            state.crash.remove_fault();
        });
    }

    /// From now on one sync out of `one_in` returns `Ok` but makes nothing durable. 0 turns this off.
    pub fn ignore_syncs(&self, one_in: u64) {
        self.ignore_syncs_of(Paths::all(), one_in);
    }

    /// Like `ignore_syncs`, but only for syncs of these paths.
    pub fn ignore_syncs_of(&self, paths: Paths, one_in: u64) {
        self.0.with(|state, now| {
            state.complete_due(now);
            (state.faults.ignored_one_in, state.faults.syncs) = (one_in, 0);
            state.faults.ignored_paths = Some(paths);
        });
    }

    /// Writes and syncs, including those in flight, take effect no earlier than `until`. An earlier stall that lasts
    /// longer stays in force.
    pub fn stall(&self, until: Duration) {
        self.0.with(|state, now| state.stall(until.max(state.faults.stalled_until), now));
    }

    /// Ends all stalls that are currently in force.
    pub fn end_stall(&self) {
        self.0.with(|state, now| state.stall(Duration::ZERO, now));
    }
}

/// The error of an operation that meets an unreadable sector.
pub fn unreadable() -> io::Error {
    io::Error::from_raw_os_error(libc::EIO)
}
