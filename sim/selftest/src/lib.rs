//! The parts of the simulator that test detcd itself, and that a user's programs do not need. They do not use each
//! other.
//!
//! - `fast` is the fast world, which runs only the cores of the members.
//! - `spaces` visits every state of the core within small bounds.
//! - `trials` plays odd requests, drills and rehearsals during a run.
//! - `fuzz` gives damaged input to the readers of files and messages.
//! - `churn` replaces members for a month, and looks for leaks.
//! - `power` measures how soon the swarm finds the injected bugs.
pub mod churn;
pub mod fast;
pub mod fuzz;
pub mod power;
pub mod spaces;
pub mod trials;
