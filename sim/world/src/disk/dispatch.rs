//! Starts operations, chooses a random duration for each, and completes those that are due.
use std::time::Duration;

use detcd_node::runtime::host::Open;

use super::{
    DiskEvent,
    queue::{Completion, Cost, DirOp, FileOp, Job, Reply},
    state::{DiskState, normalize},
    tree::FileId,
};

impl DiskState {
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
                let path = normalize(path);
                let duration = self.draw_sync_duration(&path);
                self.events.push(DiskEvent::SyncCalled { path });
                duration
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
                let sync = if *sync { self.draw_file_sync_duration(file) } else { Duration::ZERO };
                self.cost(true, write + sync)
            }
            FileOp::SetLen { .. } | FileOp::Allocate { .. } => {
                let cost = self.timing.write.draw(&mut self.rng);
                self.cost(true, cost)
            }
            FileOp::Sync => {
                let cost = self.draw_file_sync_duration(file);
                self.cost(true, cost)
            }
        }
    }

    /// Returns the cost of an operation. `changes` says whether it changes the medium, in which case stalls delay it.
    fn cost(&self, changes: bool, duration: Duration) -> Cost {
        Cost { duration, stalled_until: changes.then_some(self.faults.stalled_until) }
    }

    fn draw_file_sync_duration(&mut self, file: FileId) -> Duration {
        let path = self.files[&file].path.clone();
        self.draw_sync_duration(&path)
    }

    fn draw_sync_duration(&mut self, path: &str) -> Duration {
        let drawn = self.timing.sync.draw(&mut self.rng);
        self.stats.slowed_syncs += u64::from(self.faults.slow.iter().any(|slow| slow.paths.contain(path)));
        self.faults.sync_time(path, drawn)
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

    pub fn stall(&mut self, until: Duration, now: Duration) {
        self.complete_due(now);
        self.faults.stalled_until = until;
        self.dir_queue.reschedule(until, &mut self.stats);
        self.files.values_mut().for_each(|inode| inode.queue.reschedule(until, &mut self.stats));
    }

    /// Returns the time at which the last operation in flight takes effect.
    pub fn idle_at(&self) -> Duration {
        self.files.values().map(|inode| inode.queue.idle_at()).fold(self.dir_queue.idle_at(), Duration::max)
    }
}
