//! Checks that all members have the same entry for a given index and term, that they have the same state after each
//! entry, and that each member applies its entries in order.
//!
//! `log_matching` and `state_machine_safety` check more, but need a history from the first entry on.
//!
//! This checker ignores hashes and digests that are 0, which stands for an unknown value.
use std::collections::BTreeMap;

use detcd_core::event::NodeEvent;
use detcd_history::{Event, NodeNumber, Stamped};
use detcd_oracle::checkers::{CHECKED, Checker, Finding, NOTHING, Violation};

#[derive(Default)]
pub struct Agreement {
    /// Maps `(index, term)` to the entry's hash and the first node that reported the entry.
    entries: BTreeMap<(u64, u64), (u64, NodeNumber)>,
    /// Maps a log index to the state after that entry, and the first node that reported that state.
    states: BTreeMap<u64, (State, NodeNumber)>,
    applied: BTreeMap<NodeNumber, u64>,
}

#[derive(Clone, Copy)]
struct State {
    revision: i64,
    digest: u64,
}

impl Checker for Agreement {
    fn observe(&mut self, event: &Stamped) -> Finding {
        let Event::Node { node, event } = &event.event else { return Ok(NOTHING) };
        match *event {
            NodeEvent::Appended { index, term, hash } if hash != 0 => self.appended(*node, index.0, term.0, hash),
            NodeEvent::Applied { index, .. } if self.applied.get(node).is_some_and(|last| last + 1 != index.0) => {
                let expected = format!("entry {}, the next one", self.applied[node] + 1);
                Violation::new(format!("{node} applies an entry"), expected, format!("entry {index}")).report()
            }
            NodeEvent::Applied { index, revision, digest, .. }
            | NodeEvent::SnapshotInstalled { index, revision, digest, .. }
            | NodeEvent::Recovered { applied: index, revision, digest, .. } => {
                self.reached(*node, index.0, State { revision: revision.0, digest: digest.0 })
            }
            _ => Ok(NOTHING),
        }
    }
}

impl Agreement {
    fn appended(&mut self, node: NodeNumber, index: u64, term: u64, hash: u64) -> Finding {
        let (known, first) = *self.entries.entry((index, term)).or_insert((hash, node));
        // A member is not compared with itself, because a sole voter may reuse a term that it has forgotten in a crash.
        if first == node {
            return Ok(NOTHING);
        }
        if known == hash {
            return Ok(CHECKED);
        }
        let subject = format!("{node} appends entry {index} of term {term}");
        Violation::new(subject, format!("hash {known:x}, as on {first}"), format!("hash {hash:x}"))
            .at_index(index)
            .report()
    }

    fn reached(&mut self, node: NodeNumber, index: u64, state: State) -> Finding {
        self.applied.insert(node, index);
        let (known, first) = *self.states.entry(index).or_insert((state, node));
        let has_digests = known.digest != 0 && state.digest != 0;
        if known.revision == state.revision && (!has_digests || known.digest == state.digest) {
            return Ok(CHECKED);
        }
        let show = |State { revision, digest }| format!("revision {revision}, digest {digest:x}");
        let expected = format!("the same as on {first}: {}", show(known));
        Violation::new(format!("{node} has applied entry {index}"), expected, show(state)).at_index(index).report()
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::types::{Digest, Index, RequestId, Revision, Term};
    use detcd_history::Nanos;

    use super::*;

    /// Returns whether the checker accepts the event `last` from `node`, after n1 has reported one appended and one
    /// applied entry.
    fn holds(node: usize, last: NodeEvent) -> bool {
        let mut checker = Agreement::default();
        let mut observe = |node, event| {
            let event = Event::Node { node: NodeNumber(node), event };
            checker.observe(&Stamped { at: Nanos(0), sequence: 0, event }).is_ok()
        };
        assert!(observe(1, appended(2, 7)) && observe(1, applied(5, 3, 9)));
        observe(node, last)
    }

    fn appended(term: u64, hash: u64) -> NodeEvent {
        NodeEvent::Appended { index: Index(5), term: Term(term), hash }
    }

    fn applied(index: u64, revision: i64, digest: u64) -> NodeEvent {
        let (index, revision, digest) = (Index(index), Revision(revision), Digest(digest));
        NodeEvent::Applied { index, term: Term(2), request: RequestId(0), revision, digest }
    }

    #[test]
    fn another_entry_or_state_is_a_violation_unless_it_is_not_known() {
        assert!([appended(2, 7), appended(3, 8), appended(2, 0)].into_iter().all(|event| holds(2, event)));
        assert!(holds(2, applied(5, 3, 9)) && holds(2, applied(5, 3, 0)) && holds(1, applied(6, 4, 1)));
        assert!(![appended(2, 8), applied(5, 4, 0), applied(5, 3, 1)].into_iter().any(|event| holds(2, event)));
        assert!(!holds(1, applied(7, 4, 1)));
    }
}
