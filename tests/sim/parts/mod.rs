//! Tests of single parts of the simulator, through their public interfaces.
//!
//! They are not unit tests, because a crate's unit tests compile all the code that they reach a second time.
mod faults;
mod monitor;
mod reports;
mod requests;
mod scenarios;
mod triggers;
