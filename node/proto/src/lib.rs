//! etcd's protobuf messages and gRPC services. This crate uses no other crate of detcd.
//!
//! A test generates the folder `generated` from the `.proto` files. It is committed, so that a build needs no `protoc`.
mod generated;
pub mod wire;

pub use self::generated::*;
