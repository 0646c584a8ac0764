//! The commands that operators are told to type work as they are written.
mod questions;
mod runbook;
