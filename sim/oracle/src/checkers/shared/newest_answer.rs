//! The newest revision that clients have seen: a later read must not show an older one.
use detcd_history::OpId;

/// The highest revision in any answer so far, and the call that returned it. Revision 0 before the first answer.
#[derive(Debug, Clone, Copy)]
pub struct NewestAnswer {
    pub revision: i64,
    pub op: OpId,
}

impl Default for NewestAnswer {
    fn default() -> NewestAnswer {
        NewestAnswer { revision: 0, op: OpId(0) }
    }
}

impl NewestAnswer {
    /// Records that `op` returned this revision.
    pub fn returned(&mut self, revision: i64, op: OpId) {
        if revision > self.revision {
            *self = NewestAnswer { revision, op };
        }
    }
}
