//! Executes a plan: starts the cluster and its clients, and injects the faults. `runner` simulates whole nodes, and
//! `fast` simulates only their cores. `search` completes a scenario that leaves its faults or checks to the
//! simulator.
//!
//! This module may use every other module except `report`.
pub mod earlier_release;
mod fast;
pub mod injector;
mod ops;
mod options;
mod plan;
pub mod repetition;
pub mod runner;
pub mod search;
