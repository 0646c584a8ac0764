//! Connection handling below the client and peer protocols: accepting, writing and closing.
//!
//! This module may use `long_work`, `metrics` and `runtime`.
pub(crate) mod accept;
pub(crate) mod batched_writes;
pub(crate) mod connection;
pub(crate) mod drain;
pub mod happy_eyeballs;
pub mod http2;
pub(crate) mod idle_timeout;
