//! Tells whether the inputs of an earlier run are still the same: the simulator, the scenario, and each file of this
//! computer that its programs have used. A commit does not tell that, because git ignores most binaries.
//!
//! A row has only a digest of its inputs. The list of their paths is in a file that is named after the digest, so that
//! all runs with the same inputs share it.
use std::{
    collections::BTreeMap,
    env, fs, io,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use detcd_sim_core::scenario::programs::hash_file;
use xxhash_rust::xxh3::Xxh3;

/// The name of the folder with the lists. It is in the same directory as the result files.
const LISTS: &str = "inputs";

pub struct Inputs {
    lists: PathBuf,
    /// The time at which the sweep began.
    began: SystemTime,
    /// A hash of what all runs depend on: the simulator, and the variable `PATH` in which it looks for programs.
    common: Xxh3,
    /// The hash of each file so far, so that a sweep reads it only once. `None` if the file cannot be read.
    hashes: BTreeMap<String, Option<u128>>,
    /// The answers of [`Inputs::are_unchanged`] so far.
    checked: BTreeMap<String, bool>,
}

impl Inputs {
    /// Opens the lists in a folder of results.
    pub fn open(results: &Path) -> io::Result<Inputs> {
        let mut common = Xxh3::new();
        common.update(&hash_file(&env::current_exe()?)?.to_le_bytes());
        common.update(env::var_os("PATH").unwrap_or_default().as_bytes());
        let lists = results.join(LISTS);
        fs::create_dir_all(&lists)?;
        Ok(Inputs { lists, began: SystemTime::now(), common, hashes: BTreeMap::new(), checked: BTreeMap::new() })
    }

    /// Saves the list of a run's inputs, and returns their digest. That is empty if a file has changed during the
    /// sweep, because it is then unknown which version the run has used.
    pub fn save(&mut self, scenario: &str, mut paths: Vec<String>) -> io::Result<String> {
        // The hash of a symbolic link covers only the name of its target.
        let target = fs::canonicalize(scenario).map(|path| path.display().to_string());
        paths.extend(target.into_iter().chain([scenario.to_owned()]));
        if paths.iter().any(|path| has_changed_since(path, self.began)) {
            return Ok(String::new());
        }
        let digest = self.digest(&paths);
        if !self.are_unchanged(&digest) {
            fs::write(self.lists.join(&digest), serde_json::to_vec(&paths)?)?;
            self.checked.insert(digest.clone(), true);
        }
        Ok(digest)
    }

    /// Returns whether the list with this digest exists, and its files still give the digest.
    pub fn are_unchanged(&mut self, digest: &str) -> bool {
        if let Some(answer) = self.checked.get(digest) {
            return *answer;
        }
        let list = fs::read(self.lists.join(digest)).unwrap_or_default();
        let answer = serde_json::from_slice::<Vec<String>>(&list).is_ok_and(|paths| self.digest(&paths) == digest);
        self.checked.insert(digest.to_owned(), answer);
        answer
    }

    fn digest(&mut self, paths: &[String]) -> String {
        let mut hasher = self.common.clone();
        for path in paths {
            let own = self.hashes.entry(path.clone()).or_insert_with(|| hash_file(path.as_ref()).ok());
            hasher.update(path.as_bytes());
            hasher.update(&own.unwrap_or_default().to_le_bytes());
        }
        format!("{:032x}", hasher.digest128())
    }
}

fn has_changed_since(path: &str, time: SystemTime) -> bool {
    fs::symlink_metadata(path).is_ok_and(|metadata| {
        let changed = Duration::new(metadata.ctime() as u64, metadata.ctime_nsec() as u32);
        SystemTime::UNIX_EPOCH + changed > time
    })
}
