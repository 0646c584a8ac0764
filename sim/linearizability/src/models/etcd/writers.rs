//! Works out from the answers of a history which write made each revision.
//!
//! A report may have hundreds of unanswered writes, and any of them could have created any revision. But an answer that
//! shows a key's value and mod revision reveals which write created that revision. If the history is linearizable, such
//! answers are correct, so the search can skip all orders that contradict them without missing a linearization.
use std::collections::{BTreeMap, BTreeSet};

use super::op::{Change, EtcdOp};

#[derive(Default)]
pub struct Writers {
    /// For each revision, the changes that it has made according to the answers and hints.
    changes: BTreeMap<i64, Vec<Change>>,
    /// For each put, the revisions that it has made according to the answers and hints. A put is listed only if no
    /// other operation puts the same value to the same key.
    revisions: BTreeMap<Change, BTreeSet<i64>>,
}

impl Writers {
    /// Collects the writers of revisions. `said` lists the changes that answers or hints show, each with its revision.
    pub fn new<'a>(history: impl Iterator<Item = &'a EtcdOp>, said: impl Iterator<Item = (Change, i64)>) -> Writers {
        let mut counts = BTreeMap::<Change, usize>::new();
        for put in history.flat_map(EtcdOp::actions).filter_map(|action| action.change(|_| false)) {
            *counts.entry(put).or_default() += 1;
        }
        let mut writers = Writers::default();
        // Ignore values that no operation has written. An answer with such a value is wrong, and must not make a
        // correct answer look wrong.
        let said = said.filter(|(change, _)| change.1.is_none() || counts.contains_key(change));
        for (change, revision) in said.collect::<BTreeSet<_>>() {
            if counts.get(&change) == Some(&1) {
                writers.revisions.entry(change.clone()).or_default().insert(revision);
            }
            writers.changes.entry(revision).or_default().push(change);
        }
        writers
    }

    /// Returns whether a write with these changes may have made `revision`. If answers contradict each other about a
    /// revision, any of them is accepted here, so that the search later fails at one of those answers.
    pub fn allow(&self, changes: &[Change], revision: i64) -> bool {
        let fits = |change| self.revisions.get(change).is_none_or(|revisions| revisions.contains(&revision));
        self.changes.get(&revision).is_none_or(|said| changes.iter().any(|change| said.contains(change)))
            && changes.iter().all(fits)
    }
}

/// Returns the changes that an answer shows, with their revisions.
pub fn said_by(op: &EtcdOp) -> impl Iterator<Item = (Change, i64)> {
    let read = op.found().filter_map(|found| Some(((found.key.clone(), Some(found.value.clone()?)), found.modified)));
    read.chain(op.changes().filter_map(|change| Some((change, op.revision()?))))
}
