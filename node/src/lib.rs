//! The node: a replica of the core, connected to files, to the other members and to clients.
//!
//! [`host::Host`] is the only interface to the outside. The daemon and the simulator each implement it and run the same
//! code on it.
//!
//! [`storage`] is public because tests inject a crash at each of its steps.
mod accept;
pub mod api;
mod background;
mod cluster_version;
mod compaction_hashes;
mod compactor;
pub mod config;
mod corruption;
pub mod driver;
pub mod error;
mod first_answer;
pub mod flight;
mod gate;
pub mod host;
mod http;
mod inbox;
mod lease_keys;
mod metrics;
pub mod move_check;
mod offered_view;
mod overview;
pub mod paths;
mod peers;
mod poll_again;
pub mod proto;
mod repair;
mod repair_order;
mod room;
mod run;
mod seldom;
mod shutdown;
mod silent;
pub mod spawner;
pub mod storage;
pub mod tasks;
#[cfg(test)]
mod testing;
mod thread_limit;
mod timer;
mod tokens;
mod turns;
mod watch_queue;

pub use detcd_core::event;
pub use first_answer::first_answer;
pub use run::{Stop, run, run_with};
