//! What members ask each other beside raft. A module has both the request and its answer.
//!
//! May use `client`, `identity` and `transport`.
pub mod copy;
mod etcd_leader;
pub mod hash;
pub mod lease;
pub mod probing;
pub mod promote;
pub mod repair;
pub mod version;
