//! Tests of the rules about single events, with the short histories of `story.rs`.
mod checkpoints;
mod handovers;
mod passed_on;
mod pre_votes;
mod preconditions;
mod quiet_cluster;
mod quorums;
mod story;
mod tables;
mod watch_progress;
