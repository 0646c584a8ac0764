//! A log file. When it is full it is renamed, and a new one begins, as in etcd (`setupLogRotation` in
//! `server/embed/config_logging.go`).
use std::{
    ffi::OsStr,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use flate2::{Compression, write::GzEncoder};
use serde::Deserialize;

use super::utc;

/// The parsed value of `--log-rotation-config-json`. Its option `localtime` is ignored: the timestamps in the names of
/// rotated files are always in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Rotation {
    /// The size limit of a file, in megabytes; 0 means 100.
    #[serde(rename = "maxsize")]
    megabytes: u64,
    /// The number of days after which an old file is removed; 0 means never.
    #[serde(rename = "maxage", deserialize_with = "limit")]
    days: u64,
    /// The number of old files to keep; 0 means all.
    #[serde(rename = "maxbackups", deserialize_with = "limit")]
    files: usize,
    compress: bool,
}

/// Deserializes a rotation limit. A negative number becomes 0, as in lumberjack, etcd's log rotation library.
fn limit<'de, D: serde::Deserializer<'de>, T: TryFrom<i128> + Default>(number: D) -> Result<T, D::Error> {
    Ok(T::try_from(i128::deserialize(number)?).unwrap_or_default())
}

impl Default for Rotation {
    fn default() -> Rotation {
        Rotation { megabytes: 100, days: 0, files: 0, compress: false }
    }
}

impl Rotation {
    /// Parses the JSON. As in Go, names are case-insensitive.
    pub fn parse(json: &str) -> Result<Rotation, serde_json::Error> {
        let given: serde_json::Map<String, serde_json::Value> = serde_json::from_str(json)?;
        let given = given.into_iter().map(|(name, value)| (name.to_lowercase(), value)).collect();
        let rotation: Rotation = serde_json::from_value(serde_json::Value::Object(given))?;
        let megabytes = if rotation.megabytes == 0 { Rotation::default().megabytes } else { rotation.megabytes };
        Ok(Rotation { megabytes, ..rotation })
    }
}

pub struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Option<Rotation>,
}

impl LogFile {
    /// Opens the log file. An existing one is appended to.
    pub fn open(path: PathBuf, rotation: Option<Rotation>) -> io::Result<LogFile> {
        if let Some(dir) = path.parent().filter(|dir| !dir.as_os_str().is_empty()) {
            fs::create_dir_all(dir)?;
        }
        let file = append_to(&path)?;
        let bytes = file.metadata()?.len();
        Ok(LogFile { path, file, bytes, rotation })
    }

    /// Renames the current log file, and starts a new one.
    fn rotate(&mut self, rotation: Rotation) -> io::Result<()> {
        let old = self.old_name(SystemTime::now());
        fs::rename(&self.path, &old)?;
        (self.file, self.bytes) = (append_to(&self.path)?, 0);
        let surplus = self.surplus(rotation)?;
        // Do this on another thread, because it may take long, and the node's own thread may be the one that is
        // logging.
        let work = move || {
            surplus.iter().for_each(|file| drop(fs::remove_file(file)));
            if rotation.compress && !surplus.contains(&old) {
                let _ = compress(&old); // If this fails, the file stays uncompressed.
            }
        };
        std::thread::Builder::new().spawn(work).map(drop)
    }

    /// Returns the name of a rotated file: `detcd.log` becomes `detcd-2026-11-23T04-05-06.007.log`.
    fn old_name(&self, time: SystemTime) -> PathBuf {
        let time = format!("{:.3}", utc(time)).replace(':', "-");
        let (stem, extension) = parts(&self.path);
        self.path.with_file_name(format!("{stem}-{time}{extension}"))
    }

    /// Returns the rotated files to delete, because they exceed the limit on their number or on their age.
    fn surplus(&self, rotation: Rotation) -> io::Result<Vec<PathBuf>> {
        let (stem, extension) = parts(&self.path);
        let is_old = |path: &Path| {
            let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
            let name = name.strip_suffix(".gz").unwrap_or(name);
            let time = name.strip_prefix(&format!("{stem}-")).and_then(|name| name.strip_suffix(&extension));
            time.is_some_and(|time| time.len() == "2026-11-23T04-05-06.007".len() && time.as_bytes()[10] == b'T')
        };
        let dir = self.path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let entries = fs::read_dir(dir)?.filter_map(|entry| Some(entry.ok()?.path()));
        let mut files: Vec<_> = entries.filter(|path| is_old(path)).collect();
        // The names contain timestamps, so this puts the newest file first.
        files.sort_unstable_by(|one, other| other.cmp(one));
        let kept = if rotation.files == 0 { files.len() } else { rotation.files.min(files.len()) };
        let age = Duration::from_secs(rotation.days.saturating_mul(24 * 3_600));
        let begin = self.old_name(SystemTime::now().checked_sub(age).unwrap_or(SystemTime::UNIX_EPOCH));
        let is_expired = |path: &PathBuf| rotation.days > 0 && path.file_name() < begin.file_name();
        let expired: Vec<_> = files[..kept].iter().filter(|path| is_expired(path)).cloned().collect();
        Ok(files.split_off(kept).into_iter().chain(expired).collect())
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if let Some(rotation) = self.rotation
            && self.bytes > 0
            && self.bytes + line.len() as u64 > rotation.megabytes.saturating_mul(1 << 20)
        {
            // If the rotation fails, the line goes to the current file.
            let _ = self.rotate(rotation);
        }
        let written = self.file.write(line)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).open(path)
}

/// Splits a file name at its last dot.
fn parts(path: &Path) -> (String, String) {
    let text = |part: Option<&OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let extension = path.extension().map(|extension| format!(".{}", text(Some(extension)))).unwrap_or_default();
    (text(path.file_stem()), extension)
}

/// Replaces a file by a compressed one.
fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(".gz");
    let mut encoder = GzEncoder::new(File::create(&name)?, Compression::default());
    io::copy(&mut File::open(path)?, &mut encoder)?;
    encoder.finish()?.sync_all()?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }

    #[test]
    fn a_full_file_is_kept_under_another_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("detcd.log");
        let others = ["detcd-old.log", "detcd-2020-01-01T00-00-00.000.log", "detcd-2020-01-02T00-00-00.000.log.gz"];
        others.iter().for_each(|name| fs::write(dir.path().join(name), "").unwrap());
        let rotation = Rotation { megabytes: 1, files: 2, ..Rotation::default() };
        let mut file = LogFile::open(path.clone(), Some(rotation)).unwrap();
        let line = vec![b'x'; 700 << 10];
        file.write_all(&line).unwrap();
        assert_eq!(names(dir.path()).len(), 4);
        file.write_all(&line).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), line.len() as u64);
        // Another thread removes the oldest file.
        while names(dir.path()).len() > 4 {
            std::thread::yield_now();
        }
        let left = names(dir.path());
        assert_eq!((left[0].as_str(), left[2].as_str()), (others[2], others[0]), "{left:?}");
        assert!(left[1].starts_with("detcd-2") && left[3] == "detcd.log", "{left:?}");
    }

    #[test]
    fn old_files_are_removed_after_some_days() {
        let dir = tempfile::tempdir().unwrap();
        let file = LogFile::open(dir.path().join("detcd"), None).unwrap();
        let day = Duration::from_secs(24 * 3_600);
        let names = [1, 3].map(|days| file.old_name(SystemTime::now() - day * days));
        names.iter().for_each(|name| fs::write(name, "").unwrap());
        let surplus = |days| file.surplus(Rotation { days, ..Rotation::default() }).unwrap();
        assert_eq!(surplus(2), [names[1].clone()]);
        assert!(surplus(4).is_empty() && surplus(0).is_empty());
    }

    #[test]
    fn a_file_can_be_compressed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        fs::write(&path, "a line\n".repeat(1_000)).unwrap();
        compress(&path).unwrap();
        let mut text = String::new();
        let compressed = File::open(dir.path().join("a.log.gz")).unwrap();
        io::Read::read_to_string(&mut flate2::read::GzDecoder::new(compressed), &mut text).unwrap();
        assert_eq!(text.len(), 7_000);
        assert!(!path.exists());
    }
}
