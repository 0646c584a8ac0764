//! Test cases for system calls on processes, signals, memory and time.
mod futex;
mod handlers;
mod memory;
mod processes;
mod resources;
mod signals;
mod time;

use super::support::Cases;

pub const FAMILIES: &[Cases] =
    &[futex::CASES, handlers::CASES, memory::CASES, processes::CASES, resources::CASES, signals::CASES, time::CASES];
