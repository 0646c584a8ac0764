//! Replays the applied log on the model of the store. This yields the index at which each client's write took effect,
//! and the correct answer to the write.
//!
//! A node reports which request id it proposes for which call, so a client's write can be found in the log by that id.
//! The replay advances when the first node applies an entry, even if it does so only in a preview (see
//! `docs/internals/large-requests.md`). `state_machine_safety` checks that later nodes apply the same entry.
use std::collections::BTreeMap;

use detcd_history::{Body, Event, Identity, Lease, OpId, Request, Stamped, node::NodeEvent};

use super::finding::{Stop, Violation};
use crate::{
    describe,
    model::{Model, Refusal},
};

#[derive(Default)]
pub struct LogReplay {
    /// The model after the last entry that was replayed.
    pub model: Model,
    /// The last index that was replayed.
    index: u64,
    writes: BTreeMap<OpId, Write>,
    /// Maps a request id in the log to the call that it was proposed for.
    requests: BTreeMap<u64, OpId>,
    /// The user that each log entry names, keyed by the id of its request.
    identities: BTreeMap<u64, Identity>,
}

struct Write {
    /// The write's request. `None` once it is applied.
    request: Option<Request>,
    /// The index at which the write was applied, or 0 until then.
    index: u64,
}

/// The result of replaying a log entry, which happens when the first node applies it.
pub struct AppliedEntry {
    pub index: u64,
    /// The revision of the store before the entry.
    pub revision_before: i64,
    /// The write in the entry. `None` if the entry is not a client's write.
    pub write: Option<AppliedWrite>,
}

pub struct AppliedWrite {
    pub op: OpId,
    /// The user that the write's log entry names.
    pub identity: Option<Identity>,
    /// The correct answer to the write.
    pub answer: Result<Body, Refusal>,
}

impl LogReplay {
    pub fn new(model: Model) -> LogReplay {
        LogReplay { model, ..LogReplay::default() }
    }

    /// If this event is the first in which any node applies an entry, returns that entry. Returns an error if the log
    /// contradicts the clients' calls or the model.
    pub fn observe(&mut self, event: &Stamped) -> Result<Option<AppliedEntry>, Stop> {
        match &event.event {
            Event::Call { op, request, .. } if request.writes() => {
                self.writes.insert(*op, Write { request: Some(request.clone()), index: 0 });
                Ok(None)
            }
            Event::Node { event: NodeEvent::Proposed { trace, request }, .. } => {
                if self.writes.contains_key(&OpId(trace.0)) {
                    self.requests.insert(request.0, OpId(trace.0));
                }
                Ok(None)
            }
            // The leader itself proposes the revocation of an expired lease.
            Event::Node { event: NodeEvent::LeaseExpired { lease, request }, .. } => {
                self.add_own(request.0, Request::Revoke(Lease { lease: lease.0 }));
                Ok(None)
            }
            Event::OwnWrite { request, write, .. } => {
                self.add_own(*request, write.clone());
                Ok(None)
            }
            Event::OnBehalf { request, identity, .. } => {
                self.identities.insert(*request, identity.clone());
                Ok(None)
            }
            Event::Node {
                event:
                    NodeEvent::Applied { index, request, revision, .. }
                    | NodeEvent::Previewed { index, request, revision, .. },
                ..
            } if index.0 > self.index => self.apply(index.0, request.0, revision.0).map(Some),
            _ => Ok(None),
        }
    }

    /// Adds a write that a member makes by itself. It has no call, so its request id serves as the call's id.
    fn add_own(&mut self, request: u64, write: Request) {
        self.writes.insert(OpId(request), Write { request: Some(write), index: 0 });
        self.requests.insert(request, OpId(request));
    }

    fn apply(&mut self, index: u64, request: u64, revision: i64) -> Result<AppliedEntry, Stop> {
        if index != self.index + 1 {
            let missing = self.index + 1;
            return Err(Stop::Undecided(format!("entry {index} is applied, but no node has applied entry {missing}")));
        }
        self.index = index;
        let violation = |subject: String, expected: String, got: String| {
            Violation::new(subject, expected, got).at_index(index).at_revision(revision).report()
        };
        let before = self.model.store.revision();
        let Some(op) = self.requests.get(&request).copied() else {
            if revision == before {
                return Ok(AppliedEntry { index, revision_before: before, write: None });
            }
            let expected = format!("the store to stay at revision {before}");
            return violation(
                format!("entry {index}, which no client wrote"),
                expected,
                format!("revision {revision}"),
            );
        };
        let write = self.writes.get_mut(&op).expect("requests belong to writes that were called");
        let first = std::mem::replace(&mut write.index, index);
        let Some(called) = write.request.take() else {
            let got = format!("it is applied at index {first} and again at index {index}");
            return violation(format!("call {op}"), "it to be applied once".into(), got);
        };
        let identity = self.identities.remove(&request);
        let answer = self.model.apply_as(&called, identity.as_ref());
        let after = self.model.store.revision();
        if revision != after {
            let subject = format!("entry {index}, call {op}: {}", describe::request(&called));
            let expected = format!("the store to go from revision {before} to revision {after}");
            return violation(subject, expected, format!("revision {revision}"));
        }
        Ok(AppliedEntry { index, revision_before: before, write: Some(AppliedWrite { op, identity, answer }) })
    }

    /// Returns the call that this request id was proposed for.
    pub fn op(&self, request: u64) -> Option<OpId> {
        self.requests.get(&request).copied()
    }

    /// The index at which the write was applied.
    pub fn index(&self, op: OpId) -> Option<u64> {
        self.writes.get(&op).map(|write| write.index).filter(|index| *index > 0)
    }
}
