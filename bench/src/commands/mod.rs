//! Each subcommand that writes a report has a file here, and `benchmark` runs their rounds. These modules may use all
//! other modules of the crate.
pub mod amplification;
mod benchmark;
pub mod compare;
pub mod growth;
pub mod hostile;
pub mod large;
pub mod peaks;
pub mod simulation;
pub mod turns;
