//! The state that the driver shares with the other tasks of its member: the inbox through which they reach it, and the
//! status that it publishes.
//!
//! This module may use `storage` and the parts below it.
mod compaction_hashes;
pub mod inbox;
pub mod lease_keys;
pub mod log_budget;
pub mod memory_pressure;
mod published_view;
pub mod repair_order;
pub mod status;
#[cfg(test)]
pub mod testing;
pub mod tokens;
pub mod watch_queue;
