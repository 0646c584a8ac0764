//! The calls on descriptors, files and sockets. `transfer` has what the calls that read and write share.
pub mod attributes;
pub mod descriptors;
pub mod locks;
pub mod messages;
pub mod names;
pub mod poll;
pub mod read_write;
pub mod sockets;
pub mod splice;
pub mod status;
pub mod storage;
mod transfer;
