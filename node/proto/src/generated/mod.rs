//! One module for each protobuf package.
#![allow(clippy::all)]

/// All messages and methods of the services, as an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("services/types.bin");

include!("messages/field_numbers.rs");

pub mod authpb {
    include!("messages/authpb.rs");
}

pub mod detcdpb {
    include!("messages/detcdpb.rs");
}

pub mod etcdserverpb {
    include!("messages/etcdserverpb.rs");
    #[cfg(feature = "services")]
    include!("services/etcdserverpb.rs");
}

pub mod leasepb {
    include!("messages/leasepb.rs");
}

pub mod membershippb {
    include!("messages/membershippb.rs");
}

pub mod mvccpb {
    include!("messages/mvccpb.rs");
}

pub mod raftpb {
    include!("messages/raftpb.rs");
}

pub mod snappb {
    include!("messages/snappb.rs");
}

pub mod walpb {
    include!("messages/walpb.rs");
}

#[cfg(feature = "services")]
pub mod health {
    include!("services/grpc.health.v1.rs");
}

#[cfg(feature = "services")]
pub mod v3electionpb {
    include!("services/v3electionpb.rs");
}

#[cfg(feature = "services")]
pub mod v3lockpb {
    include!("services/v3lockpb.rs");
}
