//! Operations on a [`Disk`] that the WAL and the snapshots share, and their errors.
use std::{io, path::Path};

use crate::{
    error::Failure,
    runtime::host::{Disk, File},
};

/// Creates the directory and its missing parents. Each is durable before anything is created in it, because a crash
/// otherwise loses the directory with all that is in it.
pub async fn create_dir(disk: &dyn Disk, dir: &Path) -> Result<(), Failure> {
    let (mut missing, mut lowest) = (Vec::new(), None);
    for ancestor in dir.ancestors().filter(|ancestor| !ancestor.as_os_str().is_empty()) {
        match disk.list(ancestor).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => missing.push(ancestor),
            _ => {
                lowest = Some(ancestor);
                break;
            }
        }
    }
    // Sync the parent of the deepest directory that already exists. An earlier process may have created that directory
    // and been killed before it made it durable.
    if let Some(parent) = lowest.and_then(Path::parent) {
        match disk.sync_dir(parent).await {
            // Without permission to read the parent, this member cannot have created anything in it.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            result => result.map_err(|error| failed("sync", parent, error))?,
        }
    }
    for missing in missing.into_iter().rev() {
        disk.create_dir_all(missing).await.map_err(|error| failed("create", dir, error))?;
        if let Some(parent) = missing.parent()
            && let Err(error) = disk.sync_dir(parent).await
        {
            // Remove the new directory, so that the next start creates it again: a later sync of the parent could
            // succeed without writing its name. Skip this without permission to read the parent, because then no start
            // could sync it anyway.
            if error.kind() != io::ErrorKind::PermissionDenied {
                let _ = disk.remove(missing).await;
            }
            return Err(failed("sync", parent, error));
        }
    }
    disk.create_dir_all(dir).await.map_err(|error| failed("create", dir, error))
}

pub async fn read_whole(file: &dyn File) -> io::Result<Vec<u8>> {
    let length = file.len().await?;
    file.read_at(0, usize::try_from(length).map_err(io::Error::other)?).await
}

pub fn failed(action: &'static str, path: &Path, error: io::Error) -> Failure {
    Failure::Disk { action, path: path.to_owned(), error }
}

pub fn open_failed(path: &Path, error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::WouldBlock => Failure::Locked { path: path.to_owned() },
        _ => failed("open", path, error),
    }
}
