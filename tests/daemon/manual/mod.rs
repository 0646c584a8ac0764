//! The commands that operators are told to type work as they are written.
mod blocks;
mod first_cluster;
mod questions;
mod runbook;
