//! `cargo sim`: runs a whole cluster with its clients, disks, network and clocks in one thread, from one seed.
//!
//! - `executor` runs all tasks in one thread, on simulated time.
//! - `world` simulates disks, network, clocks and processes. It does not know that it is part of a test.
//! - `scenario` reads what is to happen, `schedule` plans the `faults`, `injector` injects them, `workload` has the
//!   clients.
//! - `recording` keeps the `history` of a run and its hash. `checkers` check the history while the run goes on,
//!   against the `model` of the API. `report` shows the result, and `sweeps` adds up those of many runs.
//! - `linearizability` checks any history of a register or a key-value store, also from a file.
//! - `fast` is a second world, which has the core alone.
//! - `real` runs a scenario against real processes.
//! - `replay` steps the core through recordings of real members.
//! - `spaces` visits every state of the core within small bounds.
//! - `fuzz` gives damaged input to the readers of files and messages.
//! - `serve` runs a cluster for programs outside of the simulator, at real ports.
//! - `runner` combines all this into one run. `commands` has the commands, and `cli` parses the command line.
// Some of what only the commands need is in other modules.
#![cfg_attr(not(feature = "commands"), allow(dead_code))]
mod batch_disk;
pub mod checkers;
#[cfg(feature = "commands")]
pub mod cli;
#[cfg(feature = "commands")]
pub mod commands;
pub mod coverage;
mod describe;
pub mod executor;
pub mod failure;
mod fast;
pub mod faults;
pub mod fields;
mod forged_log;
#[cfg(feature = "commands")]
mod fuzz;
pub mod history;
mod in_flight;
pub mod injected_bugs;
pub mod injector;
pub mod linearizability;
pub mod memory;
pub mod minimise;
pub mod model;
mod moment;
mod names;
pub mod outcome;
mod own_write;
pub mod program;
mod proven_recorder;
#[cfg(all(feature = "commands", target_os = "linux"))]
mod real;
pub mod recording;
pub mod release;
pub mod replay;
pub mod report;
pub mod repro;
pub mod runner;
pub mod scenario;
pub mod schedule;
pub mod seed;
#[cfg(feature = "commands")]
pub mod serve;
#[cfg(feature = "commands")]
mod spaces;
mod store_content;
mod store_observer;
#[cfg(feature = "commands")]
pub mod sweeps;
pub mod symptom;
pub mod target;
pub mod trigger;
pub mod watchdog;
pub mod workload;
pub mod world;
