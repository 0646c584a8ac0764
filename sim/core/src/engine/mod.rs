//! Executes a plan: starts the cluster and its clients, and injects the faults. `runner` simulates whole nodes, and
//! `fast` simulates only their cores.
//!
//! This module may use every other module except `report`.
pub mod batch_disk;
pub mod earlier_release;
mod fast;
pub mod injector;
mod ops;
mod options;
pub mod repetition;
pub mod runner;
