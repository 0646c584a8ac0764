//! The calls that members make to each other apart from raft. Each module has both the request and its answer.
//!
//! This module may use `client`, `identity` and `transport`.
pub mod copy;
mod etcd_leader;
pub mod hash;
pub mod lease;
pub mod probing;
pub mod promote;
pub mod repair;
pub mod version;
