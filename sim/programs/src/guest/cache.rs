//! Keeps what runs have shown between commands, for as long as the files are the same on which the runs have depended.
//!
//! The cache only saves time. So every error counts as a missing entry, and the folder can be deleted at any time.
use std::{
    collections::BTreeMap,
    env,
    fs::{self, File},
    io::{self, Read, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::LazyLock,
    time::{Duration, UNIX_EPOCH},
};

use detcd_guest::{cache_folder, cpu_features, hash_file};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_128;

/// A time before the first run of this process.
static BEGUN: LazyLock<Duration> = LazyLock::new(|| UNIX_EPOCH.elapsed().unwrap_or_default());

/// An entry of the cache. Other processes that open it wait until this is dropped.
pub struct Entry(File);

#[derive(Serialize, Deserialize)]
struct Stored<T> {
    files: BTreeMap<PathBuf, Version>,
    value: T,
}

/// The state of a file. Both parts are `None` if it is missing.
#[derive(Serialize, Deserialize)]
struct Version {
    hash: Option<String>,
    /// The inode, the size and the time of the last change. If these are the same, the file need not be read.
    stamp: Option<(u64, u64, i64, i64)>,
}

fn stamp(path: &Path) -> Option<(u64, u64, i64, i64)> {
    fs::symlink_metadata(path).ok().map(|it| (it.ino(), it.size(), it.ctime(), it.ctime_nsec()))
}

fn hash(path: &Path) -> Option<String> {
    hash_file(path).ok().map(|hash| format!("{hash:032x}"))
}

impl Entry {
    /// Returns the path of the entry with this key, in `folder` or else in this part of the user's cache.
    pub fn path(folder: Option<PathBuf>, part: &str, key: &str) -> Option<PathBuf> {
        LazyLock::force(&BEGUN);
        // Relative paths and the names of programs are looked up by these.
        let place = (env::current_dir().ok(), ["PATH", "KUBEBUILDER_ASSETS"].map(env::var_os), cpu_features());
        let name = format!("{:032x}", xxh3_128(format!("{key}{place:?}").as_bytes()));
        Some(folder.or_else(|| Some(cache_folder()?.join(part)))?.join(name))
    }

    pub fn open(path: &Path) -> Option<Entry> {
        fs::create_dir_all(path.parent()?).ok()?;
        let file = File::options().create(true).read(true).append(true).open(path).ok()?;
        file.lock().ok().map(|()| Entry(file))
    }

    /// Returns the value, unless one of its files has changed.
    pub fn read<T: DeserializeOwned>(&mut self) -> Option<T> {
        let mut text = String::new();
        self.0.read_to_string(&mut text).ok()?;
        let Stored { files, value } = serde_json::from_str(&text).ok()?;
        let own = env::current_exe().ok()?;
        let is_same =
            |(path, version): (&PathBuf, &Version)| stamp(path) == version.stamp || hash(path) == version.hash;
        (files.contains_key(&own) && files.iter().all(is_same)).then_some(value)
    }

    /// Replaces the value. It depends on these files, and on the simulator's own.
    pub fn write(&mut self, files: impl IntoIterator<Item = PathBuf>, value: &impl Serialize) {
        let version = |path: PathBuf| (path.clone(), Version { stamp: stamp(&path), hash: hash(&path) });
        let stored = Stored { files: files.into_iter().chain(env::current_exe()).map(version).collect(), value };
        // The runs may have used the old contents of a file that was rebuilt meanwhile.
        let is_new = |(path, version): (&PathBuf, &Version)| {
            let changed = version.stamp.map(|(.., seconds, ns)| Duration::new(seconds as u64, ns as u32));
            path.is_file() && changed >= Some(*BEGUN)
        };
        if stored.files.iter().any(is_new) {
            return;
        }
        let mut write = || -> io::Result<()> {
            self.0.set_len(0)?;
            self.0.write_all(&serde_json::to_vec(&stored)?)
        };
        let _ = write(); // A file that is cut off fails to parse.
    }
}
