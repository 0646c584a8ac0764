//! Runs a program to its end, and collects what it prints.
pub use detcd_launcher::Process;
use std::{
    fs::File,
    io::{Seek, Write},
    os::unix::fs::FileExt,
    process::Command,
    time::Duration,
};

/// The output and the exit code of a process. The code is `None` if a signal ended the process or it timed out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output<Stdout = String> {
    pub stdout: Stdout,
    pub stderr: String,
    pub code: Option<i32>,
}

/// Runs `command` to its end, with `stdin` as its input. It is killed after `bound`.
pub fn run(command: Command, stdin: &str, bound: Duration) -> Output {
    let Output { stdout, stderr, code } = run_for_bytes(command, stdin, bound);
    Output { stdout: String::from_utf8_lossy(&stdout).into_owned(), stderr, code }
}

/// Like [`run`], but for output that may not be UTF-8.
pub fn run_for_bytes(mut command: Command, stdin: &str, bound: Duration) -> Output<Vec<u8>> {
    let (stdout, stderr, mut input) = (scratch(), scratch(), scratch());
    input.write_all(stdin.as_bytes()).and_then(|()| input.rewind()).expect("a scratch file");
    command.stdin(input).stdout(handle(&stdout)).stderr(handle(&stderr));
    let mut process = Process::spawn(command).expect("the binary starts");
    let code = process.wait(bound).and_then(|status| status.code());
    drop(process);
    Output { stdout: bytes(&stdout), stderr: text(&stderr), code }
}

/// Returns a temporary file without a name, for a process's input or output.
pub fn scratch() -> File {
    tempfile::tempfile().expect("a scratch file")
}

/// Returns another handle of the same file.
pub fn handle(file: &File) -> File {
    file.try_clone().expect("a second handle")
}

/// Returns everything written to the file so far.
pub fn text(file: &File) -> String {
    String::from_utf8_lossy(&bytes(file)).into_owned()
}

/// Returns everything written so far. The file's offset is not moved, because the writer shares it.
fn bytes(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; file.metadata().expect("a scratch file").len() as usize];
    file.read_exact_at(&mut bytes, 0).expect("a scratch file");
    bytes
}

/// Runs a bash script as root in its own network namespace. When the script ends, its processes are killed.
pub fn sandbox(script: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args([
        "--user",
        "--map-root-user",
        "--net",
        "--mount-proc",
        "--pid",
        "--fork",
        "--kill-child",
        "bash",
        "-eu",
        "-c",
        script,
    ]);
    command
}
