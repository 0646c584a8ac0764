//! Members that have applied the same number of log entries are in the same state.
//!
//! How it checks: the first member to apply an index defines its term, request, revision and digest. All others must
//! report the same, whether they apply the entry, start from their files or install a snapshot. After a start, and
//! after a snapshot is installed, the simulator also compares every version in the store with the model, because a
//! digest that was read from a file proves nothing about the rest of the file. An entry that is only previewed (see
//! `docs/internals/large-requests.md`) has no digest, but must agree in everything else.
//!
//! After each step in which a member has applied entries, its leases and their keys, its alarms, users, roles and
//! members are compared with the model's, whether the commands have succeeded or failed. So a wrong row is found even
//! if no call ever reads it.
//!
//! What it does not see: a wrong row that a later entry of the same step repairs; and damage in a store that the
//! member's digest does not cover, until the member next starts or installs a snapshot. If clients read the damaged
//! data, `strict_serializability` and `serializable_reads` report it.
use std::collections::BTreeMap;

use detcd_history::{Content, Event, NodeNumber, Stamped, node::NodeEvent};

use super::{
    CheckerConfig,
    shared::{
        expected_tables::ExpectedTables,
        finding::{CHECKED, Checker, Finding, NOTHING, Violation},
        log_replay::LogReplay,
        per_node::PerNode,
    },
};

pub struct StateMachineSafety {
    replay: LogReplay,
    tables: ExpectedTables,
    /// Whether each node has reported its recovery since it started. A process that is in a cluster of its own does
    /// not.
    is_observed: PerNode<bool>,
    /// Whether the replay has failed, so that the content of stores can no longer be checked.
    is_replay_broken: bool,
    /// The state after each index. Index 1 is at position 0.
    states: Vec<AppliedState>,
    /// The last index that each node has applied since it started.
    applied: PerNode<u64>,
    /// For each index that members have previewed but not applied yet, the state that the first preview reported.
    previews: BTreeMap<u64, AppliedState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct AppliedState {
    term: u64,
    request: u64,
    revision: i64,
    digest: u64,
    /// The first node that applied the entry.
    first: NodeNumber,
}

impl Checker for StateMachineSafety {
    fn observe(&mut self, event: &Stamped) -> Finding {
        match self.replay.observe(event) {
            Ok(Some(entry)) if !self.is_replay_broken => self.tables.follow(&entry, &self.replay.model),
            result => self.is_replay_broken |= result.is_err(),
        }
        match &event.event {
            Event::Store { node, revision, compacted, content } if !self.is_replay_broken => {
                return self.store(*node, *revision, *compacted, *content);
            }
            Event::Tables { node, index, tables } if self.is_observed[*node] => {
                return self.tables.check(*node, *index, tables);
            }
            Event::Accepted { request, change, member, .. } => self.tables.accepted(*request, change, *member),
            Event::Started { node, .. } => {
                self.applied[*node] = 0;
                self.is_observed[*node] = false;
            }
            Event::Node { node, event } => return self.node_event(*node, event),
            _ => {}
        }
        Ok(NOTHING)
    }
}

impl StateMachineSafety {
    pub fn new(config: &CheckerConfig) -> StateMachineSafety {
        let replay = LogReplay::new(config.model());
        StateMachineSafety {
            tables: ExpectedTables::new(config, &replay.model),
            replay,
            is_observed: PerNode::default(),
            is_replay_broken: false,
            states: Vec::new(),
            applied: PerNode::default(),
            previews: BTreeMap::new(),
        }
    }

    fn node_event(&mut self, node: NodeNumber, event: &NodeEvent) -> Finding {
        match event {
            NodeEvent::Recovered { applied, digest, .. } => {
                self.is_observed[node] = true;
                self.continued(node, "starts from", applied.0, digest.0)
            }
            NodeEvent::ConfChangeApplied { index, valid, .. } => {
                let request = self.states.get(index.0 as usize - 1).map_or(0, |state| state.request);
                self.tables.conf_change(node, index.0, request, *valid)
            }
            NodeEvent::SnapshotInstalled { index, digest, .. } => self.continued(node, "installs", index.0, digest.0),
            NodeEvent::Applied { index, term, request, revision, digest } => {
                let (term, request, revision, digest) = (term.0, request.0, revision.0, digest.0);
                self.applied(index.0, AppliedState { term, request, revision, digest, first: node })
            }
            NodeEvent::Previewed { index, term, request, revision } => {
                let state =
                    AppliedState { term: term.0, request: request.0, revision: revision.0, digest: 0, first: node };
                let applied = self.states.get(index.0 as usize - 1).copied();
                check_preview(index.0, state, applied.unwrap_or_else(|| *self.previews.entry(index.0).or_insert(state)))
            }
            _ => Ok(NOTHING),
        }
    }

    /// Checks the state of a node that continues from a snapshot at `index`.
    fn continued(&mut self, node: NodeNumber, how: &str, index: u64, digest: u64) -> Finding {
        self.applied[node] = index;
        let Some(position) = (index as usize).checked_sub(1) else { return Ok(NOTHING) };
        let subject = format!("{node} {how} a snapshot at index {index}");
        let Some(known) = self.states.get(position) else {
            let got = "no member has applied so many entries";
            return Violation::new(subject, "a state that some member had", got).at_index(index).report();
        };
        if known.digest != digest {
            let (expected, got) = (format!("digest {:x}, as on {}", known.digest, known.first), format!("{digest:x}"));
            return Violation::new(subject, expected, got).at_index(index).at_revision(known.revision).report();
        }
        Ok(CHECKED)
    }

    fn store(&mut self, node: NodeNumber, revision: i64, compacted: i64, content: Content) -> Finding {
        let (subject, now) =
            (format!("the store of {node} at revision {revision}"), self.replay.model.store.revision());
        let violation =
            |expected: String, got: String| Violation::new(subject, expected, got).at_revision(revision).report();
        if revision > now {
            let expected = format!("revision {now} or earlier, as no member has applied more");
            return violation(expected, format!("revision {revision}"));
        }
        let newest = self.replay.model.state().compacted;
        if compacted > newest {
            return violation(format!("a compaction at {newest} or earlier"), format!("one at {compacted}"));
        }
        let expected = self.replay.model.store.content(revision, compacted);
        if content != expected {
            let expected = format!("the versions that the log produces (hash {:x})", expected.0);
            return violation(expected, format!("other versions (hash {:x})", content.0));
        }
        Ok(CHECKED)
    }

    fn applied(&mut self, index: u64, state: AppliedState) -> Finding {
        let node = state.first;
        let before = std::mem::replace(&mut self.applied[node], index);
        if index != before + 1 {
            let expected = format!("entry {}, the next one", before + 1);
            let violation = Violation::new(format!("{node} applies an entry"), expected, format!("entry {index}"));
            return violation.at_index(index).report();
        }
        let counts =
            self.previews.remove(&index).map_or(Ok(NOTHING), |preview| check_preview(index, preview, state))?;
        let position = index as usize - 1;
        if position == self.states.len() {
            self.states.push(state);
        }
        let known = self.states[position];
        if known != (AppliedState { first: known.first, ..state }) {
            let expected = format!("the same as on {}: {}", known.first, known.show());
            let violation = Violation::new(format!("{node} has applied entry {index}"), expected, state.show());
            return violation.at_index(index).at_revision(known.revision).report();
        }
        Ok(counts + CHECKED)
    }
}

fn check_preview(index: u64, preview: AppliedState, other: AppliedState) -> Finding {
    if (preview.term, preview.request, preview.revision) == (other.term, other.request, other.revision) {
        return Ok(CHECKED);
    }
    let subject = format!("{} has previewed entry {index}", preview.first);
    let expected = format!("the same as on {}, but for the digest: {}", other.first, other.show());
    Violation::new(subject, expected, preview.show()).at_index(index).report()
}

impl AppliedState {
    fn show(&self) -> String {
        let AppliedState { term, request, revision, digest, .. } = self;
        format!("term {term}, request {request:x}, revision {revision}, digest {digest:x}")
    }
}
