//! Keeps a large request from stalling other calls. See `docs/large-requests.md`.
//!
//! May use `runtime`.
pub mod background;
pub mod poll_again;
pub mod thread_limit;
pub mod turns;
