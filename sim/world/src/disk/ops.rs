//! The operations of the file system: what each does when it takes effect.
use std::{io, path::Path};

use detcd_disk::{BLOCK, SECTOR, sectors, units};
use detcd_node::runtime::host::Open;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    DiskEvent, IoKind, StepKind,
    faults::operations::unreadable,
    queue::{DirOp, FileOp, HandleId, Reply},
    state::{DiskState, Inode, normalize},
    tree::FileId,
};
use crate::seed::Rng;

impl DiskState {
    pub fn run_file_op(&mut self, file: FileId, op: FileOp) -> io::Result<Reply> {
        match op {
            FileOp::Len => return Ok(Reply::Length(self.content(file).len())),
            FileOp::Read { offset, len } => return self.read(file, offset, len).map(Reply::Bytes),
            FileOp::Write { offset, data, sync } => {
                self.step(StepKind::Write, |state| state.write(file, offset, data))?;
                if sync {
                    self.step(StepKind::Sync, |state| state.sync(file))?;
                }
            }
            FileOp::SetLen { len } => self.step(StepKind::SetLen, |state| state.set_len(file, len))?,
            FileOp::Allocate { len } => self.step(StepKind::Allocate, |state| state.allocate(file, len))?,
            FileOp::Sync => self.step(StepKind::Sync, |state| state.sync(file))?,
        }
        Ok(Reply::Done)
    }

    pub fn run_dir_op(&mut self, op: DirOp) -> io::Result<Reply> {
        match op {
            DirOp::List(path) => {
                self.check(IoKind::Entry, &[&normalize(&path)])?;
                return Ok(Reply::Names(self.tree.list(&path)?));
            }
            DirOp::Open(path, how) => {
                if how != Open::Create {
                    self.check(IoKind::Entry, &[&normalize(&path)])?;
                    let file = self.tree.file(&path)?;
                    return self.open(file, how);
                }
                let file = self.step(StepKind::Create, |state| state.create(&path))?;
                return self.open(file, how);
            }
            DirOp::SyncDir(path) => self.step(StepKind::SyncDir, |state| state.sync_dir(&path))?,
            DirOp::CreateDirAll(path) => self.step(StepKind::CreateDir, |state| state.create_dir_all(&path))?,
            DirOp::Rename(from, to) => self.step(StepKind::Rename, |state| state.rename(&from, &to))?,
            DirOp::Remove(path) => self.step(StepKind::Remove, |state| {
                state.check(IoKind::Entry, &[&normalize(&path)])?;
                state.tree.remove(&path)?;
                state.events.push(DiskEvent::Removed { path: normalize(&path) });
                Ok(())
            })?,
        }
        Ok(Reply::Done)
    }

    pub fn read(&mut self, file: FileId, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        self.check(IoKind::Read, &[&self.path(file)])?;
        let content = self.content(file);
        if content.is_broken(offset..offset.saturating_add(len as u64)) {
            self.stats.broken_ops += 1;
            return Err(unreadable());
        }
        let bytes = content.read(offset, len);
        self.stats.reads += 1;
        self.stats.bytes_read += bytes.len() as u64;
        Ok(bytes)
    }

    fn write(&mut self, file: FileId, offset: u64, data: Vec<u8>) -> io::Result<()> {
        let range = offset..offset + data.len() as u64;
        let fitting = self.fitting_bytes(file, range.clone());
        if let Err(error) = self.check(IoKind::Write, &[&self.path(file)]) {
            self.write_part(file, offset, data, fitting);
            return Err(error);
        }
        // If a write does not cover a whole sector, the disk has to read the rest of the sector first.
        let content = self.content(file);
        let around = [range.start / SECTOR * SECTOR..range.start, range.end..range.end.next_multiple_of(SECTOR)];
        if !data.is_empty() && around.into_iter().any(|kept| content.is_broken(kept)) {
            self.stats.broken_ops += 1;
            return Err(unreadable());
        }
        if fitting < data.len() as u64 {
            self.write_part(file, offset, data, fitting);
            return Err(self.no_space());
        }
        if !self.misdirect(file, offset, &data) {
            self.stats.writes += 1;
            self.stats.bytes_written += data.len() as u64;
            self.apply_write(file, offset, data);
        }
        Ok(())
    }

    /// Applies the part of a failed write that still takes effect: a random number of its first sectors, limited to the
    /// `fitting` bytes for which there is space.
    fn write_part(&mut self, file: FileId, offset: u64, mut data: Vec<u8>, fitting: u64) {
        let ends = sectors(offset, &data).map(|(_, at, part)| at - offset + part.len() as u64);
        let ends: Vec<u64> = [0].into_iter().chain(ends.filter(|end| *end <= fitting)).collect();
        data.truncate(ends[(self.fault_rng.next_u64() % ends.len() as u64) as usize] as usize);
        if !data.is_empty() {
            self.stats.bytes_written += data.len() as u64;
            self.apply_write(file, offset, data);
        }
    }

    /// Writes bytes into the page cache.
    pub fn apply_write(&mut self, file: FileId, offset: u64, data: Vec<u8>) {
        let (path, len, hash) = (self.path(file), data.len() as u64, xxh3_64(&data));
        self.events.push(DiskEvent::Written { path, offset, len, hash });
        self.inode(file).content.write(offset, data);
    }

    fn set_len(&mut self, file: FileId, len: u64) -> io::Result<()> {
        self.check(IoKind::Write, &[&self.path(file)])?;
        self.events.push(DiskEvent::Resized { path: self.path(file), len });
        self.inode(file).content.set_len(len);
        Ok(())
    }

    fn allocate(&mut self, file: FileId, len: u64) -> io::Result<()> {
        self.check(IoKind::Write, &[&self.path(file)])?;
        if self.fitting_bytes(file, 0..len) < len {
            return Err(self.no_space());
        }
        self.events.push(DiskEvent::Resized { path: self.path(file), len });
        self.inode(file).content.resize(len, units(&(0..len), BLOCK));
        Ok(())
    }

    fn sync(&mut self, file: FileId) -> io::Result<()> {
        let path = self.path(file);
        if let Err(error) = self.check(IoKind::Sync, &[&path]) {
            let dropped = self.inode(file).content.mark_clean();
            self.stats.sectors_dropped += dropped;
            self.events.push(DiskEvent::SyncFailed { path });
            return Err(error);
        }
        if self.faults.ignores_sync(&path) {
            self.stats.ignored_syncs += 1;
        } else {
            self.inode(file).content.sync();
        }
        self.stats.syncs += 1;
        self.events.push(DiskEvent::Synced { path });
        Ok(())
    }

    fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        let dir = self.tree.dir(path)?;
        if let Err(error) = self.check(IoKind::Sync, &[&normalize(path)]) {
            self.tree.mark_clean(dir);
            self.events.push(DiskEvent::SyncFailed { path: normalize(path) });
            return Err(error);
        }
        let ignored = self.faults.ignores_sync(&normalize(path));
        self.tree.sync_dir(path, !ignored)?;
        self.stats.ignored_syncs += u64::from(ignored);
        self.stats.syncs += 1;
        self.events.push(DiskEvent::DirSynced { path: normalize(path) });
        self.free_unreachable();
        Ok(())
    }

    fn create_dir_all(&mut self, path: &Path) -> io::Result<()> {
        self.check(IoKind::Entry, &[&normalize(path)])?;
        if self.tree.dir(path).is_err() {
            self.check_entry_space()?;
        }
        self.tree.create_dir_all(path)?;
        self.events.push(DiskEvent::DirsCreated { path: normalize(path) });
        Ok(())
    }

    fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.check(IoKind::Entry, &[&normalize(from), &normalize(to)])?;
        match self.tree.rename(from, to)? {
            Some(file) => self.inode(file).path = normalize(to),
            None => self.update_paths(),
        }
        self.events.push(DiskEvent::Renamed { from: normalize(from), to: normalize(to) });
        Ok(())
    }

    fn create(&mut self, path: &Path) -> io::Result<FileId> {
        self.check(IoKind::Entry, &[&normalize(path)])?;
        if self.tree.file(path).is_err() {
            self.check_entry_space()?;
        }
        self.tree.create(path, self.last_file + 1)?;
        self.last_file += 1;
        self.files.insert(self.last_file, Inode { path: normalize(path), ..Inode::default() });
        self.events.push(DiskEvent::Created { path: normalize(path) });
        Ok(self.last_file)
    }

    fn open(&mut self, file: FileId, how: Open) -> io::Result<Reply> {
        self.last_handle += 1;
        let handle = self.last_handle;
        let inode = self.inode(file);
        if how != Open::Read {
            if inode.lock.is_some() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            inode.lock = Some(handle);
        }
        inode.handles += 1;
        Ok(Reply::Opened(file, handle))
    }

    pub fn close(&mut self, file: FileId, handle: HandleId) {
        let inode = self.inode(file);
        inode.handles -= 1;
        inode.lock.take_if(|holder| *holder == handle);
        if inode.handles == 0 {
            self.free_unreachable();
        }
    }
}
