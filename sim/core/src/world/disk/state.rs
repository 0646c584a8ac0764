//! The whole state of a disk: starts and completes operations, and handles the end of a process and of a machine.
use std::{
    collections::{BTreeMap, VecDeque},
    io, mem,
    path::{Component, Path},
    sync::Arc,
    time::Duration,
};

use detcd_node::runtime::host::Open;

use super::{
    DiskEvent, DiskStats, DiskTiming,
    content::Content,
    crash::Crash,
    faults::Faults,
    medium::durable_file::BLOCK,
    misdirected::Misdirections,
    ops::{DirOp, FileOp},
    queue::{Completion, Cost, HandleId, Job, Queue, Reply},
    tree::{FileId, Tree},
};
use crate::world::seed::{ChaCha8Rng, Rng, Seed};

/// The kernel copies written data into the page cache in units of this, in bytes.
const PAGE: u64 = 4 << 10;

#[derive(Default)]
pub struct Inode {
    pub content: Content,
    pub queue: Queue<FileOp>,
    /// The file's current path, or the last one if it was removed.
    pub path: Arc<str>,
    pub handles: u64,
    pub lock: Option<HandleId>,
}

pub struct DiskState {
    /// Grows when a process ends. Handles with another epoch belong to a dead process.
    pub epoch: u64,
    pub timing: DiskTiming,
    pub faults: Faults,
    pub misdirected: Misdirections,
    pub crash: Crash,
    /// In bytes. None is unlimited.
    pub capacity: Option<u64>,
    pub stats: DiskStats,
    pub tree: Tree,
    pub files: BTreeMap<FileId, Inode>,
    /// Events that are not yet reported to the observer.
    pub events: Vec<DiskEvent>,
    /// Called after the events are reported.
    pub crash_callbacks: Vec<Box<dyn FnOnce() + Send>>,
    /// The time at which the current operation takes effect.
    pub effect_time: Duration,
    /// The process is ending. Its last operations take effect, but are not acknowledged.
    pub process_ending: bool,
    pub last_file: FileId,
    pub last_handle: HandleId,
    /// Decides how much of a failed write is done.
    pub fault_rng: ChaCha8Rng,
    dir_queue: Queue<DirOp>,
    rng: ChaCha8Rng,
}

impl DiskState {
    pub fn new(timing: DiskTiming, seed: Seed) -> DiskState {
        DiskState {
            epoch: 0,
            timing,
            faults: Faults::default(),
            misdirected: Misdirections::default(),
            crash: Crash::default(),
            capacity: None,
            stats: DiskStats::default(),
            tree: Tree::new(),
            files: BTreeMap::new(),
            events: Vec::new(),
            crash_callbacks: Vec::new(),
            effect_time: Duration::ZERO,
            process_ending: false,
            last_file: 0,
            last_handle: 0,
            fault_rng: seed.child("disk faults", 0).rng(),
            dir_queue: Queue::default(),
            rng: seed.child("disk latency", 0).rng(),
        }
    }

    pub fn content(&self, file: FileId) -> &Content {
        &self.files[&file].content
    }

    pub fn inode(&mut self, file: FileId) -> &mut Inode {
        self.files.get_mut(&file).expect("a file with a name exists")
    }

    pub fn path(&self, file: FileId) -> Arc<str> {
        self.files[&file].path.clone()
    }

    /// Updates the path of every file, after a directory was renamed.
    pub fn update_paths(&mut self) {
        for (path, file) in self.tree.walk() {
            self.inode(file).path = path.into();
        }
    }

    pub fn memory_bytes(&self) -> u64 {
        self.files.values().map(|inode| inode.content.memory_bytes()).sum()
    }

    pub fn submit_file_op(&mut self, file: FileId, op: FileOp, now: Duration) -> Completion {
        let cost = self.file_op_cost(file, &op);
        let inode = self.files.get_mut(&file).expect("an open file exists");
        if let FileOp::Sync | FileOp::Write { sync: true, .. } = op {
            self.events.push(DiskEvent::SyncCalled { path: inode.path.clone() });
        }
        let completion = inode.queue.push(op, now, cost, &mut self.stats);
        self.complete_due_file_ops(file, now);
        completion
    }

    pub fn submit_dir_op(&mut self, op: DirOp, now: Duration) -> Completion {
        let changes = !matches!(op, DirOp::List(_) | DirOp::Open(_, Open::Read | Open::Write));
        let cost = match &op {
            DirOp::SyncDir(path) => {
                self.events.push(DiskEvent::SyncCalled { path: normalize(path) });
                self.draw_sync_duration()
            }
            _ => self.timing.entry.draw(&mut self.rng),
        };
        let cost = self.cost(changes, cost);
        let completion = self.dir_queue.push(op, now, cost, &mut self.stats);
        self.complete_due_dir_ops(now);
        completion
    }

    fn file_op_cost(&mut self, file: FileId, op: &FileOp) -> Cost {
        let bytes_per_us = u64::from(self.timing.bytes_per_us.max(1));
        let transfer = |bytes: u64| Duration::from_nanos(bytes * 1_000 / bytes_per_us);
        match op {
            FileOp::Len => self.cost(false, Duration::ZERO),
            FileOp::Read { len, .. } => {
                let bytes = self.content(file).len().min(*len as u64);
                let seek = self.timing.read.draw(&mut self.rng);
                self.cost(false, seek + transfer(bytes))
            }
            FileOp::Write { data, sync, .. } => {
                let write = self.timing.write.draw(&mut self.rng) + transfer(data.len() as u64);
                let sync = if *sync { self.draw_sync_duration() } else { Duration::ZERO };
                self.cost(true, write + sync)
            }
            FileOp::SetLen { .. } | FileOp::Allocate { .. } => {
                let cost = self.timing.write.draw(&mut self.rng);
                self.cost(true, cost)
            }
            FileOp::Sync => {
                let cost = self.draw_sync_duration();
                self.cost(true, cost)
            }
        }
    }

    /// Stalls delay only operations that change the medium.
    fn cost(&self, changes: bool, duration: Duration) -> Cost {
        Cost { duration, stalled_until: changes.then_some(self.faults.stalled_until) }
    }

    fn draw_sync_duration(&mut self) -> Duration {
        let drawn = self.timing.sync.draw(&mut self.rng);
        self.faults.sync_time(drawn, &mut self.stats)
    }

    /// Completes the operations on a file that are due.
    pub fn complete_due_file_ops(&mut self, file: FileId, now: Duration) {
        while let Some(job) = self.files.get_mut(&file).and_then(|inode| inode.queue.pop_due(now)) {
            self.finish_file_op(file, job);
        }
    }

    pub fn complete_due_dir_ops(&mut self, now: Duration) {
        while let Some(job) = self.dir_queue.pop_due(now) {
            self.finish_dir_op(job);
        }
    }

    pub fn complete_due(&mut self, now: Duration) {
        self.complete_due_dir_ops(now);
        for file in Vec::from_iter(self.files.keys().copied()) {
            self.complete_due_file_ops(file, now);
        }
    }

    fn finish_file_op(&mut self, file: FileId, job: Job<FileOp>) {
        self.effect_time = job.due;
        let reply = self.run_file_op(file, job.op);
        job.completion.with(|completion| completion.reply = Some(reply));
    }

    fn finish_dir_op(&mut self, job: Job<DirOp>) {
        self.effect_time = job.due;
        let reply = self.run_dir_op(job.op);
        let unclaimed = job.completion.with(|completion| match reply {
            Ok(Reply::Opened(file, handle)) if completion.abandoned => Some((file, handle)),
            reply => {
                completion.reply = Some(reply);
                None
            }
        });
        if let Some((file, handle)) = unclaimed {
            self.close(file, handle);
        }
    }

    /// Forgets the files that have neither a name nor a handle.
    pub fn free_unreachable(&mut self) {
        let named = self.tree.files();
        self.files.retain(|file, inode| inode.handles > 0 || !inode.queue.is_empty() || named.contains(file));
    }

    pub fn stall(&mut self, until: Duration, now: Duration) {
        self.complete_due(now);
        self.faults.stalled_until = until;
        self.dir_queue.reschedule(until, &mut self.stats);
        self.files.values_mut().for_each(|inode| inode.queue.reschedule(until, &mut self.stats));
    }

    pub fn kill(&mut self, now: Duration, rng: &mut impl Rng) {
        self.complete_due(now);
        self.stats.kills += 1;
        let torn = self.end_process(|in_flight| (rng.next_u64() % (in_flight as u64 + 1)) as usize);
        torn.into_iter().for_each(|(file, op)| self.tear(file, op, rng));
        self.free_unreachable();
        self.events.push(DiskEvent::ProcessKilled);
    }

    /// A write during which the process was killed. The kernel has copied some of its first pages.
    fn tear(&mut self, file: FileId, op: FileOp, rng: &mut impl Rng) {
        let FileOp::Write { offset, mut data, .. } = op else { return };
        let borders = (offset + data.len().max(1) as u64 - 1) / PAGE - offset / PAGE;
        let kept = rng.next_u64() % (borders + 1);
        let end = if kept == 0 { 0 } else { (offset / PAGE + kept) * PAGE - offset };
        data.truncate(end.min(self.fitting_bytes(file, offset..offset + end)) as usize);
        if !data.is_empty() {
            self.apply_write(file, offset, data);
        }
    }

    /// Drops clean pages of random files from the page cache. The next read takes them from the medium.
    pub fn evict(&mut self, rng: &mut impl Rng) {
        for inode in self.files.values_mut().filter(|inode| inode.content.is_clean()) {
            if rng.next_u64() >> 63 == 1 {
                inode.content.evict();
                self.stats.evictions += 1;
            }
        }
    }

    pub fn power_loss(&mut self, now: Duration, rng: &mut impl Rng) {
        self.complete_due(now);
        // Writes in flight count as not synced. A sync in flight needs no treatment: the data that the power loss keeps
        // below may be what the sync has written.
        for file in Vec::from_iter(self.files.keys().copied()) {
            let jobs = self.inode(file).queue.take();
            self.stats.aborted_ops += jobs.len() as u64;
            jobs.into_iter().for_each(|job| self.apply_in_flight(file, fail(job)));
        }
        self.end_process(|in_flight| (rng.next_u64() % (in_flight as u64 + 1)) as usize);
        let entries = self.tree.lose_power(rng);
        self.free_unreachable();
        let sectors = self.files.values_mut().map(|inode| inode.content.lose_power(rng)).sum();
        self.power_lost(sectors, entries);
    }

    fn apply_in_flight(&mut self, file: FileId, op: FileOp) {
        match op {
            FileOp::Write { offset, mut data, .. } => {
                data.truncate(self.fitting_bytes(file, offset..offset + data.len() as u64) as usize);
                self.apply_write(file, offset, data);
            }
            FileOp::SetLen { len } => self.inode(file).content.set_len(len),
            FileOp::Allocate { len } if self.fitting_bytes(file, 0..len) < len => {}
            FileOp::Allocate { len } => self.inode(file).content.resize(len, 0..len.div_ceil(BLOCK)),
            FileOp::Len | FileOp::Read { .. } | FileOp::Sync => {}
        }
    }

    /// Finishes a power loss that took this many sectors and directory entries.
    pub fn power_lost(&mut self, sectors: u64, entries: u64) {
        self.free_unreachable();
        self.update_paths();
        self.crash.resolve();
        self.stats.power_losses += 1;
        self.stats.entries_lost += entries;
        self.stats.sectors_lost += sectors;
        self.events.push(DiskEvent::PowerLost { sectors, entries });
    }

    /// When the last operation in flight takes effect.
    pub fn idle_at(&self) -> Duration {
        self.files.values().map(|inode| inode.queue.idle_at()).fold(self.dir_queue.idle_at(), Duration::max)
    }

    /// Ends the process. For each queue, `done` gets the number of operations in flight and returns how many of them
    /// still take effect. None is acknowledged, and all locks are released. Returns the first operation of each file
    /// that does not take effect.
    pub fn end_process(&mut self, mut done: impl FnMut(usize) -> usize) -> Vec<(FileId, FileOp)> {
        let mut cut_off = Vec::new();
        self.epoch += 1;
        self.process_ending = true;
        let mut jobs = self.dir_queue.take();
        let rest = jobs.split_off(done(jobs.len()));
        self.stats.aborted_ops += (jobs.len() + rest.len()) as u64;
        jobs.into_iter().for_each(|job| drop(self.run_dir_op(fail(job))));
        rest.into_iter().for_each(|job| drop(fail(job)));
        for file in Vec::from_iter(self.files.keys().copied()) {
            let inode = self.files.get_mut(&file).expect("files are freed only below");
            let mut jobs = inode.queue.take();
            let rest = if jobs.is_empty() { VecDeque::new() } else { jobs.split_off(done(jobs.len())) };
            self.stats.aborted_ops += (jobs.len() + rest.len()) as u64;
            jobs.into_iter().for_each(|job| drop(self.run_file_op(file, fail(job))));
            let mut rest = rest.into_iter().map(fail);
            cut_off.extend(rest.next().map(|op| (file, op)));
            rest.for_each(drop);
        }
        for inode in self.files.values_mut() {
            inode.handles = 0;
            inode.lock = None;
        }
        self.process_ending = false;
        self.free_unreachable();
        cut_off.retain(|(file, _)| self.files.contains_key(file));
        cut_off
    }
}

/// Returns an error to the caller of the operation.
fn fail<W>(job: Job<W>) -> W {
    job.completion.with(|completion| {
        completion.reply = Some(Err(process_dead()));
        if let Some(waker) = mem::take(&mut completion.waker) {
            waker.wake();
        }
    });
    job.op
}

pub fn process_dead() -> io::Error {
    io::Error::other("the process that opened this is dead")
}

/// The absolute form of a path, as observers and faults get it.
pub fn normalize(path: &Path) -> Arc<str> {
    let mut absolute = String::new();
    for part in path.components().filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir)) {
        absolute.push('/');
        absolute.push_str(&part.as_os_str().to_string_lossy());
    }
    if absolute.is_empty() { "/".into() } else { absolute.into() }
}
