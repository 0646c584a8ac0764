//! Tests our `etcdctl` and `etcdutl` in ways that the scripts in `etcd::etcdctl` do not cover.
mod client;
mod failures;
mod files;
mod killed_backups;
mod networks;

use detcd_tests::support::{
    binaries::tools,
    process::{self, Output, Process, handle, scratch, text},
    wait,
};
use std::{fs::File, path::Path, process::Command};

/// Runs a command line that begins with the name of one of our tools.
fn ours(line: &str) -> Output {
    run_in(&tools(), line)
}

fn run_in(dir: &Path, line: &str) -> Output {
    process::run(command(dir, line), "", wait::BOUND)
}

fn command(dir: &Path, line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(dir.join(words.next().expect("the name of a tool")));
    command.args(words);
    command
}

/// Runs a command line that must succeed, and returns its output.
#[track_caller]
fn output(line: &str) -> String {
    let Output { stdout, stderr, code } = ours(line);
    assert_eq!(code, Some(0), "{line}: {stderr}");
    stdout
}

#[track_caller]
fn assert_fails(line: &str, code: i32, words: &[&str]) {
    let output = ours(line);
    assert_eq!(output.code, Some(code), "{line}: {output:?}");
    assert!(words.iter().all(|word| output.stderr.contains(word)), "{line}: {}", output.stderr);
    assert!(output.stderr.lines().count() <= 4, "{line}: {}", output.stderr);
}

/// A tool that runs until it is stopped.
struct Running {
    process: Process,
    /// The file that receives both stdout and stderr.
    output: File,
}

impl Running {
    fn start(mut command: Command) -> Running {
        let output = scratch();
        command.stdout(handle(&output)).stderr(handle(&output));
        Running { process: Process::spawn(command).expect("the tool starts"), output }
    }

    fn ours(line: &str) -> Running {
        Running::start(command(&tools(), line))
    }

    fn text(&self) -> String {
        text(&self.output)
    }

    #[track_caller]
    fn wait_for(&self, words: &str) {
        wait::until_ok(|| {
            if self.text().contains(words) { Ok(()) } else { Err(format!("{words:?} is not in {:?}", self.text())) }
        });
    }

    /// Sends SIGINT to the tool, and returns its exit code.
    fn interrupt(&mut self) -> Option<i32> {
        self.process.signal(libc::SIGINT);
        self.end()
    }

    fn end(&mut self) -> Option<i32> {
        self.process.wait(wait::BOUND).expect("the tool ends").code()
    }
}
