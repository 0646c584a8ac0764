//! Runs `etcdctl`, either to completion or in the background, and runs `etcdutl`.
use crate::support::{
    binaries::{Ctl, ReferenceEtcd},
    process::{self, Output, Process, handle, scratch, text},
};
use std::{
    fs::File,
    io::Write,
    process::{ChildStdin, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

/// The time after which a hanging `etcdctl` is killed. Its own timeout is 5 s.
const RUN_BOUND: Duration = Duration::from_secs(20);
const ETCDUTL_BOUND: Duration = Duration::from_secs(30);
/// A watcher must print the expected lines within this time.
const LINES_BOUND: Duration = Duration::from_secs(30);
/// After a watcher has printed the expected lines, the test waits this long to catch unexpected ones.
const GRACE: Duration = Duration::from_millis(100);

/// Runs `etcdctl --endpoints=... args` to its end, with `stdin` as its input.
pub fn run(reference: &ReferenceEtcd, ctl: Ctl, endpoints: &str, args: &[String], stdin: &str) -> Output {
    process::run(command(reference, ctl, endpoints, args), stdin, RUN_BOUND)
}

/// Like [`run`], but for output that may not be UTF-8.
pub fn run_for_bytes(reference: &ReferenceEtcd, ctl: Ctl, endpoints: &str, args: &[String]) -> Output<Vec<u8>> {
    process::run_for_bytes(command(reference, ctl, endpoints, args), "", RUN_BOUND)
}

/// Runs etcd's `etcdutl`, which must succeed.
pub fn etcdutl(reference: &ReferenceEtcd, args: &[&str]) -> Output {
    let mut command = Command::new(reference.etcdutl());
    command.args(args);
    let output = process::run(command, "", ETCDUTL_BOUND);
    assert_eq!(output.code, Some(0), "etcdutl {args:?}: {}", output.stderr);
    output
}

/// An `etcdctl` that runs in the background. Its stdin stays open, because it would exit at the end of its input.
#[derive(Debug)]
pub struct Background {
    process: Process,
    stdin: ChildStdin,
    stdout: File,
    stderr: File,
}

impl Background {
    pub fn start(reference: &ReferenceEtcd, ctl: Ctl, endpoints: &str, args: &[String], stdin: &str) -> Background {
        let (stdout, stderr) = (scratch(), scratch());
        let mut command = command(reference, ctl, endpoints, args);
        command.stdin(Stdio::piped()).stdout(handle(&stdout)).stderr(handle(&stderr));
        let mut process = Process::spawn(command).expect("etcdctl starts");
        let mut input = process.take_stdin().expect("stdin is a pipe");
        input.write_all(stdin.as_bytes()).expect("etcdctl reads its input");
        Background { process, stdin: input, stdout, stderr }
    }

    /// Waits until the process has printed this many lines. Returns `false` on a timeout.
    pub fn has_printed(&self, lines: usize) -> bool {
        let start = Instant::now();
        while text(&self.stdout).lines().count() < lines {
            if start.elapsed() > LINES_BOUND {
                return false;
            }
            sleep(Duration::from_millis(10));
        }
        true
    }

    /// Sends SIGINT, as Ctrl-C does.
    pub fn interrupt(&mut self) {
        self.process.signal(libc::SIGINT);
    }

    pub fn has_ended(&mut self) -> bool {
        self.process.ended().is_some()
    }

    /// Waits until the process exits by itself. The exit code is `None` if it does not.
    pub fn wait_ended(mut self) -> Output {
        self.process.wait(RUN_BOUND);
        self.finish(0)
    }

    /// Waits for `lines` lines of output and ends the process. The exit code is `None` unless it ended by itself.
    pub fn finish(mut self, lines: usize) -> Output {
        self.has_printed(lines);
        let code = self.process.wait(GRACE).and_then(|status| status.code());
        self.process.kill9();
        drop(self.stdin);
        Output { stdout: text(&self.stdout), stderr: text(&self.stderr), code }
    }
}

fn command(reference: &ReferenceEtcd, ctl: Ctl, endpoints: &str, args: &[String]) -> Command {
    let mut command = Command::new(reference.etcdctl(ctl));
    command.arg(format!("--endpoints={endpoints}")).args(args);
    command
}
