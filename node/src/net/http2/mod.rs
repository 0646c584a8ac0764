//! Adapters that let h2 serve all clients that etcd serves, including those whose connections h2 alone would close.
pub(crate) mod authority;
pub mod frames;
pub(crate) mod late_data;
pub(crate) mod small_frames;
