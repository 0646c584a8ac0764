//! Connections, below the protocols of clients and peers: how they begin, write and end.
//!
//! This module may use `long_work`, `metrics` and `runtime`.
pub(crate) mod accept;
pub(crate) mod batched_writes;
pub(crate) mod connection;
pub(crate) mod drain;
pub mod happy_eyeballs;
pub mod http2;
pub(crate) mod idle_timeout;
