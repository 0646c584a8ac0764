//! Observes a run while it goes on. It keeps the history and the hash, feeds the checkers, and tells faults where and
//! when to strike.
//!
//! This module may use `fields`.
pub mod coverage;
pub mod from_command;
mod held_requests;
pub mod memory;
mod queues;
pub mod recorder;
pub mod replay_check;
pub(crate) mod store_digest;
pub mod store_observer;
pub(crate) mod tables;
pub mod target;
pub mod trigger;
mod waits;
pub mod watchdog;
