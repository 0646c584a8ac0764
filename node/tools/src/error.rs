//! The error with which a command fails. The last line of its output and its exit code are the same as etcd's, because
//! scripts read them. An additional line before the last one tells the user what to do.
use std::{
    fmt::Display,
    io::{self, Write},
    path::Path,
    process::ExitCode,
};

pub type Result<T> = std::result::Result<T, Error>;

pub const FAILED: u8 = 1;
pub const NO_CONNECTION: u8 = 2;
/// The exit code for invalid standard input.
pub const BAD_INPUT: u8 = 3;
/// The exit code for an invalid value of a flag.
pub const BAD_VALUE: u8 = 4;
pub const INTERRUPTED: u8 = 5;
pub const BAD_ARGUMENTS: u8 = 128;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    pub code: u8,
    /// The message. It is empty if the command has already reported the failure.
    pub text: String,
    pub advice: Option<String>,
}

impl Error {
    pub fn new(code: u8, text: impl Into<String>) -> Error {
        Error { code, text: text.into(), advice: None }
    }

    pub fn failed(text: impl Into<String>) -> Error {
        Error::new(FAILED, text)
    }

    pub fn bad_arguments(text: impl Into<String>) -> Error {
        Error::new(BAD_ARGUMENTS, text)
    }

    /// The error of an operation on a file. `action` is what failed, such as "open".
    pub fn file(action: &str, path: &Path, error: &io::Error) -> Error {
        Error::failed(format!("{action} {}: {}", path.display(), describe(error)))
    }

    pub fn advise(self, advice: impl Into<String>) -> Error {
        Error { advice: Some(advice.into()), ..self }
    }

    pub fn with_code(self, code: u8) -> Error {
        Error { code, ..self }
    }

    /// Rewrites the message as `what (message)`.
    pub fn within(self, what: &str) -> Error {
        Error { text: format!("{what} ({})", self.text), ..self }
    }

    pub fn report(self, program: &str) -> ExitCode {
        if let Some(advice) = self.advice {
            warn(format_args!("{program}: {advice}"));
        }
        if !self.text.is_empty() {
            warn(format_args!("Error: {}", self.text));
        }
        ExitCode::from(self.code)
    }
}

/// Prints a line to standard error.
pub fn warn(line: impl Display) {
    // Ignore a failure to write, because there is nowhere else to report it.
    let _ = io::stderr().write_all(format!("{line}\n").as_bytes());
}

/// Formats an operating system error as Go does, for example "no such file or directory".
pub fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    match text.split_once(" (os error ") {
        Some((text, _)) => text.to_lowercase(),
        None => text,
    }
}
