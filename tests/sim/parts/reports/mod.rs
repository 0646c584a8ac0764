//! Tests of the reports and files that are made from a run.
mod delta_debugging;
mod export;
mod moment;
mod repro;
mod summary;
