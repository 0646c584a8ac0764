//! The commands that the manual gives to operators work as they are written.
mod questions;
mod runbook;
