//! Keeps a large request from stalling other calls. `docs/internals/large-requests.md` says what clients see of this.
//!
//! | file | job |
//! |---|---|
//! | `budget.rs` | limits the threads, bytes or writes that requests use at a time |
//! | `write_queues.rs` | the budgets of large writes before they enter the log |
//! | `unsent.rs` | the budgets of answers that clients have not taken yet |
//! | `background.rs` | runs work on other threads |
//! | `deferred.rs` | reads the ranges of a transaction after it was applied |
//! | `fair_queue.rs`, `poll_again.rs` | share one thread among the tasks of many clients |
//!
//! The core's `long_work` estimates the work, and applies long commands. This folder may use `runtime`.
pub mod background;
pub mod budget;
pub mod deferred;
pub mod fair_queue;
pub mod poll_again;
pub mod unsent;
pub mod write_queues;
