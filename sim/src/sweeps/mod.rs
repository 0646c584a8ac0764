//! Stores the results of many runs as lines in files, adds them up, and renders reports.
//!
//! This module uses no other part of this crate.
mod batches;
mod inputs;
pub mod publish;
mod report;
pub mod rows;
mod search;
mod totals;

pub use self::{batches::Batches, inputs::Inputs, publish::publish, report::terminal, rows::Row, totals::Totals};
