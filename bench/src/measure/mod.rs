//! Measures latencies, processes and the machine. It uses no other part.
pub mod machine;
pub mod os;
pub mod process;
pub mod stalls;
pub mod stats;
