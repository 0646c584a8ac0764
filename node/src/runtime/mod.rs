//! The environment that a node runs on: the [`host::Host`] with its disk, network and clock, and the tasks and timers
//! that are built on it.
//!
//! This module uses no other part of the node.
pub mod abort;
pub mod host;
pub(crate) mod poll_on_wake;
pub mod spawner;
pub mod tasks;
pub(crate) mod timer;
