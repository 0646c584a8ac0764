//! `detcd-sim`: the commands of the simulator, which is in `sim/engine` and the crates below it.
//!
//! `cli` parses the command line and starts one of the `commands`. The commands may use the other parts, which do not
//! use each other:
//!
//! - `sweeps` adds up the results of many runs.
//! - `cores` saves the processes of a guest for a debugger.
//! - `serve` runs a cluster for programs outside of the simulator, at real ports.
//! - `real` runs a scenario against real processes.
//! - `replay` steps the core through recordings of real members.
pub mod cli;
mod commands;
mod cores;
mod init;
#[cfg(target_os = "linux")]
mod real;
pub mod replay;
mod serve;
mod sweeps;
