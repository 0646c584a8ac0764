//! The subcommands that write a report, one file each. `benchmark` runs their rounds. They may use all other parts.
mod benchmark;
pub mod compare;
pub mod growth;
pub mod hostile;
pub mod large;
pub mod peaks;
pub mod simulation;
pub mod turns;
