//! Deliberately injected bugs that the crash exploration must find. Each makes the disk ignore some syncs or reorder
//! operations.
//!
//! For a member's files, this has the same effect as a bug in its storage code.
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use detcd_node::runtime::host::{BoxFuture, Disk, File, Open};
use parking_lot::Mutex;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskBug {
    /// Never syncs this directory.
    NoDirSync(&'static str),
    /// Never syncs certain files. The first field is their directory, and the second is the suffix that their name has
    /// when they are opened. With the suffix `.wal`, the disk also has no space for new segments, because a new segment
    /// is opened under a temporary name and so would escape the bug.
    NoSync(&'static str, &'static str),
    /// Renames the files of a snapshot only after the next sync of the WAL, which is the sync of the snapshot record.
    LateRename,
    /// The disk has no space for new segments. Unlike the other variants, this is not a bug.
    NoSpaceForSegment,
    /// Never truncates the tail of the WAL. There is no space for new segments either.
    NoTruncate,
    /// Removes old WAL segments as soon as the snapshot file has its final name, before the snapshot record is durable.
    EarlySegmentRemoval,
}

impl DiskBug {
    fn allows_new_segments(self) -> bool {
        !matches!(self, DiskBug::NoSpaceForSegment | DiskBug::NoTruncate | DiskBug::NoSync("wal", ".wal"))
    }
}

pub struct BuggyDisk {
    disk: Arc<dyn Disk>,
    bug: DiskBug,
    /// Renames that are not done yet, as source and destination.
    delayed_renames: Arc<Mutex<Vec<(PathBuf, PathBuf)>>>,
}

impl BuggyDisk {
    pub fn new(disk: Arc<dyn Disk>, bug: DiskBug) -> BuggyDisk {
        BuggyDisk { disk, bug, delayed_renames: Arc::default() }
    }

    /// Removes all segments but the last.
    async fn remove_old_segments(&self, dir: &Path) -> io::Result<()> {
        let names = self.disk.list(dir).await?;
        let segments: Vec<_> = names.iter().filter(|name| name.ends_with(".wal")).collect();
        for name in &segments[..segments.len() - 1] {
            self.disk.remove(&dir.join(name)).await?;
        }
        Ok(())
    }
}

impl Disk for BuggyDisk {
    fn create_dir_all<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.disk.create_dir_all(dir)
    }

    fn list<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.disk.list(dir)
    }

    fn open<'a>(&'a self, path: &'a Path, how: Open) -> BoxFuture<'a, io::Result<Arc<dyn File>>> {
        Box::pin(async move {
            let file = self.disk.open(path, how).await?;
            let (disk, bug, delayed_renames) = (self.disk.clone(), self.bug, self.delayed_renames.clone());
            Ok(Arc::new(BuggyFile { file, disk, bug, delayed_renames, path: path.to_owned() }) as Arc<dyn File>)
        })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        let is_snapshot = to.parent().is_some_and(|dir| dir.ends_with("snap"));
        if self.bug == DiskBug::LateRename && is_snapshot {
            self.delayed_renames.lock().push((from.to_owned(), to.to_owned()));
            return Box::pin(async { Ok(()) });
        }
        Box::pin(async move {
            self.disk.rename(from, to).await?;
            if self.bug == DiskBug::EarlySegmentRemoval && to.ends_with("snap/db") {
                self.remove_old_segments(Path::new("/var/data/member/wal")).await?;
            }
            Ok(())
        })
    }

    fn remove<'a>(&'a self, path: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        self.disk.remove(path)
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, io::Result<()>> {
        match self.bug {
            DiskBug::NoDirSync(name) if dir.ends_with(name) => Box::pin(async { Ok(()) }),
            _ => self.disk.sync_dir(dir),
        }
    }
}

struct BuggyFile {
    file: Arc<dyn File>,
    path: PathBuf,
    disk: Arc<dyn Disk>,
    bug: DiskBug,
    delayed_renames: Arc<Mutex<Vec<(PathBuf, PathBuf)>>>,
}

impl BuggyFile {
    fn syncs(&self) -> bool {
        let DiskBug::NoSync(dir, end) = self.bug else { return true };
        !(self.path.parent().is_some_and(|parent| parent.ends_with(dir)) && self.path.to_string_lossy().ends_with(end))
    }
}

impl File for BuggyFile {
    fn len(&self) -> BoxFuture<'_, io::Result<u64>> {
        self.file.len()
    }

    fn read_at(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Vec<u8>>> {
        self.file.read_at(offset, len)
    }

    fn read_now(&self, offset: u64, len: usize, out: &mut Vec<u8>) -> io::Result<()> {
        self.file.read_now(offset, len, out)
    }

    fn write_at(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        self.file.write_at(offset, data)
    }

    fn set_len(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        if self.bug == DiskBug::NoTruncate {
            return Box::pin(async { Ok(()) });
        }
        self.file.set_len(len)
    }

    fn allocate(&self, len: u64) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let is_new = self.path.extension().is_some_and(|extension| extension == "tmp");
            let dir = self.path.parent().filter(|dir| dir.ends_with("wal") && is_new);
            if let Some(dir) = dir.filter(|_| !self.bug.allows_new_segments())
                && self.disk.list(dir).await?.iter().any(|name| name.ends_with(".wal"))
            {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.file.allocate(len).await
        })
    }

    fn sync(&self) -> BoxFuture<'_, io::Result<()>> {
        if self.syncs() { self.file.sync() } else { Box::pin(async { Ok(()) }) }
    }

    fn write_sync(&self, offset: u64, data: Vec<u8>) -> BoxFuture<'_, io::Result<()>> {
        if !self.syncs() {
            return self.file.write_at(offset, data);
        }
        Box::pin(async move {
            self.file.write_sync(offset, data).await?;
            let delayed_renames = std::mem::take(&mut *self.delayed_renames.lock());
            for (from, to) in delayed_renames {
                self.disk.rename(&from, &to).await?;
            }
            Ok(())
        })
    }
}
