//! Starts cluster members as real processes, using any executable that accepts etcd's flags. This crate depends on no
//! other crate of detcd.
//!
//! A member has an [`Address`], the [`Flags`] that follow from it, a [`Log`] and a [`Process`]. The caller decides when
//! a member is ready.
#![cfg(target_os = "linux")]
mod addresses;
mod flags;
mod log;
mod process;

pub use addresses::{Address, Addresses, free_port, try_free_port};
pub use flags::Flags;
pub use log::Log;
pub use process::Process;
