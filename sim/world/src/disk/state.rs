//! The whole state of a disk: its files, their names, the operations in flight and the armed faults.
use std::{
    collections::BTreeMap,
    io,
    path::{Component, Path},
    sync::Arc,
    time::Duration,
};

use detcd_disk::Content;

use super::{
    DiskEvent, DiskStats, DiskTiming,
    armed::{Crash, Faults, Misdirections},
    queue::{DirOp, FileOp, HandleId, Queue},
    tree::{FileId, Tree},
};
use crate::seed::{ChaCha8Rng, Rng, Seed};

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
    /// A counter that grows when a process ends. Handles with another epoch belong to a dead process.
    pub epoch: u64,
    pub timing: DiskTiming,
    pub faults: Faults,
    pub misdirected: Misdirections,
    pub crash: Crash,
    /// The capacity in bytes. `None` means unlimited.
    pub capacity: Option<u64>,
    pub stats: DiskStats,
    pub tree: Tree,
    pub files: BTreeMap<FileId, Inode>,
    /// Events that are not yet reported to the observer.
    pub events: Vec<DiskEvent>,
    /// The callbacks of a crash point, which are called after the events are reported.
    pub crash_callbacks: Vec<Box<dyn FnOnce() + Send>>,
    /// The time at which the current operation takes effect.
    pub effect_time: Duration,
    /// Whether the process is ending. Its last operations then take effect, but are not acknowledged.
    pub process_ending: bool,
    pub last_file: FileId,
    pub last_handle: HandleId,
    /// The random generator that decides how much of a failed write takes effect.
    pub fault_rng: ChaCha8Rng,
    pub dir_queue: Queue<DirOp>,
    pub rng: ChaCha8Rng,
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

    /// Forgets the files that have neither a name nor a handle.
    pub fn free_unreachable(&mut self) {
        let named = self.tree.files();
        self.files.retain(|file, inode| inode.handles > 0 || !inode.queue.is_empty() || named.contains(file));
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
