//! The commands of `etcdctl`, one family per file.
//!
//! This module may use all other parts of `ctl`.
pub mod access;
pub mod check;
pub mod endpoint;
pub mod kv;
pub mod lease;
pub mod lock_elect;
pub mod maintenance;
pub mod member;
pub mod mirror;
mod repair;
pub mod snapshot;
pub mod top;
pub mod txn;
pub mod watch;
