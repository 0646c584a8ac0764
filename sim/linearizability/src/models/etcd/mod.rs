//! etcd as its robustness tests see it (`EtcdState.Step` in `tests/robustness/model`): keys with revisions and
//! versions, transactions, leases that do not expire, and compactions.
//!
//! All keys share the revision, so there are no partitions. The store is empty at first. As in etcd's model, the state
//! keeps no old versions. For a read at a past revision, the model therefore checks only the answer's revision, and not
//! the returned keys.
mod impossible;
mod op;
mod writers;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use self::writers::Writers;
pub use self::{
    op::{Action, Change, Condition, EtcdOp, Found, Key, KeyValue, Range, Reply, Request, Value},
    writers::said_by,
};
use crate::operation::{Effect, Impossible, Model, Operation};

/// The model for one history.
pub struct Etcd {
    writers: Writers,
    has_versions: bool,
    /// The lowest compaction revision that would explain an "already compacted" error, among the errors that no earlier
    /// successful compaction explains. The search tries an unanswered compaction only if its revision is at least this
    /// high, and never if this is `None`.
    unexplained_compaction: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct EtcdState {
    revision: i64,
    compacted: i64,
    keys: Arc<BTreeMap<Key, Stored>>,
    leases: Arc<BTreeSet<i64>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Stored {
    value: Value,
    modified: i64,
    version: i64,
    lease: i64,
}

impl Etcd {
    /// Creates the model for this history. `hints` are further changes with their revisions, which guide the search but
    /// are not checked. A wrong hint can hide a linearization, so only a model without hints may refute a history.
    pub fn new(history: &[Operation<EtcdOp>], hints: &[(Change, i64)]) -> Etcd {
        let ops = || history.iter().map(|operation| &operation.op);
        let said = ops().filter(|op| !op.reads_the_past()).flat_map(said_by);
        let compactions = |reply: Reply| {
            history.iter().filter_map(move |operation| match operation.op.request {
                Request::Compact(revision) if operation.op.reply.as_ref() == Some(&reply) => {
                    Some((revision, operation))
                }
                // A read at revision N fails as compacted only after a compaction at N + 1 or later.
                Request::Range { revision, .. } if operation.op.reply.as_ref() == Some(&reply) => {
                    Some((revision.saturating_add(1), operation))
                }
                _ => None,
            })
        };
        let done: Vec<_> = compactions(Reply::Compacted).collect();
        let unexplained = compactions(Reply::AlreadyCompacted).filter(|(revision, refused)| {
            !done.iter().any(|(at, done)| at >= revision && done.returned_at < Some(refused.called_at))
        });
        Etcd {
            writers: Writers::new(ops(), said.chain(hints.iter().cloned())),
            has_versions: ops().flat_map(EtcdOp::found).any(|found| found.version > 0),
            unexplained_compaction: unexplained.map(|(revision, _)| revision).min(),
        }
    }

    /// Executes a request. Returns `None` if the request puts a key with a lease that does not exist, which etcd
    /// refuses.
    fn execute(&self, state: &mut EtcdState, request: &Request) -> Option<Reply> {
        let mut failed = false;
        let mut results = Vec::new();
        let changes = state.changes(request);
        match request {
            Request::Range { revision, .. } if *revision > state.revision => return Some(Reply::FutureRevision),
            Request::Range { revision, .. } if (1..state.compacted).contains(revision) => {
                return Some(Reply::AlreadyCompacted);
            }
            Request::Range { range, .. } => results.push(self.find(state, range)),
            Request::Txn { conditions, success, failure } => {
                failed = !state.holds(conditions);
                for action in if failed { failure } else { success } {
                    results.push(self.act(state, action)?);
                }
            }
            Request::Grant(lease) => drop(Arc::make_mut(&mut state.leases).insert(*lease)),
            Request::Revoke(lease) => {
                Arc::make_mut(&mut state.leases).remove(lease);
                changes.iter().for_each(|(key, _)| drop(Arc::make_mut(&mut state.keys).remove(key)));
            }
            Request::Compact(revision) if *revision <= state.compacted => return Some(Reply::AlreadyCompacted),
            Request::Compact(revision) if *revision > state.revision => return Some(Reply::FutureRevision),
            Request::Compact(revision) => {
                state.compacted = *revision;
                return Some(Reply::Compacted);
            }
        }
        state.revision += i64::from(!changes.is_empty());
        Some(Reply::At { revision: state.revision, failed, results })
    }

    fn act(&self, state: &mut EtcdState, action: &Action) -> Option<Found> {
        match action {
            Action::Range(range) => Some(self.find(state, range)),
            Action::Put { lease, .. } if *lease != 0 && !state.leases.contains(lease) => None,
            Action::Put { key, value, lease } => {
                let version = state.keys.get(key).map_or(0, |stored| stored.version) + 1;
                let stored = Stored { value: value.clone(), modified: state.revision + 1, version, lease: *lease };
                Arc::make_mut(&mut state.keys).insert(key.clone(), stored);
                Some(Found::default())
            }
            Action::Delete(key) => {
                let deleted = Arc::make_mut(&mut state.keys).remove(key).into_iter().count();
                Some(Found { deleted, ..Found::default() })
            }
        }
    }

    fn find(&self, state: &EtcdState, Range { start, end, limit, keys_only }: &Range) -> Found {
        let is_in = |key: &Key| match &**end {
            "" => key == start,
            "\0" => true,
            _ => key < end,
        };
        let all = state.keys.range(start.clone()..).take_while(|(key, _)| is_in(key));
        let shown = all.clone().take(if *limit == 0 { usize::MAX } else { *limit }).map(|(key, stored)| KeyValue {
            key: key.clone(),
            value: (!keys_only).then(|| stored.value.clone()),
            modified: stored.modified,
            version: if self.has_versions { stored.version } else { 0 },
        });
        Found { keys: shown.collect(), count: all.count(), deleted: 0 }
    }

    /// Returns whether the search should try to apply a request without an answer in this state. It should only if the
    /// request could explain some answer in the history.
    fn is_useful(&self, state: &EtcdState, request: &Request) -> bool {
        if let Request::Compact(revision) = request {
            return self.unexplained_compaction.is_some_and(|unexplained| unexplained <= *revision);
        }
        // Only a request that changes keys is useful. An unanswered grant is useless, because no client learns the
        // lease's id. A revoke that deletes no key is also useless, because no answer depends on a lease being gone.
        let changes = state.changes(request);
        !changes.is_empty() && self.writers.allow(&changes, state.revision + 1)
    }
}

impl EtcdState {
    fn holds(&self, conditions: &[(Key, Condition)]) -> bool {
        conditions.iter().all(|(key, condition)| match (condition, self.keys.get(key)) {
            (Condition::Modified(revision), stored) => stored.map_or(0, |stored| stored.modified) == *revision,
            (Condition::Version(version), stored) => stored.map_or(0, |stored| stored.version) == *version,
        })
    }

    fn changes(&self, request: &Request) -> Vec<Change> {
        match request {
            Request::Txn { conditions, success, failure } => {
                let branch = if self.holds(conditions) { success } else { failure };
                branch.iter().filter_map(|action| action.change(|key| self.keys.contains_key(key))).collect()
            }
            Request::Revoke(lease) if *lease != 0 => {
                let attached = self.keys.iter().filter(|(_, stored)| stored.lease == *lease);
                attached.map(|(key, _)| (key.clone(), None)).collect()
            }
            _ => Vec::new(),
        }
    }
}

impl Model for Etcd {
    type State = EtcdState;
    type Op = EtcdOp;

    fn initial(&self) -> EtcdState {
        // etcd lets a client compact at revision 0, once.
        EtcdState { revision: 1, compacted: -1, keys: Arc::default(), leases: Arc::default() }
    }

    fn step(&self, state: &EtcdState, op: &EtcdOp) -> Option<EtcdState> {
        let is_worth_it = match &op.reply {
            None => self.is_useful(state, &op.request),
            Some(_) => op.revision().is_none_or(|revision| (state.revision..=state.revision + 1).contains(&revision)),
        };
        let mut next = is_worth_it.then(|| state.clone())?;
        let right = self.execute(&mut next, &op.request)?;
        let is_right = match (&op.reply, &right) {
            (None, _) => true,
            (Some(_), Reply::At { revision, .. }) if op.reads_the_past() => op.revision() == Some(*revision),
            (Some(reply), _) => *reply == right,
        };
        is_right.then_some(next)
    }

    fn effect(&self, op: &EtcdOp) -> Effect {
        let is_read = match (&op.request, &op.reply) {
            (Request::Range { .. }, _) | (_, Some(Reply::AlreadyCompacted | Reply::FutureRevision)) => true,
            (Request::Txn { .. }, None) => op.actions().all(|action| matches!(action, Action::Range(_))),
            (Request::Txn { .. }, Some(_)) => op.changes().next().is_none(),
            _ => false,
        };
        if is_read { Effect::None } else { Effect::Other }
    }

    fn is_too_late(&self, state: &EtcdState, op: &EtcdOp) -> bool {
        op.revision_before().is_some_and(|before| before < state.revision)
    }

    fn impossible(&self, operations: &[&Operation<EtcdOp>]) -> Option<Impossible> {
        impossible::impossible_answer(operations)
    }

    fn bytes(&self, state: &EtcdState) -> usize {
        state.keys.len() * size_of::<(Key, Stored)>() + state.leases.len() * size_of::<i64>()
    }

    fn expected(&self, state: &EtcdState, op: &EtcdOp) -> String {
        match self.execute(&mut state.clone(), &op.request) {
            None => "an error, as the lease does not exist".to_owned(),
            Some(Reply::At { revision, .. }) if op.reads_the_past() => format!("an answer at revision {revision}"),
            Some(reply) => reply.to_string(),
        }
    }
}
