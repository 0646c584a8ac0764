//! A guest on Linux on x86-64. Each module may use the ones listed before it:
//!
//! 1. `ptrace` stops and resumes the real threads. `vdso` is the clock that a guest reads without a call. `launch`
//!    starts the process.
//! 2. `answer` defines the outcomes of a system call. `files` has the simulated descriptors, and `signals` has the
//!    signal handlers.
//! 3. `process` is the state of a guest.
//! 4. `calls` answers each system call.
//! 5. `scheduler` chooses the thread that runs next.
mod answer;
mod calls;
mod files;
mod launch;
mod process;
mod ptrace;
mod scheduler;
mod signals;
mod vdso;

use std::{future::poll_fn, rc::Rc};

pub use self::launch::check_host;
use self::{process::Process, scheduler::Scheduler};
use crate::{Command, Control, Error, Exit, Machine, Mounts};

/// Runs a program until it ends. The process is killed if this future is dropped, or if its thread ends in any way.
///
/// The calling thread stays on its core from now on, and the guest shares that core, because they take turns.
///
/// # Errors
/// Fails if the program does not start, or does something that is not simulated.
pub async fn run(
    command: &Command,
    mounts: Mounts,
    machine: Rc<dyn Machine>,
    control: Control,
    seed: u64,
) -> Result<Exit, Error> {
    let mut scheduler = Scheduler::new(Process::start(command, mounts, machine, control.clone(), seed)?, control);
    poll_fn(|cx| scheduler.poll(cx)).await
}
