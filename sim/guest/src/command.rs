//! Defines the command that starts a guest, and the ways in which a guest can end.
use std::{collections::BTreeMap, ffi::OsString, fmt, path::PathBuf, sync::Arc, time::Duration};

use crate::{Account, FileSystem, Image, Spin};

/// The home directory and the first working directory of each guest without an image.
pub const HOME: &str = "/machine";
/// The user and group id of [`User::Guest`].
pub(crate) const GUEST_ID: u32 = 1000;
/// The file to which the SDKs of Antithesis write their assertions. Its lines go to the simulator.
pub const ASSERTIONS: &str = "/dev/antithesis/sdk.jsonl";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The path of the program. A name without a slash is looked up in the guest's `PATH`.
    pub program: PathBuf,
    pub args: Vec<OsString>,
    /// The guest's environment. It inherits no variables, and gets only these and a few that make it deterministic.
    pub env: BTreeMap<OsString, OsString>,
}

/// What a machine's disk holds when the run begins, apart from the host's files.
#[derive(Debug, Clone)]
pub struct Installation {
    /// If this is set, the machine has the files of this image, and none of the host's.
    pub image: Option<Arc<Image>>,
    /// The first working directory. It is created if it is missing.
    pub directory: PathBuf,
    /// The files and directories of the host that are copied into `directory`.
    pub files: Vec<PathBuf>,
    /// Further files and directories of the host, by the absolute paths of their copies.
    pub mounts: BTreeMap<PathBuf, PathBuf>,
    /// The directories that are created if they are missing.
    pub folders: Vec<PathBuf>,
    /// Further files, as their contents by their absolute paths.
    pub texts: BTreeMap<PathBuf, String>,
    /// The user that runs the program, and owns all files except those of an image.
    pub user: Account,
    /// The wall time that the copies get as their modification time.
    pub wall: Duration,
    /// Decides the order in which directories are listed.
    pub seed: u64,
    pub file_system: FileSystem,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum User {
    /// The ordinary user `guest`, with the id 1000.
    #[default]
    Guest,
    Root,
}

impl User {
    pub fn account(self) -> Account {
        let id = if self == User::Root { 0 } else { GUEST_ID };
        Account { uid: id, gid: id, home: HOME.into() }
    }
}

/// The exit status of a guest that has ended by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Exit {
    Code(i32),
    Signal(i32),
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Exit::Code(code) => write!(f, "exit code {code}"),
            Exit::Signal(libc::SIGABRT) => f.write_str("SIGABRT"),
            Exit::Signal(libc::SIGBUS) => f.write_str("SIGBUS"),
            Exit::Signal(libc::SIGFPE) => f.write_str("SIGFPE"),
            Exit::Signal(libc::SIGILL) => f.write_str("SIGILL"),
            Exit::Signal(libc::SIGKILL) => f.write_str("SIGKILL"),
            Exit::Signal(libc::SIGPIPE) => f.write_str("SIGPIPE"),
            Exit::Signal(libc::SIGSEGV) => f.write_str("SIGSEGV"),
            Exit::Signal(libc::SIGTERM) => f.write_str("SIGTERM"),
            Exit::Signal(signal) => write!(f, "signal {signal}"),
        }
    }
}

/// The process in which [`branch`](crate::branch) returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Parent,
    Branch,
}

/// The reason why a guest cannot start or cannot continue. Only `Hangs` is a bug in the guest's program. Each
/// message is printed after the program's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(
        "cannot run here: {0}. Programs run in the simulation only on Linux on x86-64, where they may be traced and address \
         randomization may be turned off; Docker needs `--security-opt seccomp=unconfined`. Elsewhere use `serve`"
    )]
    Host(String),
    #[error("does not start: {0}")]
    Start(String),
    #[error("cannot go on: {0}")]
    Lost(String),
    /// The run has to begin again, with this spin in its [`Options`](crate::Options).
    #[error("spins in a loop that can be interrupted only if the run begins again")]
    Spins(Spin),
    #[error("hangs: {0}")]
    Hangs(String),
}
