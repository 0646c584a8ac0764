//! This crate runs real members of detcd in a madsim simulation, in place of madsim's mock of etcd. Its manual is
//! `madsim/README.md` in the detcd repository.
//!
//! [`Cluster`] starts each member on a madsim node. [`channel()`] connects the unchanged `etcd-client` to them.
//! The other modules are the parts of a member's [`Host`](detcd_node::runtime::host::Host).
#[cfg(not(madsim))]
compile_error!("detcd-madsim works only in a simulation; build with RUSTFLAGS=\"--cfg madsim\"");

mod channel;
mod cluster;
mod disk;
mod host;
mod net;

pub use channel::{Channel, channel};
pub use cluster::Cluster;
