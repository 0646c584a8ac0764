//! Measures latencies, processes and the machine. This module uses no other module of the crate.
pub mod anonymous;
pub mod disk;
pub mod machine;
pub mod os;
pub mod process;
pub mod stalls;
pub mod stats;
