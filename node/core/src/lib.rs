//! The deterministic core of a detcd node: consensus, the multi-version store, leases and watches.
//!
//! [`replica::Replica::step`] is the only entry point. It takes one input, changes the replica's state, and returns the
//! effects as values that the caller carries out.
//!
//! Invariants:
//! - The same inputs in the same order give the same outputs, byte for byte.
//! - There is no async code, no I/O, no clock and no randomness here. `Cargo.toml` and `clippy.toml` enforce it.
//!   A long value may be read through a [`mvcc::ValueFile`], which either returns the same bytes or does not return.
//! - Modules form layers, and none imports from a later one: the basic types (`image`, `types`, `limits`, `error`,
//!   `event`); `format`, `mvcc`, `lease`, `watch`; `state_machine`; `consensus`; `long_work`; `replica`; `flight`.
pub mod consensus;
pub mod error;
pub mod event;
pub mod flight;
pub mod format;
pub mod image;
pub mod lease;
pub mod limits;
pub mod long_work;
pub mod mvcc;
pub mod replica;
pub mod state_machine;
pub mod types;
pub mod watch;

pub use self::event::rare;

pub use detcd_proto as proto;
