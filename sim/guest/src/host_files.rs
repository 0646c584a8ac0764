//! Collects the files of the host on which a run depends, and hashes them.
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufRead, BufReader},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use xxhash_rust::xxh3::Xxh3;

/// The files and symbolic links that guests have looked up, including those that are missing, and the directories that
/// they have listed. Clones refer to the same set.
#[derive(Clone, Default)]
pub struct HostFiles(Arc<Mutex<BTreeSet<PathBuf>>>);

impl HostFiles {
    pub fn add(&self, path: &Path) {
        self.0.lock().insert(path.to_owned());
    }

    /// Returns the paths in order.
    pub fn paths(&self) -> Vec<PathBuf> {
        self.0.lock().iter().cloned().collect()
    }
}

/// Hashes the permissions, and the bytes of a file, the target of a symbolic link, or the names in a directory.
pub fn hash_file(path: &Path) -> io::Result<u128> {
    hash_with_mode(path, u32::MAX)
}

/// Like [`hash_file`], but only with these bits of the permissions.
pub fn hash_with_mode(path: &Path, mask: u32) -> io::Result<u128> {
    let metadata = fs::symlink_metadata(path)?;
    let mut hasher = Xxh3::new();
    hasher.update(&(metadata.permissions().mode() & mask).to_le_bytes());
    if metadata.is_symlink() {
        hasher.update(fs::read_link(path)?.as_os_str().as_bytes());
    } else if metadata.is_dir() {
        let mut names = fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
        names.sort();
        hasher.update(names.join("/".as_ref()).as_bytes());
    } else if metadata.is_file() {
        let mut file = BufReader::with_capacity(1 << 16, File::open(path)?);
        while let bytes @ [_, ..] = file.fill_buf()? {
            hasher.update(bytes);
            let len = bytes.len();
            file.consume(len);
        }
    }
    Ok(hasher.digest128())
}
