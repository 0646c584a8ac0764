//! Free space on a disk.
//!
//! Written and reserved blocks occupy space. Holes do not, so a file that `set_len` extends occupies no more than
//! before. A removed file occupies its blocks until it is closed. A new directory entry takes no space, but needs a
//! free block to succeed.
//!
//! After a power loss files may occupy more than the capacity, because removes were undone. Then writes fail until
//! enough space is free.
use std::{collections::BTreeSet, io, ops::Range};

use detcd_disk::{BLOCK, units};

use crate::disk::{SimDisk, state::DiskState, tree::FileId};

impl DiskState {
    /// The space that files occupy, in bytes. A file counts if it has a name or is open.
    pub fn used(&self) -> u64 {
        let named: BTreeSet<FileId> = self.tree.walk().into_iter().map(|(_, file)| file).collect();
        let there = self.files.iter().filter(|(file, inode)| inode.handles > 0 || named.contains(file));
        there.map(|(_, inode)| inode.content.allocated().count() * BLOCK).sum()
    }

    /// The capacity in bytes, including the limits of faults. `None` means unlimited.
    fn effective_capacity(&self) -> Option<u64> {
        self.capacity.into_iter().chain(self.faults.limit()).min()
    }

    /// The free space that the file system reports. A fault's limit is like a quota, which this figure ignores.
    pub fn reported_free(&self) -> Option<u64> {
        Some(self.capacity?.saturating_sub(self.used()))
    }

    fn free_blocks(&self) -> u64 {
        self.effective_capacity().map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used()) / BLOCK)
    }

    /// Returns how many bytes of `range`, counted from its start, can be written before the disk is full.
    pub fn fitting_bytes(&self, file: FileId, range: Range<u64>) -> u64 {
        let allocated = self.content(file).allocated();
        let blocks = units(&range, BLOCK);
        if self.effective_capacity().is_none() || allocated.missing(blocks.clone()) == 0 {
            return range.end - range.start;
        }
        let mut free = self.free_blocks();
        for block in blocks {
            if !allocated.contains(block) {
                if free == 0 {
                    return (block * BLOCK).saturating_sub(range.start);
                }
                free -= 1;
            }
        }
        range.end - range.start
    }

    /// Returns ENOSPC if there is no space for a new directory entry.
    pub fn check_entry_space(&mut self) -> io::Result<()> {
        if self.free_blocks() > 0 {
            return Ok(());
        }
        Err(self.no_space())
    }

    pub fn no_space(&mut self) -> io::Error {
        self.stats.full_ops += 1;
        self.faults.count_full();
        io::Error::from_raw_os_error(libc::ENOSPC)
    }
}

impl SimDisk {
    /// Sets the capacity in bytes. `None` means unlimited.
    pub fn set_capacity(&self, capacity: Option<u64>) {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.capacity = capacity;
        });
    }

    /// The space that files occupy, in bytes.
    pub fn used(&self) -> u64 {
        self.0.with(|state, now| {
            state.complete_due(now);
            state.used()
        })
    }
}
