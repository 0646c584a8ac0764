//! Runs a whole cluster with its clients, programs and faults in one thread, from one seed, and reports the result.
//!
//! This crate puts `detcd-sim-core`, `detcd-programs` and `detcd-selftest` together. `detcd-sim` and `detcd-test` are
//! built on it. Each module may use the ones listed before it:
//!
//! 1. `plan` has everything that defines a run.
//! 2. `phases` lets the time of a run pass, and `spins` begins a run again if its guests need that.
//! 3. `runner` executes a plan. `repetition` executes it again, to see whether its guests repeat. `branches` executes
//!    several plans from one simulation.
//! 4. `report` shows the result.
pub mod branches;
mod phases;
mod plan;
pub mod repetition;
pub mod report;
pub mod runner;
pub mod spins;
