//! The commands that the manual tells its readers to type work as they are written.
mod blocks;
mod first_cluster;
mod questions;
mod runbook;
mod transcripts;
