//! An unchanged binary that a test starts.
use std::{fmt::Display, path::Path};

use detcd_sim_core::programs::{OnExit, ProgramOptions};

/// What [`World::start_command`](crate::World::start_command) starts.
///
/// In arguments and variables, `{endpoints}` is replaced by the members' URLs with commas between them, `{name}` by the name of the
/// machine and `{address}` by its address. The first two are also in `DETCD_ENDPOINTS` and `DETCD_NAME`.
///
/// The run fails if the program panics, and by default if it ends.
#[derive(Debug, Clone)]
#[must_use]
pub struct Command(ProgramOptions);

impl Command {
    /// A name without a slash is looked for in `PATH`.
    pub fn new(program: impl AsRef<Path>) -> Command {
        Command(ProgramOptions::new(program.as_ref().display().to_string()))
    }

    pub fn arg(self, argument: impl Display) -> Command {
        self.args([argument])
    }

    pub fn args(mut self, arguments: impl IntoIterator<Item = impl Display>) -> Command {
        self.0.command.extend(arguments.into_iter().map(|argument| argument.to_string()));
        self
    }

    /// The program inherits no variable.
    pub fn env(mut self, name: impl Display, value: impl Display) -> Command {
        self.0.env.insert(name.to_string(), value.to_string());
        self
    }

    /// Copies a file or a folder into the working directory, which is empty otherwise. The directory outlives restarts.
    pub fn file(mut self, path: impl AsRef<Path>) -> Command {
        self.0.files.push(path.as_ref().display().to_string());
        self
    }

    /// The program may end with one of these codes. It stays down until [`Machine::restart`](crate::Machine::restart).
    pub fn may_exit(self, codes: impl IntoIterator<Item = u8>) -> Command {
        self.on_exit(OnExit::Stay, codes)
    }

    /// The program must have ended with one of these codes when the test does.
    pub fn must_exit(self, codes: impl IntoIterator<Item = u8>) -> Command {
        self.on_exit(OnExit::Done, codes)
    }

    /// The program may end with one of these codes, and starts again after a second.
    pub fn restarts_after(self, codes: impl IntoIterator<Item = u8>) -> Command {
        self.on_exit(OnExit::Restart, codes)
    }

    /// The program may print the report of a panic.
    pub fn may_panic(self) -> Command {
        Command(ProgramOptions { may_panic: true, ..self.0 })
    }

    fn on_exit(self, on_exit: OnExit, codes: impl IntoIterator<Item = u8>) -> Command {
        Command(ProgramOptions { on_exit, exit_codes: codes.into_iter().map(u64::from).collect(), ..self.0 })
    }

    pub(crate) fn options(&self, name: &str) -> ProgramOptions {
        ProgramOptions { name: name.to_owned(), ..self.0.clone() }
    }
}
