//! The deterministic core of a detcd node: consensus, the multi-version store, leases and watches.
//!
//! [`replica::Replica::step`] is the only entry point. It takes one input, changes the replica's state, and returns the
//! effects as values that the caller carries out.
//!
//! Invariants:
//! - The same inputs in the same order give the same outputs, byte for byte.
//! - There is no async code, no I/O, no clock and no randomness here. `Cargo.toml` and `clippy.toml` enforce it.
//! - Modules form layers: `image`, `types`, `limits`, `error`, `event`, then `format`, `mvcc`, `lease`, then `state_machine`.
//!   None of these imports from a layer after it.
pub mod consensus;
pub mod error;
pub mod event;
pub mod flight;
pub mod format;
pub mod image;
pub mod lease;
pub mod limits;
pub mod mvcc;
pub mod rare;
pub mod replica;
pub mod state_machine;
pub mod types;
pub mod watch;

/// The message types. A test generates them from `node/proto`.
#[allow(clippy::all, clippy::disallowed_types)]
pub mod proto {
    pub mod mvccpb {
        include!("proto/mvccpb.rs");
    }
    pub mod authpb {
        include!("proto/authpb.rs");
    }
    pub mod etcdserverpb {
        include!("proto/etcdserverpb.rs");
    }
    pub mod detcdpb {
        include!("proto/detcdpb.rs");
    }
    pub mod membershippb {
        include!("proto/membershippb.rs");
    }
    pub mod leasepb {
        include!("proto/leasepb.rs");
    }
    pub mod walpb {
        include!("proto/walpb.rs");
    }
    pub mod snappb {
        include!("proto/snappb.rs");
    }
    pub mod raftpb {
        include!("proto/raftpb.rs");
    }
}
