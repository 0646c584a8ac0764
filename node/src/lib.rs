//! The node: a replica of the core, connected to files, to the other members and to clients.
//!
//! [`runtime::host::Host`] is the only interface to the outside. The daemon and the simulator each implement it and run
//! the same code on it.
//!
//! Each part may use the ones before it:
//!
//! 1. `config`, `error` and `runtime`: what a node is given, and why it ends.
//! 2. `long_work`, `metrics` and `net`: budgets for large requests, counters, and connections.
//! 3. `storage`: the WAL and the snapshots.
//! 4. `shared`: the driver's inbox, and what the driver publishes.
//! 5. `gate`: checks who is calling, and with which permissions.
//! 6. `peers`: the other members.
//! 7. `driver` owns the replica. `upkeep` compacts, compares and repairs the data.
//! 8. `api`: the clients.
//! 9. `run` starts all of them.
//!
//! [`storage`] is public because tests inject a crash at each of its steps.
pub mod api;
pub mod config;
pub mod driver;
pub mod error;
mod gate;
mod long_work;
pub mod metrics;
pub mod net;
mod peers;
mod run;
pub mod runtime;
mod shared;
pub mod storage;
pub mod upkeep;

pub use detcd_core::{event, proto};
pub use metrics::GRPC_CODES;
pub use run::{Stop, Wrap, run_with};
