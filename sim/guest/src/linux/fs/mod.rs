//! The files of a machine: a copy-on-write view of the host's files, or of those of a container image.
//!
//! Directories, owners and times exist only here, so they are the same in every run. The contents of a regular file are
//! a real file, which a process can map or execute. It is the host's file until the guest opens it for writing, and
//! from then on a memory file without a name. So a guest never changes the host, and a run leaves nothing behind.
//!
//! `inode` is a file of any type, and `contents` has the bytes of a regular one. `directory` finds, adds and removes
//! names, and `resolve` follows paths. `layout` creates the files that a machine has in place of the host's, and
//! `mounts` lists its file systems. `shadow` knows which bytes of a file are durable, and `names` which names are.
//! `durability` decides what a sync and the passing of time save, and `power` undoes the rest. `volumes` has the
//! files that containers mount.
mod contents;
mod directory;
mod durability;
mod inode;
mod layout;
mod mounts;
mod names;
mod power;
#[cfg(test)]
mod real_states;
mod resolve;
mod shadow;
mod volumes;

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use detcd_disk::{Journal, Sequence};
use parking_lot::Mutex;

pub use self::{
    contents::{Contents, DISK_BYTES, memory_file},
    directory::{Entry, disk_path, join},
    durability::BegunSync,
    inode::{Credentials, Device, EXECUTE, Ids, Inode, Kind, READ, Status, Time, WRITE},
    layout::Volumes,
    mounts::Mount,
    resolve::{Follow, Generated, Generator, Resolver},
    shadow::{SyncScope, data_within},
    volumes::{OutsideEvent, Volume},
};
use self::{
    durability::Commits,
    names::NameChange,
    volumes::{Attached, Bind},
};
use super::clock::TimeFormat;
use crate::{Account, FileSystem, HostFiles, Image, Installation};

/// The files of one machine. Clones refer to the same files.
#[derive(Clone)]
pub struct Disk {
    pub(super) root: Arc<Inode>,
    /// The machine's user, who owns the host's files.
    pub(super) owner: Account,
    pub(super) image: Option<Arc<Image>>,
    /// The first working directory.
    pub(super) directory: PathBuf,
    /// The timestamp that is reported for all host directories, because their real timestamps change too often.
    installed: Time,
    seed: u64,
    /// The host's temporary files that have already been exposed to the guest. Each is exposed only once, so that it
    /// does not reappear after the guest removes it.
    exposed: Arc<Mutex<BTreeSet<PathBuf>>>,
    host_files: HostFiles,
    inodes: Arc<AtomicU64>,
    used_bytes: Arc<AtomicU64>,
    installation: Arc<Installation>,
    journal: Arc<Mutex<Journal<NameChange>>>,
    file_system: FileSystem,
    /// Orders the changes of all files and names.
    sequence: Sequence,
    commits: Arc<Mutex<Commits>>,
    binds: Arc<[Bind]>,
    attached: Arc<Mutex<Attached>>,
}

impl Disk {
    /// Creates a file that is not yet in any directory.
    pub(super) fn create(&self, kind: Kind, mode: u32, creator: &Credentials, wall_ns: u64) -> Arc<Inode> {
        let time = TimeFormat::Timespec.encode(wall_ns);
        self.add_inode(kind, Status { gid: creator.gid.effective, ..Status::new(mode, creator.uid.effective, time) })
    }

    fn add_inode(&self, kind: Kind, status: Status) -> Arc<Inode> {
        Inode::new(self.inodes.fetch_add(1, Relaxed), kind, status)
    }

    pub(super) fn free_bytes(&self) -> u64 {
        // The journal keeps removed files. Like ext4, the disk commits it before it reports that there is no space.
        if self.used_bytes.load(Relaxed) >= DISK_BYTES {
            self.commit_until(self.sequence.now());
        }
        DISK_BYTES.saturating_sub(self.used_bytes.load(Relaxed))
    }
}
