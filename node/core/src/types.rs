//! Newtypes for numbers, so that the compiler catches swapped integers.
use std::fmt;

use crate::{
    image,
    image::{Image, ImageError, Reader, Writer, image_by},
};

macro_rules! number {
    ($($(#[$doc:meta])+ $name:ident($inner:ty);)*) => {$(
        $(#[$doc])+
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        image!($name(number));

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    )*};
}

number! {
    /// A raft term.
    Term(u64);
    /// A position in the raft log. The first entry has index 1; 0 is the position before it.
    Index(u64);
    /// A revision of the store: each transaction that changes something adds 1. An empty store has revision 1.
    Revision(i64);
    /// The id of a lease, chosen by the client or by the server. 0 means "no lease"; negative ids are valid.
    LeaseId(i64);
    /// The id that links a replicated command to its request, or 0 if there is none. Ids are partly random, so
    /// collisions are very unlikely.
    RequestId(u64);
    /// Identifies a request that waits for an answer from the replica. It is unique during one run of a node.
    Ticket(u64);
    /// The number of a batch of writes to disk. It counts from 1 during one run of a node.
    PersistId(u64);
    /// A client's stream of watches. It is unique during one run of a node.
    StreamId(u64);
    /// The id of a watch, unique on its stream. Clients see it.
    WatchId(i64);
    /// An id that the caller gives to a request, so that it can recognise the request in events. 0 means "none".
    TraceId(u64);
    /// Milliseconds on the monotonic clock of one node. Values of different nodes cannot be compared.
    Millis(u64);
}

/// The id of a member. It is printed in hexadecimal, as in etcd. No member has the id 0. In an alarm, 0 stands for
/// the whole cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MemberId(pub u64);

impl MemberId {
    /// Converts an id from raft-rs or from etcd's files and messages, where 0 means no member.
    pub fn unless_zero(number: u64) -> Option<MemberId> {
        (number != 0).then_some(MemberId(number))
    }

    /// The inverse of [`MemberId::unless_zero`].
    pub fn or_zero(member: Option<MemberId>) -> u64 {
        member.map_or(0, |member| member.0)
    }
}

/// The id of a cluster. It is chosen when the cluster is bootstrapped. It is printed in hexadecimal, as in etcd.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ClusterId(pub u64);

/// A rolling hash of what applied entries did. Members have the same digest at the same index, if their digests began
/// at the same index. A digest starts afresh when a member starts from a file that etcd wrote.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Digest(pub u64);

impl Image for MemberId {
    fn save(&self, out: &mut Writer<'_>) {
        out.number(self.0);
    }

    fn load(bytes: &mut Reader<'_>) -> Result<MemberId, ImageError> {
        bytes.number().map(MemberId)
    }

    /// `None` is saved as 0, so `Some(MemberId(0))` is loaded as `None`.
    fn save_optional(member: Option<&MemberId>, out: &mut Writer<'_>) {
        out.number(MemberId::or_zero(member.copied()));
    }

    fn load_optional(bytes: &mut Reader<'_>) -> Result<Option<MemberId>, ImageError> {
        bytes.number().map(MemberId::unless_zero)
    }
}

// A masked image omits digests, because a digest could confirm a guess of a value.
image_by!(for Digest, |digest, out| out.number(if out.mask().is_some() { 0 } else { digest.0 }), |bytes| {
    bytes.number().map(Digest)
});

macro_rules! format_as_hex {
    ($($name:ident)*) => {$(
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:x}", self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:x}", self.0)
            }
        }
    )*};
}

format_as_hex!(MemberId ClusterId Digest);
