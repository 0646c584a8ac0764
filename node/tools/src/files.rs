//! Creates files and directories so that a crash or an error leaves the old state or the new one.
use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::Write,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use crate::error::{Error, Result};

pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name: std::ffi::OsString = path.components().collect::<PathBuf>().into();
    name.push(suffix);
    name.into()
}

/// A new file that only its owner can read, because it has the cluster's secrets.
pub fn create(path: &Path) -> Result<File> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.map_err(|error| Error::file("open", path, &error))
}

/// The same, in place of one that a crash has left.
pub fn create_temporary(path: &Path) -> Result<File> {
    // If there is one and it stays, the next step says so.
    let _ = fs::remove_file(path);
    create(path)
}

/// The content is durable when this returns.
pub fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    let mut file = create(path)?;
    file.write_all(bytes).and_then(|()| file.sync_all()).map_err(|error| Error::file("write", path, &error))
}

/// Creates the directories above it too. Returns the topmost one that it has created.
pub fn create_directory(path: &Path) -> Result<Option<PathBuf>> {
    let missing: Vec<_> = path.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| Error::file("mkdir", path, &error))?;
    missing.iter().try_for_each(|created| sync_parent(created))?;
    Ok(missing.last().map(PathBuf::from))
}

/// The new name is durable when this returns.
pub fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(|error| Error::file(&format!("rename {} to", from.display()), to, &error))?;
    sync_parent(to)
}

/// Makes the name of a file or a directory durable.
pub fn sync_parent(path: &Path) -> Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(parent).and_then(|parent| parent.sync_all()).map_err(|error| Error::file("sync", parent, &error))
}
