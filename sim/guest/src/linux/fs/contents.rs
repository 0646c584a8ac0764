//! The bytes of a regular file. Every change that a system call makes to them passes through here.
use std::{
    ffi::CString,
    fs, io,
    os::{
        fd::{AsRawFd, FromRawFd},
        unix::fs::{FileExt, MetadataExt},
    },
    path::PathBuf,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

use super::Disk;
use crate::linux::abi::{Answer, Refused};

/// The size of a machine's disk. It bounds the host's memory that a guest can fill by writing.
pub const DISK_BYTES: u64 = 4 << 30;
/// The longest name that `memfd_create(2)` accepts.
const NAME_BYTES_MAX: usize = 249;

pub struct Contents {
    backing: Mutex<Backing>,
    /// This file's share of `disk_bytes`. It is the number of bytes written to the file, capped at the file's size.
    own_bytes: AtomicU64,
    disk_bytes: Arc<AtomicU64>,
}

enum Backing {
    /// The contents are still in the host's file, because the guest has not opened it for writing. `open` is the handle
    /// to that file, and lives as long as a descriptor refers to it.
    Host {
        path: PathBuf,
        open: Weak<fs::File>,
    },
    Memory {
        file: Arc<fs::File>,
        size: u64,
    },
}

/// Creates a real file that is in no directory. Its name appears in the memory map of a process that maps it.
pub fn memory_file(name: &[u8]) -> io::Result<fs::File> {
    let name = CString::new(&name[..name.len().min(NAME_BYTES_MAX)])?;
    // SAFETY: the name ends with a zero, and nothing else owns the new descriptor.
    unsafe {
        match libc::memfd_create(name.as_ptr(), libc::MFD_CLOEXEC) {
            -1 => Err(io::Error::last_os_error()),
            fd => Ok(fs::File::from_raw_fd(fd)),
        }
    }
}

impl Contents {
    pub fn empty(disk: &Disk, path: &[u8]) -> io::Result<Contents> {
        Ok(Contents::new(disk, Backing::Memory { file: Arc::new(memory_file(path)?), size: 0 }))
    }

    pub(super) fn of_host(disk: &Disk, path: PathBuf) -> Contents {
        Contents::new(disk, Backing::Host { path, open: Weak::new() })
    }

    fn new(disk: &Disk, backing: Backing) -> Contents {
        Contents { backing: Mutex::new(backing), own_bytes: AtomicU64::new(0), disk_bytes: disk.used_bytes.clone() }
    }

    /// Returns the real file. The host's file is read-only, and is closed when no caller holds it any more.
    pub fn real(&self) -> io::Result<Arc<fs::File>> {
        match &mut *self.backing.lock() {
            Backing::Memory { file, .. } => Ok(file.clone()),
            Backing::Host { path, open } => {
                let file = open.upgrade().map_or_else(|| fs::File::open(path).map(Arc::new), Ok)?;
                *open = Arc::downgrade(&file);
                Ok(file)
            }
        }
    }

    /// Switches from the host's file to an in-memory copy of its first `kept` bytes. Call this before any change.
    pub fn make_writable(&self, name: &[u8], kept: u64) -> io::Result<()> {
        let mut backing = self.backing.lock();
        if let Backing::Host { path, .. } = &*backing {
            let mut file = memory_file(name)?;
            let size =
                if kept == 0 { 0 } else { io::copy(&mut io::Read::take(fs::File::open(path)?, kept), &mut file)? };
            *backing = Backing::Memory { file: Arc::new(file), size };
        }
        Ok(())
    }

    /// Returns a real file that the host can execute. A host file without execute permission is copied first, because a
    /// guest's `chmod` does not reach the host.
    pub fn executable(&self, name: &[u8]) -> io::Result<Arc<fs::File>> {
        if self.real()?.metadata()?.mode() & 0o111 == 0 {
            self.make_writable(name, u64::MAX)?;
        }
        self.real()
    }

    /// Returns the path of the host's file, unless the guest has its own copy.
    pub fn host_path(&self) -> Option<PathBuf> {
        if let Backing::Host { path, .. } = &*self.backing.lock() { Some(path.clone()) } else { None }
    }

    pub fn size(&self) -> u64 {
        match &*self.backing.lock() {
            Backing::Memory { size, .. } => *size,
            Backing::Host { path, .. } => fs::metadata(path).map_or(0, |metadata| metadata.len()),
        }
    }

    pub fn read(&self, offset: u64, len: usize) -> Answer<Vec<u8>> {
        let mut bytes = vec![0; len];
        let len = self.real()?.read_at(&mut bytes, offset)?;
        bytes.truncate(len);
        Ok(bytes)
    }

    pub fn write(&self, offset: u64, bytes: &[u8]) -> Answer<()> {
        if self.disk_bytes.load(Relaxed) >= DISK_BYTES {
            return Err(Refused(libc::ENOSPC));
        }
        self.real()?.write_all_at(bytes, offset)?;
        self.resized(self.size().max(offset + bytes.len() as u64), bytes.len() as u64);
        Ok(())
    }

    pub fn set_size(&self, size: u64) -> Answer<()> {
        self.real()?.set_len(size)?;
        self.resized(size, 0);
        Ok(())
    }

    /// Replaces a range by zeros, and keeps the size.
    pub fn punch_hole(&self, offset: i64, len: i64) -> Answer<()> {
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        // SAFETY: the call touches no memory.
        match unsafe { libc::fallocate(self.real()?.as_raw_fd(), mode, offset, len) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error().into()),
        }
    }

    fn resized(&self, new_size: u64, written: u64) {
        if let Backing::Memory { size, .. } = &mut *self.backing.lock() {
            *size = new_size;
        }
        let own_bytes = new_size.min(self.own_bytes.load(Relaxed) + written);
        self.disk_bytes.fetch_add(own_bytes, Relaxed);
        self.disk_bytes.fetch_sub(self.own_bytes.swap(own_bytes, Relaxed), Relaxed);
    }
}

impl Drop for Contents {
    fn drop(&mut self) {
        self.resized(0, 0);
    }
}
