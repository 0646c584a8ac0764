//! Runs an unchanged program as a *guest*: a real process whose threads, time, random numbers and sockets belong to a
//! simulator.
//!
//! [`run`] is a future, and the process runs only while that is polled. It is traced with ptrace, and a seccomp filter
//! (see `ptrace(2)` and `seccomp(2)`) stops it at each system call. One of its threads runs at a time, and a seed
//! chooses the next. Clocks, sleeps, futexes, signals, pipes, TCP and epoll are answered here, from the simulator's
//! [`Machine`]. Files are real. Any other call ends the guest with an [`Error`].
//!
//! This makes a cooperating program repeatable. It is not a sandbox.
//!
//! This crate uses no other crate of detcd. Its tests are in `tests/daemon/guests`, because they need a simulator.
mod command;
mod control;
mod directories;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod linux;
mod machine;

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
pub use self::linux::{check_host, run};
pub use self::{
    command::{Command, Error, Exit},
    control::Control,
    directories::{Directories, HOME, Mounts},
    machine::{Clocks, KeepAlive, Listener, Machine, Output, Stream, SystemCall},
};

/// # Errors
/// Always fails, because guests cannot run on this system.
#[cfg(not(all(target_os = "linux", target_arch = "x86_64")))]
pub fn check_host() -> Result<(), Error> {
    Err(Error::Host(format!("this is {} on {}", std::env::consts::OS, std::env::consts::ARCH)))
}

/// # Errors
/// Always fails, because guests cannot run on this system.
#[cfg(not(all(target_os = "linux", target_arch = "x86_64")))]
pub async fn run(_: &Command, _: Mounts, _: std::rc::Rc<dyn Machine>, _: Control, _: u64) -> Result<Exit, Error> {
    Err(check_host().expect_err("no guest runs here"))
}
