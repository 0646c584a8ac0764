//! Faults of single operations: I/O errors, syncs without effect, slow and stalled operations, and less space.
//!
//! - A failed sync writes nothing, and later syncs do not write that data either, although they return `Ok`. Linux
//!   behaves like this, too: a caller that simply repeats the fsync loses data. See `content.rs`.
//! - A failed write may have written some of its first sectors.
//! - Any other failed operation has no effect.
//!
//! Invariant: faults are independent. Each has an id by which it is removed, and counts the operations that it
//! affected.
use std::{io, path::Path, sync::Arc, time::Duration};

use super::{DiskStats, SimDisk, state::DiskState};
use crate::world::seed::Rng;

/// The paths to which a fault applies. Paths are absolute, such as `/data/wal`.
#[derive(Clone)]
pub struct Paths(Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl Paths {
    pub fn all() -> Paths {
        Paths::that(|_| true)
    }

    /// This path, and everything below it if it is a directory.
    pub fn under(path: impl AsRef<Path>) -> Paths {
        let root = path.as_ref().to_owned();
        Paths::that(move |path| Path::new(path).starts_with(&root))
    }

    /// The paths for which the function returns true.
    pub fn that(holds: impl Fn(&str) -> bool + Send + Sync + 'static) -> Paths {
        Paths(Arc::new(holds))
    }

    pub fn contain(&self, path: &str) -> bool {
        (self.0)(path)
    }
}

/// The operations to which a fault applies. The time at which an operation takes effect counts, not the time of its
/// call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultSpan {
    /// The next so many matching operations.
    Next(u64),
    /// One matching operation, after so many that succeed.
    OneAfter(u64),
    /// All matching operations before this simulated time.
    Until(Duration),
}

/// The kinds of operations that can fail separately.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IoKind {
    Read,
    /// Includes resizes and allocations.
    Write,
    /// Of files and directories. A `write_sync` is a write and then a sync.
    Sync,
    /// Opens, lists, and changes of directory entries.
    Entry,
}

/// Identifies one fault of one disk. Ids are never reused.
pub type FaultId = u64;

struct ErrorFault {
    id: FaultId,
    io: IoKind,
    paths: Paths,
    span: FaultSpan,
    /// The `errno`.
    error: i32,
    /// The number of operations that this fault made fail.
    affected: u64,
}

/// Multiplies the duration of syncs, and then adds to it.
struct SlowSync {
    id: FaultId,
    factor: u32,
    extra: Duration,
    affected: u64,
}

/// Limits the capacity, in bytes.
struct CapacityLimit {
    id: FaultId,
    bytes: u64,
    affected: u64,
}

impl ErrorFault {
    fn applies(&mut self, io: IoKind, paths: &[&str], at: Duration) -> bool {
        if self.io != io || !paths.iter().any(|path| self.paths.contain(path)) {
            return false;
        }
        match &mut self.span {
            FaultSpan::Next(left) => {
                let applies = *left > 0;
                *left = left.saturating_sub(1);
                applies
            }
            FaultSpan::OneAfter(0) => {
                self.span = FaultSpan::Next(0);
                true
            }
            FaultSpan::OneAfter(earlier) => {
                *earlier -= 1;
                false
            }
            FaultSpan::Until(end) => at < *end,
        }
    }
}

/// The current faults of a disk.
#[derive(Default)]
pub struct Faults {
    pub stalled_until: Duration,
    /// Every sync of these paths whose number is a multiple of this has no effect. 0 is for none.
    ignored_one_in: u64,
    ignored_paths: Option<Paths>,
    syncs: u64,
    last: FaultId,
    slow: Vec<SlowSync>,
    errors: Vec<ErrorFault>,
    limits: Vec<CapacityLimit>,
}

impl Faults {
    pub fn next_id(&mut self) -> FaultId {
        self.last += 1;
        self.last
    }

    pub fn sync_time(&mut self, drawn: Duration, stats: &mut DiskStats) -> Duration {
        stats.slowed_syncs += u64::from(!self.slow.is_empty());
        self.slow.iter_mut().fold(drawn, |time, slow| {
            slow.affected += 1;
            time.saturating_mul(slow.factor).saturating_add(slow.extra)
        })
    }

    /// Whether this sync has no effect.
    pub fn ignores_sync(&mut self, path: &str) -> bool {
        if self.ignored_paths.as_ref().is_some_and(|paths| !paths.contain(path)) {
            return false;
        }
        self.syncs += 1;
        self.ignored_one_in > 0 && self.syncs.is_multiple_of(self.ignored_one_in)
    }

    /// The `errno` with which this operation fails, if it does. All matching faults with an end time count the
    /// operation. A fault for the next operations is not used up if another one already makes this operation fail.
    fn error_for(&mut self, io: IoKind, paths: &[&str], at: Duration) -> Option<i32> {
        let mut error = None;
        for fault in &mut self.errors {
            let waits = error.is_some() && matches!(fault.span, FaultSpan::Next(_));
            if !waits && fault.applies(io, paths, at) {
                fault.affected += 1;
                error = error.or(Some(fault.error));
            }
        }
        error
    }

    /// The smallest capacity limit of all faults, in bytes.
    pub fn limit(&self) -> Option<u64> {
        self.limits.iter().map(|limit| limit.bytes).min()
    }

    /// An operation found no space. The fault with the smallest limit counts it.
    pub fn count_full(&mut self) {
        if let Some(limit) = self.limits.iter_mut().min_by_key(|limit| limit.bytes) {
            limit.affected += 1;
        }
    }

    fn remove_fault(&mut self, id: FaultId) -> u64 {
        let errors = self.errors.extract_if(.., |fault| fault.id == id).map(|fault| fault.affected);
        let slow = self.slow.extract_if(.., |slow| slow.id == id).map(|slow| slow.affected);
        let limits = self.limits.extract_if(.., |limit| limit.id == id).map(|limit| limit.affected);
        errors.chain(slow).chain(limits).sum()
    }
}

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
    /// The next `count` syncs of these paths fail. What they should have written is clean afterwards.
    pub fn fail_sync(&self, count: u64, paths: Paths) -> FaultId {
        self.fail_io(IoKind::Sync, FaultSpan::Next(count), paths)
    }

    /// Operations of this kind on these paths fail with EIO.
    pub fn fail_io(&self, io: IoKind, span: FaultSpan, paths: Paths) -> FaultId {
        self.add_error(io, span, paths, libc::EIO)
    }

    /// Writes to these paths fail with EDQUOT, as if a quota for them were used up.
    pub fn fill(&self, span: FaultSpan, paths: Paths) -> FaultId {
        self.add_error(IoKind::Write, span, paths, libc::EDQUOT)
    }

    fn add_error(&self, io: IoKind, span: FaultSpan, paths: Paths, error: i32) -> FaultId {
        self.add(|state| {
            let id = state.faults.next_id();
            state.faults.errors.push(ErrorFault { id, io, paths, span, error, affected: 0 });
            id
        })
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

    /// Syncs that are called from now on take `factor` times as long, and `extra` more. Several faults add up.
    pub fn slow_sync(&self, factor: u32, extra: Duration) -> FaultId {
        self.add(|state| {
            let id = state.faults.next_id();
            state.faults.slow.push(SlowSync { id, factor, extra, affected: 0 });
            id
        })
    }

    /// When the last operation in flight takes effect.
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

    /// From now on one sync out of `one_in` returns `Ok` but makes nothing durable. 0 is for none.
    pub fn ignore_syncs(&self, one_in: u64) {
        self.ignore_syncs_of(Paths::all(), one_in);
    }

    /// The same for syncs of these paths only.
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

    /// Ends the current stall, and those that it overlaps.
    pub fn end_stall(&self) {
        self.0.with(|state, now| state.stall(Duration::ZERO, now));
    }
}

/// The error of an operation that meets an unreadable sector.
pub fn unreadable() -> io::Error {
    io::Error::from_raw_os_error(libc::EIO)
}
