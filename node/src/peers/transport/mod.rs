//! Carries raft's messages and snapshots between members.
//!
//! This module may use `client` and `identity`.
pub mod appends;
pub mod dial;
pub mod outgoing;
pub mod requests;
pub mod snapshot;
pub mod snapshot_slot;
