//! A file of any type, and who may access it. See `inode(7)`.
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Weak, atomic::AtomicU64},
};

use parking_lot::{Mutex, MutexGuard};

use super::contents::Contents;
use crate::{
    Account, Output,
    linux::{
        abi::{Answer, Errno, ensure},
        clock::TimeFormat,
    },
};

pub const READ: u32 = 4;
pub const WRITE: u32 = 2;
pub const EXECUTE: u32 = 1;

/// Seconds and nanoseconds since the Unix epoch.
pub type Time = [i64; 2];

pub struct Inode {
    pub number: u64,
    pub kind: Kind,
    pub status: Mutex<Status>,
    /// The extended attributes (see `xattr(7)`).
    pub attributes: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
    pub failed_syncs: AtomicU64,
    /// Each directory and name that the file has, oldest first. A removed file keeps its last ones.
    pub(super) places: Mutex<Vec<(Weak<Inode>, Vec<u8>)>>,
    pub(super) mount_point: Mutex<Option<MountPoint>>,
}

/// The place of a volume in the container that has last run with it.
pub(super) struct MountPoint {
    pub place: (Weak<Inode>, Vec<u8>),
    /// Keeps the directories above that place alive, so that a power loss can still name the volume's files.
    pub _root: Arc<Inode>,
}

pub enum Kind {
    Regular(Contents),
    Directory(Mutex<Directory>),
    /// A symbolic link. A link such as `/proc/self/fd/3` leads straight to `file`, and `target` is only shown.
    Link {
        target: Vec<u8>,
        file: Option<Arc<Inode>>,
    },
    Device(Device),
    /// A file in `/proc` or `/sys`, whose text is generated when it is read.
    Generated,
    /// A pipe, a socket or another object that exists only while the machine runs.
    Object,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Device {
    Null,
    Zero,
    Full,
    Random,
    /// `/dev/tty`, which cannot be opened, because no process has a controlling terminal.
    Terminal,
    Output(Output),
    /// A device that is not simulated.
    Unknown,
}

#[derive(Default)]
pub struct Directory {
    /// The entries that are known so far. `None` hides a file of the host that the guest has removed.
    pub(super) entries: BTreeMap<Vec<u8>, Option<Arc<Inode>>>,
    pub(super) source: Source,
}

/// Where a directory looks for entries that it has not loaded yet.
#[derive(Default)]
pub enum Source {
    #[default]
    None,
    Host(PathBuf),
    /// This directory of the machine's image.
    Image(PathBuf),
    /// The simulated kernel generates the entries, as in `/proc`. Generated directories are not stored in the tree, so
    /// each one must keep its parent alive.
    Generated {
        _parent: Option<Arc<Inode>>,
    },
}

#[derive(Debug, Clone, Copy)]
pub struct Status {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The number of directory entries that name the file.
    pub links: u32,
    pub accessed: Time,
    pub modified: Time,
    pub changed: Time,
}

/// The user and the groups of a process. See `credentials(7)`.
#[derive(Debug, Clone)]
pub struct Credentials {
    pub uid: Ids,
    pub gid: Ids,
    pub groups: Vec<u32>,
    /// Whether root has given up its capabilities, until it executes another program.
    pub has_dropped_capabilities: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Ids {
    pub real: u32,
    pub effective: u32,
    pub saved: u32,
}

impl Status {
    pub fn new(mode: u32, owner: u32, time: Time) -> Status {
        Status { mode, uid: owner, gid: owner, links: 0, accessed: time, modified: time, changed: time }
    }
}

impl Credentials {
    pub fn of(account: &Account) -> Credentials {
        let [uid, gid] = [account.uid, account.gid].map(|id| Ids { real: id, effective: id, saved: id });
        Credentials { uid, gid, groups: Vec::new(), has_dropped_capabilities: false }
    }

    pub fn is_root(&self) -> bool {
        self.uid.effective == 0 && !self.has_dropped_capabilities
    }

    pub fn is_in_group(&self, gid: u32) -> bool {
        self.gid.effective == gid || self.groups.contains(&gid)
    }

    pub fn owns(&self, inode: &Inode) -> bool {
        self.is_root() || self.uid.effective == inode.status().uid
    }

    /// Fails with `EACCES` unless the permissions of the file allow this access. See `path_resolution(7)`.
    pub fn may(&self, access: u32, inode: &Inode) -> Answer<()> {
        let Status { mode, uid, gid, .. } = inode.status();
        let allowed = if self.is_root() {
            READ | WRITE | u32::from(inode.is_directory() || mode & 0o111 != 0)
        } else if self.uid.effective == uid {
            mode >> 6
        } else if self.is_in_group(gid) {
            mode >> 3
        } else {
            mode
        };
        ensure(access & !allowed == 0, libc::EACCES)
    }
}

impl Inode {
    pub(super) fn new(number: u64, kind: Kind, status: Status) -> Arc<Inode> {
        Arc::new(Inode {
            number,
            kind,
            status: Mutex::new(status),
            attributes: Mutex::default(),
            failed_syncs: 0.into(),
            places: Mutex::default(),
            mount_point: Mutex::default(),
        })
    }

    pub fn status(&self) -> Status {
        *self.status.lock()
    }

    /// Returns the type, such as `S_IFREG`.
    pub fn file_type(&self) -> u32 {
        self.status().mode & libc::S_IFMT
    }

    pub fn is_directory(&self) -> bool {
        matches!(self.kind, Kind::Directory(_))
    }

    pub(super) fn directory(&self) -> Answer<MutexGuard<'_, Directory>> {
        if let Kind::Directory(directory) = &self.kind { Ok(directory.lock()) } else { Err(Errno(libc::ENOTDIR)) }
    }

    pub fn contents(&self) -> Option<&Contents> {
        if let Kind::Regular(contents) = &self.kind { Some(contents) } else { None }
    }

    /// Returns `st_nlink`. A directory of the host or an image has 1, so its subdirectories are not counted.
    pub fn link_count(&self) -> u32 {
        let names = self.status().links;
        match self.directory().as_deref() {
            Ok(Directory { entries, source: Source::None, .. }) if names > 0 => {
                2 + entries.values().flatten().filter(|inode| inode.is_directory()).count() as u32
            }
            _ if matches!(self.kind, Kind::Object | Kind::Device(_)) => names.max(1),
            _ => names,
        }
    }

    pub fn size(&self) -> u64 {
        match &self.kind {
            Kind::Regular(contents) => contents.size(),
            Kind::Directory(_) => 4096,
            Kind::Link { target, .. } => target.len() as u64,
            Kind::Device(_) | Kind::Generated | Kind::Object => 0,
        }
    }

    /// Records that the contents have changed.
    pub fn touch(&self, wall_ns: u64) {
        let mut status = self.status.lock();
        status.modified = TimeFormat::Timespec.encode(wall_ns);
        status.changed = status.modified;
        drop(status);
        if let Some(contents) = self.contents().filter(|contents| contents.is_own()) {
            contents.with_shadow(|shadow| shadow.touch(wall_ns));
        }
    }
}
