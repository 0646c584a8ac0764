//! The gRPC services. A test generates them from `node/proto`. The messages are those of the core.
#![allow(clippy::all)]
pub use detcd_core::proto::{authpb, detcdpb, mvccpb};

/// All messages and methods, as an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("proto/types.bin");

pub mod etcdserverpb {
    pub use detcd_core::proto::etcdserverpb::*;
    include!("proto/etcdserverpb.rs");
}

pub mod v3lockpb {
    include!("proto/v3lockpb.rs");
}

pub mod v3electionpb {
    include!("proto/v3electionpb.rs");
}

pub mod health {
    include!("proto/grpc.health.v1.rs");
}
