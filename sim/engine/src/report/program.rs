//! The command with which the user starts this program.
use std::{env, fmt::Display, path::PathBuf, process::Command, sync::OnceLock};

/// The name to use in replay commands. A program sets it if its runs differ from those of `cargo sim`.
pub static OTHER_NAME: OnceLock<&str> = OnceLock::new();

/// The command that starts this program: `cargo sim` in a checkout, and `detcd-sim` where the program is installed.
pub fn name() -> &'static str {
    if let Some(name) = OTHER_NAME.get() {
        return name;
    }
    // Cargo sets this for the programs that it runs.
    if env::var_os("CARGO").is_some() { "cargo sim" } else { "detcd-sim" }
}

/// Quotes a command-line argument if necessary, so that a POSIX shell reads it as one word.
pub fn quote(argument: impl Display) -> String {
    let text = argument.to_string();
    let is_plain = !text.is_empty() && text.chars().all(|char| char.is_alphanumeric() || "-_./:,+@%".contains(char));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Returns a command that starts this same program again, even if its file has been replaced by another build.
///
/// # Errors
/// Fails if the program's file cannot be found.
pub fn again() -> Result<Command, String> {
    let running = PathBuf::from("/proc/self/exe"); // This path exists only on Linux.
    let program = if running.exists() { Ok(running) } else { env::current_exe() };
    program.map(Command::new).map_err(|error| format!("cannot find this program to run it: {error}"))
}
