//! The building blocks for tests of whole programs. Each module may use only the modules that are listed before it.
//!
//! - `wait` waits for what happens in the background, and `net` speaks HTTP and gRPC.
//! - `files`, `certificates`, `binaries`, `process` and `cluster` start servers, with the crate `detcd-launcher`.
//! - `clients` makes calls, and checks that no acknowledged write is lost.
//! - `script` runs scripts of `etcdctl`, and compares their output.
pub mod binaries;
pub mod certificates;
pub mod clients;
pub mod cluster;
pub mod files;
pub mod net;
pub mod process;
pub mod script;
pub mod wait;

pub use binaries::{Ctl, Kind, ReferenceEtcd};
pub use certificates::Certificates;
pub use cluster::Cluster;
pub use detcd_launcher::{Address, Addresses, free_port};
