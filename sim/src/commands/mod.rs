//! The commands of `detcd-sim`, one in each file. Each has its arguments and a `main` that returns the exit code.
//! `common.rs` has what several commands use.
//!
//! This module may use `real`, `replay`, `serve` and `sweeps`.
pub mod bench;
pub mod branches;
pub mod check_history;
pub mod churn;
pub mod common;
pub mod determinism;
pub mod diff;
pub mod explore;
mod fork;
mod fresh_seeds;
pub mod fuzz;
mod interruption;
pub mod merge;
pub mod power;
#[cfg(target_os = "linux")]
pub mod real;
pub mod replay;
mod repro;
pub mod run;
mod run_progress;
pub mod serve;
pub mod show;
pub mod shrink;
mod significance;
pub mod sweep;
