//! Finds, without a search, an answer whose revisions contradict those of earlier answers. No order of the operations
//! can explain such an answer.
use std::collections::{BTreeMap, BTreeSet};

use super::op::{Change, EtcdOp, Key, Value};
use crate::operation::{Impossible, Operation};

pub fn impossible_answer(operations: &[&Operation<EtcdOp>]) -> Option<Impossible> {
    let mut events = Vec::new();
    for (place, operation) in operations.iter().enumerate() {
        events.push((operation.called_at, false, place));
        events.extend(operation.returned_at.map(|at| (at, true, place)));
    }
    events.sort_unstable();
    let mut known = Known::default();
    let mut revision_at_call = vec![0; operations.len()];
    for (_, is_return, operation) in events {
        let op = &operations[operation].op;
        if !is_return {
            revision_at_call[operation] = known.revision;
            known.puts.extend(op.actions().filter_map(|action| action.change(|_| false)));
        } else if let Err(expected) = known.add(op, revision_at_call[operation]) {
            return Some(Impossible { operation, expected });
        }
    }
    None
}

/// The facts that the history's answers have established so far. When a method returns an error, its text says what was
/// expected instead of the answer.
#[derive(Default)]
struct Known {
    /// The highest revision of an answer.
    revision: i64,
    /// The revisions that acknowledged writes have created.
    made: BTreeSet<i64>,
    /// The puts that were called.
    puts: BTreeSet<Change>,
    /// For each key, maps the revision of each known change to `(new value, until)`. The key is known to have kept that
    /// value up to revision `until`.
    changes: BTreeMap<Key, BTreeMap<i64, (Option<Value>, i64)>>,
}

impl Known {
    fn add(&mut self, op: &EtcdOp, revision_at_call: i64) -> Result<(), String> {
        let Some((revision, before)) = op.revision().zip(op.revision_before()) else { return Ok(()) };
        if before < revision_at_call {
            return Err(format!("a later revision, as the store was at {revision_at_call} before the call"));
        }
        if before < revision && !self.made.insert(revision) {
            return Err("a revision that no other write has made".to_owned());
        }
        self.revision = self.revision.max(revision);
        // A transaction may read a key and then change it, so a value that was read is only known to last until the
        // revision before the operation.
        for found in op.found().filter(|found| found.value.is_some() && !op.reads_the_past()) {
            let put = (found.key.clone(), found.value.clone());
            if !self.puts.contains(&put) {
                return Err(format!("a value of {:?} that was written", found.key));
            }
            self.add_change(put, found.modified, before.max(found.modified))?;
        }
        op.changes().try_for_each(|change| self.add_change(change, revision, revision))
    }

    /// Records a change that was made at revision `from` and was still the key's latest change at revision `until`.
    /// Fails if that contradicts a known change.
    fn add_change(&mut self, (key, value): Change, from: i64, until: i64) -> Result<(), String> {
        let changes = self.changes.entry(key.clone()).or_default();
        let latest = changes.range(..=until).next_back().filter(|(_, (_, known_until))| *known_until >= from);
        if let Some((at, (known, known_until))) = latest
            && (*at != from || *known != value)
        {
            let known = known.as_ref().map_or_else(|| "deleted".to_owned(), |value| format!("set to {value}"));
            return Err(format!(
                "what fits other answers: {key:?} was {known} at {at}, and unchanged until {known_until}"
            ));
        }
        let (_, known_until) = changes.entry(from).or_insert((value, until));
        *known_until = until.max(*known_until);
        Ok(())
    }
}
