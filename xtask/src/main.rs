//! `cargo xtask` is the single entry point for the scripts of this repository. It uses only the standard library.
//!
//! To add a task, write a script and list it in `tasks.rs`. The script's head comment is its `--help`.
mod help;
mod tasks;

use std::{
    env,
    ffi::OsString,
    fs,
    os::unix::process::CommandExt,
    process::{Command, ExitCode},
};

use tasks::Task;

/// Exit codes of `sysexits.h`.
const USAGE: u8 = 64;
const UNAVAILABLE: u8 = 69;

struct Failure {
    code: u8,
    message: String,
}

fn main() -> ExitCode {
    let arguments: Vec<_> = env::args_os().skip(1).collect();
    match run(&arguments) {
        Ok(help) => {
            print!("{help}");
            ExitCode::SUCCESS
        }
        Err(Failure { code, message }) => {
            eprintln!("cargo xtask: {message}");
            ExitCode::from(code)
        }
    }
}

/// Returns the help text that the arguments ask for. If they start a task instead, this function does not return.
fn run(arguments: &[OsString]) -> Result<String, Failure> {
    let is_help = |argument: &OsString| ["--help", "-h", "help"].iter().any(|word| argument == word);
    let Some(name) = arguments.iter().find(|argument| !is_help(argument)) else { return Ok(help::overview()) };
    let Some(task) = tasks::all().find(|task| name == task.name) else {
        return Err(Failure { code: USAGE, message: help::unknown(&name.to_string_lossy()) });
    };
    let unavailable = |message| Failure { code: UNAVAILABLE, message };
    if !arguments.iter().any(is_help) {
        return Err(unavailable(start(task, &arguments[1..])));
    }
    match fs::read_to_string(task.path()) {
        Ok(script) => Ok(help::of(task, &script)),
        Err(error) => Err(unavailable(format!("cannot read {}: {error}", task.script))),
    }
}

/// Replaces this process with the script, so that the script gets its input and signals. Returns only on failure, with
/// the reason.
fn start(task: &Task, arguments: &[OsString]) -> String {
    let missing = task.missing_programs();
    if !missing.is_empty() {
        return format!("{} needs programs that are not in PATH; install {}", task.name, missing.join(", "));
    }
    let mut script = Command::new(task.path());
    // Cargo sets these variables for this crate. If they were passed on, build scripts that watch them would run again
    // now, and once more in the next plain build.
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            script.env_remove(name);
        }
    }
    format!("cannot start {}: {}", task.script, script.args(arguments).exec())
}
