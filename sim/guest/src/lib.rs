//! Runs an unchanged program as a *guest*: real processes on a simulated Linux machine.
//!
//! [`run`] is a future, and the processes run only while that is polled. They are traced with ptrace, and a seccomp
//! filter (see `ptrace(2)` and `seccomp(2)`) stops them at each system call. One thread runs at a time, and a seed
//! chooses the next. The host's kernel only executes their code and manages their memory. Everything else is answered
//! here, with the clocks and the network of the simulator's [`Machine`], and with the files of a [`Disk`].
//!
//! This makes a cooperating program repeatable. It is not a sandbox.
//!
//! This crate depends on no other crate of detcd except `detcd-disk`. Most of its tests are in `tests/daemon/guests`,
//! because they need a simulator.
mod command;
mod container;
mod control;
mod host_files;
#[cfg_attr(not(all(target_os = "linux", target_arch = "x86_64")), allow(dead_code, unused_imports))]
mod image;
#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
mod linux;
mod machine;
mod options;
mod storage;
#[cfg(not(all(target_os = "linux", target_arch = "x86_64")))]
mod unsupported;

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
pub use self::linux::{Disk, Volume, Volumes, branch, check_host, cpu_features, run};
#[cfg(not(all(target_os = "linux", target_arch = "x86_64")))]
pub use self::unsupported::{Disk, Volume, Volumes, branch, check_host, cpu_features, run};
pub use self::{
    command::{ASSERTIONS, Command, Error, Exit, HOME, Installation, Side, User},
    container::{Child, Container, Part, ProjectedFile, Projection},
    control::{Control, ProcessInfo, Report},
    host_files::{HostFiles, hash_file, hash_with_mode},
    image::{Account, Image, ImageConfig, cache_folder},
    machine::{Clocks, Datagram, Domains, KeepAlive, Listener, Machine, Output, Payload, Record, Stream, SystemCall},
    options::{Options, Spin},
    storage::{Admission, DataLoss, DiskOp, DiskOpKind, FileSystem, Loss, Storage},
};
