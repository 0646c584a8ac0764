//! Decides the fate of the operations in flight when a process is killed or a machine loses power.
//!
//! Both kinds of failure can cause torn writes. A kill keeps the first pages of a write. A power loss keeps any of the
//! unsynced sectors: see `Content::lose_power`.
use std::{collections::VecDeque, mem, time::Duration};

use crate::{
    disk::{
        BLOCK, DiskEvent,
        queue::{FileOp, Job},
        state::{DiskState, process_dead},
        tree::FileId,
    },
    seed::Rng,
};

/// The unit in which the kernel copies written data into the page cache, in bytes.
const PAGE: u64 = 4 << 10;

impl DiskState {
    pub fn kill(&mut self, now: Duration, rng: &mut impl Rng) {
        self.complete_due(now);
        self.stats.kills += 1;
        let torn = self.end_process(|in_flight| (rng.next_u64() % (in_flight as u64 + 1)) as usize);
        torn.into_iter().for_each(|(file, op)| self.tear(file, op, rng));
        self.free_unreachable();
        self.events.push(DiskEvent::ProcessKilled);
    }

    /// Applies a write during which the process was killed. The kernel has copied only some of its first pages.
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

    pub fn power_loss(&mut self, now: Duration, rng: &mut impl Rng) {
        self.complete_due(now);
        // Writes in flight become unsynced writes. A sync in flight needs no special handling, because the power loss
        // below keeps a random part of the unsynced data anyway, and that covers whatever the sync may have written.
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

    /// Finishes a power loss that destroyed this many sectors and directory entries.
    pub fn power_lost(&mut self, sectors: u64, entries: u64) {
        self.free_unreachable();
        self.update_paths();
        self.crash.resolve();
        self.stats.power_losses += 1;
        self.stats.entries_lost += entries;
        self.stats.sectors_lost += sectors;
        self.events.push(DiskEvent::PowerLost { sectors, entries });
    }

    /// Ends the process and releases its locks. `done` is called with the length of each queue, and returns how many of
    /// the queued operations still take effect. None is acknowledged. Returns each file's first operation that did not
    /// take effect.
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

/// Completes the job with a "process is dead" error, and returns its operation.
fn fail<W>(job: Job<W>) -> W {
    job.completion.with(|completion| {
        completion.reply = Some(Err(process_dead()));
        if let Some(waker) = mem::take(&mut completion.waker) {
            waker.wake();
        }
    });
    job.op
}
