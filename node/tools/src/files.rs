//! Creates files and directories atomically: after a crash or an error, either the old state or the new one is on disk.
use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::Write,
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

use crate::error::{Error, Result};

/// The grace period that a process has between creating a `.part` file and locking it. An empty, unlocked `.part` file
/// counts as abandoned only after this time.
const LOCK_TIME: Duration = Duration::from_secs(10);

pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name: std::ffi::OsString = path.components().collect::<PathBuf>().into();
    name.push(suffix);
    name.into()
}

/// Creates a file that only its owner can read, because it will contain the cluster's secrets.
pub fn create(path: &Path) -> Result<File> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.map_err(|error| Error::file("open", path, &error))
}

/// Like [`create`], but replaces a file that a crash has left.
pub fn create_temporary(path: &Path) -> Result<File> {
    // Ignore a failure to remove the file. If it still exists, `create` reports the error.
    let _ = fs::remove_file(path);
    create(path)
}

/// A file that is being written. It is named `NAME.PID.part`, because two jobs may write the same name at once.
/// Dropping the `Part` removes the file, unless the file has been renamed.
pub struct Part {
    /// The open file. It is locked, which tells other processes that it is in use and was not left by a killed process.
    pub file: File,
    pub path: PathBuf,
}

impl Part {
    /// Creates the temporary `.part` file for the final path `whole`. Also removes `.part` files for the same path that
    /// killed processes have left behind.
    pub fn create(whole: &Path) -> Result<Part> {
        remove_left_parts(whole);
        // Start at the process id and take the first free number, because processes in different containers may have
        // the same id.
        let mut paths = (std::process::id()..).map(|number| with_suffix(whole, &format!(".{number}.part")));
        let path = paths.find(|path| !path.exists()).expect("a directory has not all numbers");
        let file = create(&path)?;
        // Ignore a failure to lock. On a file system without locks, no other process removes this part file anyway.
        let _ = file.lock();
        Ok(Part { file, path })
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        // Compare inodes, because another job may have taken the name after this file was renamed.
        let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        if fs::metadata(&self.path).map(id).ok() == self.file.metadata().map(id).ok() {
            let _ = fs::remove_file(&self.path); // If this fails, the next job removes the file.
        }
    }
}

fn remove_left_parts(whole: &Path) {
    let name = whole.file_name().unwrap_or_default().as_encoded_bytes();
    for entry in fs::read_dir(parent_of(whole)).into_iter().flatten().flatten() {
        let own = entry.file_name();
        let number =
            own.as_encoded_bytes().strip_prefix(name).and_then(|rest| rest.strip_prefix(b".")?.strip_suffix(b".part"));
        let is_part = number.is_some_and(|number| !number.is_empty() && number.iter().all(u8::is_ascii_digit));
        // Keep a part file that is empty and new, because its creator may be about to lock it. A file with content was
        // locked before its first byte was written.
        let is_begun = |metadata: fs::Metadata| {
            metadata.len() > 0 || metadata.modified().is_ok_and(|at| at.elapsed().is_ok_and(|age| age > LOCK_TIME))
        };
        if is_part
            && entry.metadata().is_ok_and(|metadata| metadata.is_file() && is_begun(metadata))
            && File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok())
        {
            let _ = fs::remove_file(entry.path()); // This may fail, because the file may belong to another user.
        }
    }
}

/// Writes a new file, whose content is durable when this returns.
pub fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    let mut file = create(path)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(|error| Error::file("write", path, &error))
}

/// Creates a directory and its missing parents. Returns the topmost one that it created.
pub fn create_directory(path: &Path) -> Result<Option<PathBuf>> {
    let missing: Vec<_> = path.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| Error::file("mkdir", path, &error))?;
    missing.iter().try_for_each(|created| sync_parent(created))?;
    Ok(missing.last().map(PathBuf::from))
}

/// Renames a file. The new name is durable when this returns.
pub fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(|error| Error::file(&format!("rename {} to", from.display()), to, &error))?;
    sync_parent(to)
}

fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Syncs the parent directory of `path`, so that the directory entry for `path` is durable.
pub fn sync_parent(path: &Path) -> Result<()> {
    let parent = parent_of(path);
    File::open(parent).and_then(|parent| parent.sync_all()).map_err(|error| Error::file("sync", parent, &error))
}
