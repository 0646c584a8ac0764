//! One module for each gRPC service, which translates between protobuf messages and the core's types.
//!
//! Locks and elections share `contenders` and `subscription`. This module may use `grpc` and `check`.
pub mod auth;
mod cluster;
mod contenders;
mod election;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod repair;
mod subscription;
mod usage;
mod watch;
