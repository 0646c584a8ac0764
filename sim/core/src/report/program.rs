//! How the user starts this program.
use std::{env, fmt::Display, path::PathBuf, process::Command, sync::OnceLock};

/// Set by a program whose runs differ from those of `cargo sim`, so that it is named in the commands that replay them.
pub static OTHER_NAME: OnceLock<&str> = OnceLock::new();

/// `cargo sim` in a checkout, and `detcd-sim` where the program is installed.
pub fn name() -> &'static str {
    if let Some(name) = OTHER_NAME.get() {
        return name;
    }
    // Cargo sets this for the programs that it runs.
    if env::var_os("CARGO").is_some() { "cargo sim" } else { "detcd-sim" }
}

/// An argument of a printed command, such as the name of a file, in a form that a POSIX shell reads as one word.
pub fn quote(argument: impl Display) -> String {
    let text = argument.to_string();
    let is_plain = !text.is_empty() && text.chars().all(|char| char.is_alphanumeric() || "-_./:,+@%".contains(char));
    if is_plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Starts this very program once more, also if its file has been replaced by another build.
///
/// # Errors
/// Its file cannot be found.
pub fn again() -> Result<Command, String> {
    let running = PathBuf::from("/proc/self/exe"); // only on Linux
    let program = if running.exists() { Ok(running) } else { env::current_exe() };
    program.map(Command::new).map_err(|error| format!("cannot find this program to run it: {error}"))
}
