//! A simulated Linux machine on x86-64. Each module may use the ones listed before it:
//!
//! 1. `abi` has the types of the arguments and results of system calls, `wait` the wait queues, and `clock` the time.
//! 2. `tracee` starts, stops and resumes real processes. `code` examines and patches their machine code, and `debug`
//!    makes backtraces and core files.
//! 3. `fs` is the machine's tree of files. It is the only part that survives a restart.
//! 4. `files` has the objects that descriptors refer to, and `net` adds sockets to them.
//! 5. `kernel` is the state of the running machine: its processes with their threads, signals and futexes.
//! 6. `calls` answers each system call.
//! 7. `scheduler` chooses the thread that runs next.
//! 8. `branch` forks the simulator with all its guests.
mod abi;
mod branch;
mod calls;
mod clock;
mod code;
mod debug;
mod files;
mod fs;
mod kernel;
mod net;
mod scheduler;
mod tracee;
mod wait;

use std::{future::poll_fn, rc::Rc};

use futures::{FutureExt, future::LocalBoxFuture};

pub use self::{
    branch::branch,
    code::cpu::features as cpu_features,
    fs::{Disk, Volume, Volumes},
    tracee::check_host,
};
use self::{kernel::Kernel, scheduler::Scheduler};
use crate::{Command, Control, Error, Exit, Machine, Options};

/// Runs a program until its first process ends. As in a container, all other processes are then killed. They are also
/// killed if this future is dropped, or if its thread ends in any way.
///
/// A machine without a command runs only what [`Control::spawn`] starts, and never ends by itself.
///
/// The calling thread stays on its core from now on, and the guest shares that core, because they take turns.
///
/// # Errors
/// Fails if the program does not start, or if the host cannot go on running it.
pub fn run(
    command: Option<&Command>,
    disk: Disk,
    machine: Rc<dyn Machine>,
    control: Control,
    options: Options,
) -> LocalBoxFuture<'_, Result<Exit, Error>> {
    let running = async move {
        let mut scheduler = Scheduler::new(Kernel::boot(command, disk, machine, control, options.seed)?, options);
        poll_fn(|cx| scheduler.poll(cx)).await
    };
    running.boxed_local()
}
