//! Reads how much the kernel has written to a block device.
//!
//! The figure `write_bytes` of a process would be easier to attribute, but it is far too high for a log: it counts a
//! whole folio of the page cache each time that one byte in it changes.
use std::{fs, os::unix::fs::MetadataExt, path::Path};

use crate::Failure;

const SECTOR_BYTES: u64 = 512;
/// The position of the written sectors among the numbers in a device's file `stat`.
const WRITTEN_FIELD: usize = 6;

/// Returns the bytes that all processes have written to the device on which `dir` lies.
pub fn written_bytes(dir: &Path) -> Result<u64, Failure> {
    let read = || {
        let device = fs::metadata(dir).ok()?.dev();
        let path = format!("/sys/dev/block/{}:{}/stat", libc::major(device), libc::minor(device));
        fs::read_to_string(path).ok()?.split_whitespace().nth(WRITTEN_FIELD)?.parse::<u64>().ok()
    };
    read().map(|sectors| sectors * SECTOR_BYTES).ok_or_else(|| {
        Failure::Run(format!("cannot find the block device of {}; give a --dir on ext4 or XFS", dir.display()))
    })
}
