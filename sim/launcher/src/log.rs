//! The log file of a member, which collects its output across restarts.
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

#[derive(Debug)]
pub struct Log {
    path: PathBuf,
    /// The offset at which the output of the latest start begins.
    start: usize,
}

impl Log {
    pub fn new(path: PathBuf) -> Log {
        Log { path, start: 0 }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Sets up `command` so that it gets no input and appends its stdout and stderr to the log file. Call this before
    /// each start of the member.
    pub fn capture(&mut self, command: &mut Command) -> io::Result<()> {
        let file = File::options().create(true).append(true).open(&self.path)?;
        self.start = file.metadata()?.len() as usize;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        Ok(())
    }

    /// Returns the output since the latest start.
    pub fn text(&self) -> String {
        let bytes = fs::read(&self.path).unwrap_or_default();
        String::from_utf8_lossy(bytes.get(self.start..).unwrap_or_default()).into_owned()
    }

    /// Returns the line that best says why the process has ended: the line of a panic, or else the last line.
    pub fn last_words(&self) -> Option<String> {
        let text = self.text();
        text.lines().rfind(|line| line.starts_with("panic")).or(text.lines().last()).map(str::to_owned)
    }
}
