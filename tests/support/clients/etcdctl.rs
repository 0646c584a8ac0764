//! Runs `etcdctl`, to its end or as a watcher in the background, and `etcdutl`.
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

/// `etcdctl` has a timeout of 5 s itself. This one ends a process that hangs.
const RUN_BOUND: Duration = Duration::from_secs(20);
const ETCDUTL_BOUND: Duration = Duration::from_secs(30);
/// A watcher must print the expected lines within this time.
const LINES_BOUND: Duration = Duration::from_secs(30);
/// After the expected lines a watcher gets this time to print unexpected ones.
const GRACE: Duration = Duration::from_millis(100);

/// Runs `etcdctl --endpoints=... args` to its end, with `stdin` as its input.
pub fn run(reference: &ReferenceEtcd, ctl: Ctl, endpoints: &str, args: &[String], stdin: &str) -> Output {
    process::run(command(reference, ctl, endpoints, args), stdin, RUN_BOUND)
}

/// The same for output that may not be UTF-8.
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

/// An `etcdctl` in the background. Its input stays open, because it would stop at the input's end.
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

    /// Waits until it has printed this many lines. `false` if it takes too long.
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

    /// As Ctrl-C does.
    pub fn interrupt(&mut self) {
        self.process.signal(libc::SIGINT);
    }

    pub fn has_ended(&mut self) -> bool {
        self.process.ended().is_some()
    }

    /// Waits until it ends by itself. The exit code is `None` if it does not.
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
