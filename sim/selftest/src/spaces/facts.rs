//! Facts about what members have done.
use detcd_core::types::{Digest, Index, MemberId, Term};

/// Something that a member has done, such as voting or committing an entry. A fact stays true in all later states.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Fact {
    Led {
        term: Term,
        leader: MemberId,
    },
    Voted {
        term: Term,
        voter: MemberId,
        candidate: MemberId,
    },
    Applied {
        index: Index,
        digest: Digest,
    },
    /// The leader of `term` has committed the entry. `voters` are the voters that it knew before and after that step.
    Committed {
        index: Index,
        entry_term: Term,
        term: Term,
        voters: [Vec<MemberId>; 2],
    },
}

impl Fact {
    /// Returns the index of the entry that the fact is about.
    pub fn index(&self) -> Option<Index> {
        match self {
            Fact::Applied { index, .. } | Fact::Committed { index, .. } => Some(*index),
            Fact::Led { .. } | Fact::Voted { .. } => None,
        }
    }
}
