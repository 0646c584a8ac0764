//! Lets h2 serve the clients that etcd serves, where h2 alone would end their connections.
pub mod authority;
pub mod late_data;
pub mod small_frames;
