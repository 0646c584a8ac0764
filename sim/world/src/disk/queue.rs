//! Operations in flight. Each queue takes effect in order, one operation at a time.
use std::{collections::VecDeque, io, path::PathBuf, sync::Arc, task::Waker, time::Duration};

use detcd_node::runtime::host::Open;
use parking_lot::Mutex;

use super::{DiskStats, tree::FileId};

/// Operations on one file.
pub enum FileOp {
    Len,
    Read { offset: u64, len: usize },
    Write { offset: u64, data: Vec<u8>, sync: bool },
    SetLen { len: u64 },
    Allocate { len: u64 },
    Sync,
}

/// Operations on directory entries.
pub enum DirOp {
    CreateDirAll(PathBuf),
    List(PathBuf),
    Open(PathBuf, Open),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    SyncDir(PathBuf),
}

/// The result of an operation.
pub enum Reply {
    Done,
    Bytes(Vec<u8>),
    Length(u64),
    Names(Vec<String>),
    Opened(FileId, HandleId),
}

/// Identifies one open file of one process. Ids are never reused.
pub type HandleId = u64;

/// The slot in which the caller of an operation waits for the result.
#[derive(Clone, Default)]
pub struct Completion(Arc<Mutex<CompletionState>>);

#[derive(Default)]
pub struct CompletionState {
    pub reply: Option<io::Result<Reply>>,
    pub waker: Option<Waker>,
    /// The time at which the operation takes effect. This can change while the operation is queued.
    pub due: Duration,
    /// The time at which a timer is set to wake `waker`.
    pub timer_at: Option<Duration>,
    /// Whether the caller has dropped the operation.
    pub abandoned: bool,
}

impl Completion {
    pub fn completed(reply: io::Result<Reply>) -> Completion {
        let completion = Completion::default();
        completion.0.lock().reply = Some(reply);
        completion
    }

    pub fn with<R>(&self, f: impl FnOnce(&mut CompletionState) -> R) -> R {
        f(&mut self.0.lock())
    }
}

pub struct Job<W> {
    pub op: W,
    pub completion: Completion,
    /// The time at which the operation takes effect.
    pub due: Duration,
    called: Duration,
    cost: Duration,
    /// Whether a stall of the disk delays this kind of operation.
    stalls: bool,
    /// Whether a stall has delayed this operation.
    stalled: bool,
}

/// The duration of an operation.
#[derive(Clone, Copy)]
pub struct Cost {
    pub duration: Duration,
    /// The end of the current stall. `None` for operations that stalls do not delay.
    pub stalled_until: Option<Duration>,
}

/// Operations take effect one at a time, in the order of their calls.
pub struct Queue<W> {
    jobs: VecDeque<Job<W>>,
    /// The time at which the last operation takes effect.
    idle_at: Duration,
}

impl<W> Default for Queue<W> {
    fn default() -> Queue<W> {
        Queue { jobs: VecDeque::new(), idle_at: Duration::ZERO }
    }
}

impl<W> Queue<W> {
    pub fn push(&mut self, op: W, now: Duration, cost: Cost, stats: &mut DiskStats) -> Completion {
        let unstalled = self.idle_at.max(now) + cost.duration;
        let due = unstalled.max(cost.stalled_until.unwrap_or_default());
        let completion = Completion::default();
        completion.with(|completion| completion.due = due);
        let (stalls, stalled) = (cost.stalled_until.is_some(), due > unstalled);
        self.jobs.push_back(Job {
            op,
            completion: completion.clone(),
            called: now,
            cost: cost.duration,
            due,
            stalls,
            stalled,
        });
        self.idle_at = due;
        stats.stalled_ops += u64::from(stalled);
        completion
    }

    pub fn pop_due(&mut self, now: Duration) -> Option<Job<W>> {
        self.jobs.pop_front_if(|job| job.due <= now)
    }

    pub fn idle_at(&self) -> Duration {
        self.idle_at
    }

    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Removes and returns all operations, in order.
    pub fn take(&mut self) -> VecDeque<Job<W>> {
        self.idle_at = Duration::ZERO;
        std::mem::take(&mut self.jobs)
    }

    /// Computes new times for all operations and wakes their callers, because a stall has begun, changed or ended.
    pub fn reschedule(&mut self, stalled_until: Duration, stats: &mut DiskStats) {
        self.idle_at = Duration::ZERO;
        for job in &mut self.jobs {
            let unstalled = self.idle_at.max(job.called) + job.cost;
            job.due = if job.stalls { unstalled.max(stalled_until) } else { unstalled };
            stats.stalled_ops += u64::from(job.due > unstalled && !job.stalled);
            job.stalled |= job.due > unstalled;
            self.idle_at = job.due;
            job.completion.with(|completion| {
                completion.due = job.due;
                if let Some(waker) = &completion.waker {
                    waker.wake_by_ref();
                }
            });
        }
    }
}
