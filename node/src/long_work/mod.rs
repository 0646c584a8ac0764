//! Keeps a large request from stalling other calls. See `docs/large-requests.md`.
//!
//! May use `runtime`.
pub mod background;
pub mod budget;
pub mod deferred;
pub mod fair_queue;
pub mod poll_again;
pub mod unsent;
