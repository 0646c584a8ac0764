//! Crash points: a power loss right before or right after a chosen step of the disk, with a chosen outcome. They let a
//! test try every possible crash of a process in turn.
//!
//! A step is an operation that changes the medium: a write, a resize, an allocation, a sync, a create, a rename, a
//! remove. Each disk numbers its steps from 1, in the order in which they take effect. Steps that fail count too, and a
//! `write_sync` counts as two. Operations that take effect while their process ends are not steps.
//!
//! At a crash point the process ends, its operations in flight have no effect, and the step itself is not acknowledged.
//! The page cache is still there, so that the caller can choose the outcome:
//! - [`SimDisk::pending`] lists what is not durable.
//! - [`SimDisk::image_after_loss`] returns the disk that a given power loss would leave.
//! - [`SimDisk::lose_power_keeping`] and [`SimDisk::power_loss`] perform a power loss.
//! - [`SimDisk::crash_process_only`] keeps everything, because only the process has died.
//!
//! If the caller chooses nothing before the next process starts, everything that is not durable is lost.
//!
//! A mask describes the outcome of a power loss. Bit `i` is set if item `i` of the list from `pending` is kept. Bit 63
//! stands for item 63 and all later items. A sector that is kept has all of its pending writes. Its earlier versions
//! need no bits, because they are outcomes of earlier crash points.
use std::{collections::BTreeMap, fmt, io, sync::Arc};

use detcd_disk::{Content, SECTOR};

use super::image::Image;
use crate::disk::{
    DiskEvent, SimDisk, StepKind,
    armed::CrashPoint,
    state::{DiskState, process_dead},
    tree::Tree,
};

/// An item that is not durable yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unsynced {
    /// A change of a directory entry. A create has no `from`, a remove has no `to`, and a rename has both.
    Entry { from: Option<Arc<str>>, to: Option<Arc<str>> },
    /// The length and the reserved space of a file. If the length is lost, so are the sectors beyond the durable
    /// length.
    Length { path: Arc<str>, from: u64, to: u64 },
    /// The bytes of one sector.
    Sector { path: Arc<str>, offset: u64 },
}

impl fmt::Display for Unsynced {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unsynced::Entry { from: Some(from), to: Some(to) } => write!(f, "the rename of {from} to {to} is not"),
            Unsynced::Entry { from: Some(removed), to: None } => write!(f, "the removal of {removed} is not"),
            Unsynced::Entry { from: None, to } => write!(f, "the name {} is not", to.as_deref().unwrap_or_default()),
            Unsynced::Length { path, to, .. } => write!(f, "the length {to} of {path} is not"),
            Unsynced::Sector { path, offset } => write!(f, "the {SECTOR} bytes at {offset} of {path} are not"),
        }
    }
}

impl SimDisk {
    /// The number of steps so far.
    pub fn steps(&self) -> u64 {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.crash.steps
        })
    }

    /// Sets a crash point right before or right after step number `step`, replacing any earlier crash point. `callback`
    /// runs after the crash, and may use the disk.
    pub fn crash_at(&self, step: u64, before: bool, callback: impl FnOnce() + Send + 'static) {
        self.0.with(|state, now| {
            state.complete_due(now);
            let steps = state.crash.steps;
            assert!(step > steps, "crash point {step} is in the past: the disk has done {steps} steps");
            state.crash.next = Some(CrashPoint { step, before, callback: Box::new(callback) });
        });
    }

    /// Lists everything that is not durable. The directory entries come first, in the order of their changes. Then come
    /// the length and the sectors of each file, in the order in which the files were created.
    pub fn pending(&self) -> Vec<Unsynced> {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.pending()
        })
    }

    /// Returns the first unsynced item (a new name, a length or a sector) of any file whose path matches.
    pub fn first_unsynced(&self, path: impl Fn(&str) -> bool) -> Option<Unsynced> {
        self.0.with(|state, now| {
            state.complete_due(now);
            if !state.has_pending() {
                return None;
            }
            state.pending().into_iter().find(|unsynced| match unsynced {
                Unsynced::Entry { to, .. } => to.as_deref().is_some_and(&path),
                Unsynced::Length { path: of, .. } | Unsynced::Sector { path: of, .. } => path(of),
            })
        })
    }

    /// Performs a power loss that keeps the items of `pending` that the mask selects. A directory entry is still lost
    /// if an entry that it depends on is lost.
    pub fn lose_power_keeping(&self, mask: u64) {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.lose_power_keeping(mask);
        });
    }

    /// Chooses the outcome in which only the process has died at the crash point. The machine keeps everything that is
    /// pending.
    pub fn crash_process_only(&self) {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.crash_process_only();
        });
    }

    /// Returns an image of the disk as `lose_power_keeping` would leave it with this mask.
    pub fn image_after_loss(&self, mask: u64) -> Image {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.image_after_loss(mask)
        })
    }
}

impl DiskState {
    /// Performs one step, unless there is a crash point right before it. Returns an error at a crash point.
    pub fn step<R>(&mut self, kind: StepKind, work: impl FnOnce(&mut DiskState) -> io::Result<R>) -> io::Result<R> {
        if self.process_ending {
            return work(self);
        }
        self.crash.steps += 1;
        if self.crash.is_due(true) {
            self.crash_now(kind);
            return Err(process_dead());
        }
        let result = work(self);
        if self.crash.is_due(false) {
            self.crash_now(kind);
            return Err(process_dead());
        }
        result
    }

    fn crash_now(&mut self, kind: StepKind) {
        let CrashPoint { step, before, callback } = self.crash.next.take().expect("only called at a crash point");
        self.end_process(|_| 0);
        self.crash.unresolved = true;
        self.stats.crashes += 1;
        self.events.push(DiskEvent::Crashed { step, before, kind });
        self.crash_callbacks.push(callback);
    }

    /// Called when a process starts. If no outcome was chosen for the last crash point, everything that was not durable
    /// is lost.
    pub fn resolve_crash(&mut self) {
        if self.crash.unresolved {
            self.lose_power_keeping(0);
        }
    }

    fn has_pending(&self) -> bool {
        self.tree.has_pending() || self.files.values().any(|inode| inode.content.has_pending())
    }

    fn pending(&mut self) -> Vec<Unsynced> {
        let named = self.tree.files();
        let shared = |path: Option<String>| path.map(Arc::from);
        let entries = self.tree.pending().into_iter();
        let mut all: Vec<_> =
            entries.map(|(from, to)| Unsynced::Entry { from: shared(from), to: shared(to) }).collect();
        for inode in self.files.iter().filter(|(file, _)| named.contains(file)).map(|(_, inode)| inode) {
            let (content, path) = (&inode.content, &inode.path);
            let from = content.durable().len();
            all.extend(content.pending_len().map(|to| Unsynced::Length { path: path.clone(), from, to }));
            let sectors = content.pending_sectors().into_iter();
            all.extend(sectors.map(|sector| Unsynced::Sector { path: path.clone(), offset: sector * SECTOR }));
        }
        all
    }

    fn lose_power_keeping(&mut self, mask: u64) {
        self.end_process(|_| 0);
        let contents = self.files.values_mut().map(|inode| &mut inode.content);
        let (sectors, entries) = lose(&mut self.tree, contents, mask);
        self.power_lost(sectors, entries);
    }

    fn crash_process_only(&mut self) {
        self.end_process(|_| 0);
        self.crash.resolve();
        self.stats.kills += 1;
        self.events.push(DiskEvent::ProcessKilled);
    }

    fn image_after_loss(&mut self, mask: u64) -> Image {
        let (mut tree, named) = (self.tree.clone(), self.tree.files());
        let files = self.files.iter().filter(|(file, _)| named.contains(file));
        let mut contents: BTreeMap<_, _> = files.map(|(file, inode)| (*file, inode.content.clone())).collect();
        lose(&mut tree, contents.values_mut(), mask);
        Image::new(&tree, |file| &contents[&file])
    }
}

/// Keeps the items that the mask selects, in the order of [`DiskState::pending`]. Returns the numbers of lost sectors
/// and entries.
fn lose<'a>(tree: &mut Tree, contents: impl Iterator<Item = &'a mut Content>, mask: u64) -> (u64, u64) {
    let mut item = 0;
    let mut keep = || {
        let kept = mask >> item & 1 == 1;
        item = (item + 1).min(63);
        kept
    };
    let entries = tree.lose_power_keeping(&mut keep);
    let sectors = contents.map(|content| content.lose_power_keeping(&mut keep)).sum();
    (sectors, entries)
}
