//! Re-exports the node's event and configuration types. They are plain data, so a checker that uses them shares no
//! logic with the node.
pub use detcd_core::{
    event::{Members, MessageKind, NodeEvent, Role},
    limits::Limits,
    types::{Digest, Index, LeaseId, MemberId, PersistId, RequestId, Revision, Term, TraceId},
};
