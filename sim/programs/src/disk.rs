//! Connects faults with the disk of a guest. A fault makes operations fail or wait, or waits for an operation with a
//! [`FileTrigger`].
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use detcd_guest::{Admission, DiskOp, DiskOpKind, Loss, Storage};
use detcd_history::{ProgramEvent, Text};
use detcd_sim_core::{
    faults::programs::{Fullness, ProgramDisk, Stall},
    monitor::trigger::{self, FileTrigger, Moment},
};
use detcd_world::{
    disk::{FaultSpan, Faults, IoKind, Paths},
    executor::{SimTime, dormant},
};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::log::Log;

const SYNC_TIME: Duration = Duration::from_micros(500);
/// The interval at which an operation checks whether a stall has ended.
const STALL_INTERVAL: Duration = Duration::from_millis(1);
/// The number of paths that are remembered for each kind of operation.
const PATHS_KEPT: usize = 6;

/// The faults and the triggers of one machine's disk. Clones share their state.
#[derive(Clone)]
pub struct GuestDisk {
    machine: Text,
    log: Log,
    /// Whether each operation is recorded, so that a search learns of its places.
    is_surveyed: bool,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    faults: Faults,
    /// The faults that hit only operations which need space.
    space: Faults,
    /// The number of faults that stall the disk.
    stalls: u32,
    /// The number of times that an operation has had to wait for a stall.
    stalled: u64,
    /// Whether an operation of the current process has failed because of a fault.
    has_failed: bool,
    is_damaged: bool,
    /// What the last power loss has taken, and the program has not asked for since.
    losses: Vec<Loss>,
    waiters: Vec<Waiter>,
    /// The first paths on which the machine has operated while a trigger was waiting.
    paths: BTreeMap<DiskOpKind, BTreeSet<String>>,
}

struct Waiter {
    trigger: FileTrigger,
    /// The number of matching operations so far.
    count: u64,
    sender: dormant::Sender<()>,
}

impl GuestDisk {
    pub(super) fn new(machine: Text, log: Log, is_surveyed: bool) -> GuestDisk {
        GuestDisk { machine, log, is_surveyed, state: Arc::default() }
    }

    /// Whether the current process has a reason to give up: its disk has failed, or its files are damaged.
    pub(super) fn excuses_exit(&self) -> bool {
        let state = self.state.lock();
        state.has_failed || state.is_damaged
    }

    pub(super) fn process_started(&self) {
        self.state.lock().has_failed = false;
    }

    pub(super) fn mark_damaged(&self) {
        self.state.lock().is_damaged = true;
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.state.lock().is_damaged
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.state.lock().stalls > 0
    }

    /// Records what a power loss has taken.
    pub(super) fn has_lost(&self, losses: Vec<Loss>) {
        for loss in &losses {
            self.log
                .record(&self.machine, ProgramEvent::Lost { path: loss.path().into(), what: loss.to_string().into() });
        }
        self.state.lock().losses = losses;
    }

    /// Tells the triggers of an operation. Returns whether that has completed one of them.
    fn reach(&self, moment: Moment, op: &DiskOp) -> bool {
        let State { waiters, paths, .. } = &mut *self.state.lock();
        waiters.retain(|waiter| !waiter.sender.is_canceled());
        let paths = paths.entry(op.kind).or_default();
        if !waiters.is_empty() && paths.len() < PATHS_KEPT {
            paths.insert(op.path.to_owned());
        }
        let completes = |waiter: &mut Waiter| {
            waiter.count += u64::from(waiter.trigger.selects(moment, op));
            waiter.count == waiter.trigger.count
        };
        let sent = waiters.extract_if(.., completes).filter_map(|waiter| waiter.sender.send(()).ok()).count();
        if let Some(word) = trigger::word_of(op.kind).filter(|_| sent > 0) {
            self.log.note(&self.machine, &format!("is just {moment} {word} of {}", op.path));
        }
        sent > 0
    }
}

impl ProgramDisk for GuestDisk {
    fn faults(&self) -> MappedMutexGuard<'_, Faults> {
        MutexGuard::map(self.state.lock(), |state| &mut state.faults)
    }

    fn fill(&self, paths: &Paths) -> Fullness {
        let space = &mut self.state.lock().space;
        let lasting = FaultSpan::Until(Duration::MAX);
        Fullness([IoKind::Write, IoKind::Entry].map(|io| space.add_error(io, lasting, paths.clone(), libc::ENOSPC)))
    }

    fn free(&self, Fullness(faults): Fullness) -> u64 {
        faults.into_iter().map(|fault| self.state.lock().space.remove_fault(fault)).sum()
    }

    fn stall(&self) -> Stall {
        let mut state = self.state.lock();
        state.stalls += 1;
        Stall { waits_before: state.stalled }
    }

    fn end_stall(&self, stall: Stall) -> bool {
        let mut state = self.state.lock();
        state.stalls -= 1;
        state.stalled > stall.waits_before
    }

    fn wait_for(&self, trigger: FileTrigger) -> dormant::Receiver<()> {
        let (sender, receiver) = dormant::channel();
        self.state.lock().waiters.push(Waiter { trigger, count: 0, sender });
        receiver
    }

    fn paths_seen(&self, kind: DiskOpKind) -> BTreeSet<String> {
        self.state.lock().paths.get(&kind).cloned().unwrap_or_default()
    }
}

impl Storage for GuestDisk {
    fn announce(&self, op: &DiskOp<'_>) -> bool {
        if let Some(operation) = trigger::operation_of(op.kind).filter(|_| self.is_surveyed) {
            self.log.record(&self.machine, ProgramEvent::FileOp { operation, path: op.path.into() });
        }
        self.reach(Moment::Before, op)
    }

    fn admit(&self, op: &DiskOp<'_>) -> Admission {
        let io = match op.kind {
            DiskOpKind::Read => IoKind::Read,
            DiskOpKind::Write | DiskOpKind::Truncate => IoKind::Write,
            DiskOpKind::Sync => IoKind::Sync,
            DiskOpKind::Create | DiskOpKind::Rename | DiskOpKind::Remove => IoKind::Entry,
        };
        let State { faults, space, stalls, stalled, has_failed, .. } = &mut *self.state.lock();
        if *stalls > 0 && io != IoKind::Read {
            *stalled += 1;
            return Admission::Wait(STALL_INTERVAL);
        }
        let error_of = |faults: &mut Faults| faults.error_for(io, &[op.path], SimTime::current().now());
        let Some(error) = error_of(faults).or_else(|| op.needs_space.then(|| error_of(space))?) else {
            return Admission::Proceed;
        };
        if !std::mem::replace(has_failed, true) {
            let word = trigger::word_of(op.kind).unwrap_or("read");
            let name = if error == libc::ENOSPC { "ENOSPC" } else { "EIO" };
            self.log.note(&self.machine, &format!("gets {name} for {word} of {}", op.path));
        }
        Admission::Fail(error)
    }

    fn complete(&self, op: &DiskOp<'_>) {
        self.reach(Moment::After, op);
    }

    fn sync_time(&self) -> Duration {
        // A slow fsync hits all files of a program, so the path does not matter.
        self.state.lock().faults.sync_time("/", SYNC_TIME)
    }

    fn is_full(&self, path: &str) -> bool {
        self.state.lock().space.has_error_for(IoKind::Write, path)
    }

    fn asked_for(&self, path: &dyn Fn() -> Option<String>) {
        let losses = &mut self.state.lock().losses;
        let Some(path) = (!losses.is_empty()).then(path).flatten() else { return };
        for loss in losses.extract_if(.., |loss| loss.shows_at(&path)) {
            let missed = ProgramEvent::Missed { path: path.as_str().into(), what: loss.to_string().into() };
            self.log.record(&self.machine, missed);
        }
    }
}
