//! What the tests of whole programs are built from.
//!
//! - `binaries`, `process`, `ports`, `certificates`, `files` and `cluster` start servers.
//! - `etcdctl`, `http`, `http2` and `grpc` are clients.
//! - `script`, `mask` and `ledger` check what the clients get.
//! - `wait` waits for what happens in the background.
pub mod binaries;
pub mod certificates;
pub mod cluster;
pub mod etcdctl;
pub mod files;
pub mod grpc;
pub mod http;
pub mod http2;
pub mod ledger;
pub mod mask;
pub mod ports;
pub mod process;
pub mod script;
pub mod wait;

pub use binaries::{Ctl, Kind, ReferenceEtcd};
pub use certificates::Certificates;
pub use cluster::Cluster;
pub use ports::{Address, Addresses};
