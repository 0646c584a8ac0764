//! Lets h2 serve the clients that etcd serves, where h2 alone would end their connections.
pub(crate) mod authority;
pub mod frames;
pub(crate) mod late_data;
pub(crate) mod small_frames;
