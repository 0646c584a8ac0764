//! Tests of the rules about single events, with the short histories of `story.rs`.
mod pre_votes;
mod preconditions;
mod quorums;
mod story;
mod watch_progress;
