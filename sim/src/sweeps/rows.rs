//! Files with a line of JSON for each run. Several processes may write to one folder, each to its own file.
use std::{
    env,
    fs::{self, File, OpenOptions},
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use detcd_engine::report::Summary;
use serde::{Deserialize, Serialize};

/// The name of the folder with the saved runs. It is in the same directory as the result files.
pub const SAVED: &str = "saved";
/// The prefix of the files' names.
const NAME: &str = "runs";
/// The environment variable that names the commit, in place of asking git.
const COMMIT: &str = "DETCD_COMMIT";
/// The text that stands in for a commit if there is no repository.
const NO_COMMIT: &str = "unknown";
/// The suffix that is appended to the commit's hash if there are uncommitted changes.
const CHANGED: &str = "+";

/// The result of a run, with the commit that produced it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Row {
    pub commit: String,
    /// The digest of the run's [`Inputs`](super::Inputs). Rows of earlier versions have none.
    #[serde(default)]
    pub inputs: String,
    #[serde(flatten)]
    pub summary: Summary,
}

/// Returns the file of a whole sweep, or of one of its shards. `shard` is the shard's number and the number of shards.
pub fn file(dir: &Path, shard: Option<(usize, usize)>) -> PathBuf {
    let shard = shard.map_or(String::new(), |(number, of)| format!("-{number}-of-{of}"));
    dir.join(format!("{NAME}{shard}.jsonl"))
}

/// Returns the rows of a file. Lines that a crash has cut off are skipped.
pub fn read(file: &Path) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for line in BufReader::new(File::open(file)?).split(b'\n') {
        rows.extend(serde_json::from_slice::<Row>(&line?).ok());
    }
    Ok(rows)
}

/// Returns the rows of all files in the folder.
pub fn read_all(dir: &Path) -> io::Result<Vec<Row>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with(NAME) && name.ends_with(".jsonl") {
            files.push(path);
        }
    }
    files.sort();
    let mut rows = Vec::new();
    for file in files {
        rows.extend(read(&file)?);
    }
    Ok(rows)
}

/// Opens the file for appending. If a crash has cut off its last line, the next row begins on a new line.
pub fn append(path: &Path) -> io::Result<File> {
    let mut file = OpenOptions::new().create(true).read(true).append(true).open(path)?;
    let mut last = [b'\n'];
    if file.metadata()?.len() > 0 {
        file.seek(SeekFrom::End(-1))?;
        file.read_exact(&mut last)?;
    }
    if last != [b'\n'] {
        file.write_all(b"\n")?;
    }
    Ok(file)
}

/// Returns the current commit, with a suffix if there are uncommitted changes. An untracked scenario counts as such a
/// change. Where there is no repository, as in a container, the variable [`COMMIT`] names the commit.
pub fn commit(scenarios: &[PathBuf]) -> String {
    if let Ok(commit) = env::var(COMMIT) {
        return if commit.is_empty() { NO_COMMIT.into() } else { commit };
    }
    let git = |args: &[&str]| {
        let output = Command::new("git").args(args).stderr(Stdio::null()).output().ok()?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let is_tracked = |scenario: &PathBuf| {
        let mut command = Command::new("git");
        command.args(["ls-files", "--error-unmatch", "--"]).arg(scenario).stdout(Stdio::null()).stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    };
    let commit = git(&["rev-parse", "--short", "HEAD"]).filter(|commit| !commit.is_empty());
    let changed = git(&["status", "--porcelain", "--untracked-files=no"]).is_some_and(|status| !status.is_empty())
        || !scenarios.iter().all(is_tracked);
    commit.unwrap_or_else(|| NO_COMMIT.into()) + if changed { CHANGED } else { "" }
}

/// Returns whether the commit identifies all files that git tracks.
pub fn is_exact(commit: &str) -> bool {
    !commit.ends_with(CHANGED) && commit != NO_COMMIT
}
