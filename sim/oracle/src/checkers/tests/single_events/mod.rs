//! Tests of the rules about single events, with the short histories of `story.rs`.
mod checkpoints;
mod connections;
mod handovers;
mod passed_on;
mod planned_changes;
mod pre_votes;
mod preconditions;
mod quiet_cluster;
mod quorums;
mod read_index;
pub mod story;
mod tables;
mod timers;
mod watch_progress;
