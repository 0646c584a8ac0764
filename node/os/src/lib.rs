//! The real machine, for the daemon and its tools: files, sockets, TLS, threads and memory.
//!
//! It implements the traits of the node's `Host`, as the simulator's `world` does. It reads no flags.
pub mod cgroups;
mod connection_limit;
pub mod files;
pub mod memory;
pub mod net;
pub mod process_stats;
pub mod profile;
pub mod resolver;
mod socket;
pub mod tcp;
pub mod threads;
pub mod tls;
mod unix;
