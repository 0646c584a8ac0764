//! Notices that a file has changed.
use std::{fs, os::unix::fs::MetadataExt, path::Path};

/// A file's inode number, length and modification time (seconds and nanoseconds). The stamp changes when the file is
/// replaced or written. `None` if there is no file.
pub type Stamp = Option<(u64, u64, i64, i64)>;

pub fn stamp(path: &Path) -> Stamp {
    let file = fs::metadata(path).ok()?;
    Some((file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
}
