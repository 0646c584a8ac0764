//! The leases, alarms, users and members that the model has after each log entry.
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::Arc,
};

use detcd_history::{LeaseRow, NodeNumber, OperatorRequest, Tables};

use super::{
    finding::{CHECKED, Finding, NOTHING, Violation},
    log_replay::AppliedEntry,
};
use crate::{
    checkers::CheckerConfig,
    describe,
    model::{Model, Users, members},
};

pub struct ExpectedTables {
    /// The tables after each index, starting with index 0.
    after: Vec<Expected>,
    /// The model's users as of the last entry.
    users: Arc<Users>,
    /// The conf changes that members have accepted, by the ids of their requests. Each has the id of its member.
    accepted: BTreeMap<u64, (OperatorRequest, u64)>,
    /// The index of the last conf change.
    changed_at: u64,
    /// The lowest and the highest value of `--max-learners` that a member may have.
    learner_limits: [usize; 2],
}

#[derive(Clone)]
struct Expected {
    tables: Tables,
    /// False after a conf change that no operator has asked for, such as those with which a cluster's log begins. The
    /// next member that shows its tables then says who the members are.
    knows_members: bool,
}

impl ExpectedTables {
    pub fn new(config: &CheckerConfig, model: &Model) -> ExpectedTables {
        let state = model.state();
        let tables = Tables { compacted: state.compacted, users: Arc::new(state.users.table()), ..Tables::default() };
        ExpectedTables {
            after: vec![Expected { tables, knows_members: true }],
            users: state.users.clone(),
            accepted: BTreeMap::new(),
            changed_at: 0,
            learner_limits: [if config.varies_flags { 1 } else { config.learners_max }, config.learners_max],
        }
    }

    /// Adds the tables after the next entry, which the model has just applied.
    pub fn follow(&mut self, entry: &AppliedEntry, model: &Model) {
        let mut next = self.after[entry.index as usize - 1].clone();
        let state = model.state();
        follow_leases(&mut next.tables.leases, model, entry.revision_before);
        if !Arc::ptr_eq(&self.users, &state.users) {
            self.users = state.users.clone();
            next.tables.users = Arc::new(state.users.table());
        }
        if next.tables.alarms.iter().ne(&state.alarms) {
            next.tables.alarms = Arc::new(state.alarms.iter().copied().collect());
        }
        next.tables.compacted = state.compacted;
        self.after.push(next);
    }

    pub fn accepted(&mut self, request: u64, change: &OperatorRequest, member: u64) {
        self.accepted.insert(request, (change.clone(), member));
    }

    /// Applies the conf change at `index`, if `node` is the first member to apply it. `is_valid` is that member's
    /// verdict.
    pub fn conf_change(&mut self, node: NodeNumber, index: u64, request: u64, is_valid: bool) -> Finding {
        let Some(expected) = self.after.get_mut(index as usize).filter(|_| index > self.changed_at) else {
            return Ok(NOTHING);
        };
        self.changed_at = index;
        let Some((change, id)) = self.accepted.remove(&request).filter(|_| expected.knows_members) else {
            expected.knows_members = false;
            return Ok(NOTHING);
        };
        // The history does not say which limit the proposing member had, so the verdict has the benefit of the doubt.
        let learners_max = self.learner_limits[usize::from(is_valid)];
        let after = members::change(&expected.tables.members, &change, id, learners_max);
        if after.is_some() != is_valid {
            let verdict = |is_valid| if is_valid { "that it is made" } else { "that it is refused" };
            let subject = format!("{node} applies the request to {}", describe::operator_request(&change));
            return Violation::new(subject, verdict(!is_valid), verdict(is_valid)).at_index(index).report();
        }
        if let Some(after) = after {
            expected.tables.members = Arc::new(after);
        }
        Ok(CHECKED)
    }

    /// Compares a member's tables after the entry at `index` with the model's.
    pub fn check(&mut self, node: NodeNumber, index: u64, got: &Tables) -> Finding {
        let Some(later) = self.after.get_mut(index as usize..).filter(|later| !later.is_empty()) else {
            return Ok(NOTHING);
        };
        if !later[0].knows_members && index >= self.changed_at {
            for expected in &mut *later {
                expected.tables.members = got.members.clone();
                expected.knows_members = true;
            }
        }
        let Some((what, expected, got)) = later[0].difference(got) else { return Ok(CHECKED) };
        Violation::new(format!("{what} on {node} after entry {index}"), expected, got).at_index(index).report()
    }
}

/// Updates the leases after an entry that has found the store at `revision_before`.
fn follow_leases(leases: &mut Arc<BTreeMap<i64, LeaseRow>>, model: &Model, revision_before: i64) {
    let state = model.state();
    if leases.iter().map(|(id, row)| (id, &row.ttl)).ne(&state.leases) {
        let keys = |id| leases.get(id).map(|row| row.keys.clone()).unwrap_or_default();
        *leases =
            Arc::new(state.leases.iter().map(|(id, ttl)| (*id, LeaseRow { ttl: *ttl, keys: keys(id) })).collect());
    }
    let changes = if state.revision > revision_before { model.store.changes(state.revision) } else { &[] };
    for key in changes.iter().map(|kv| &kv.key) {
        let lease_at = |revision| model.store.get(key, revision).map_or(0, |kv| kv.lease);
        let [old, new] = [revision_before, state.revision].map(lease_at);
        if old != new {
            let leases = Arc::make_mut(leases);
            if let Some(row) = leases.get_mut(&old) {
                row.keys.remove(key);
            }
            if let Some(row) = leases.get_mut(&new) {
                row.keys.insert(key.clone());
            }
        }
    }
}

/// What differs, what the model has there, and what the member has.
type Difference = (String, String, String);

impl Expected {
    fn difference(&self, got: &Tables) -> Option<Difference> {
        let Tables { compacted, leases, alarms, users, members } = &self.tables;
        let members = if self.knows_members { members } else { &got.members };
        value("the compacted revision", compacted, &got.compacted)
            .or_else(|| row(|id| format!("lease {id:x}"), leases, &got.leases))
            .or_else(|| value("the alarms", alarms, &got.alarms))
            .or_else(|| value("whether authentication is on", &users.is_enabled, &got.users.is_enabled))
            .or_else(|| value("the auth revision", &users.revision, &got.users.revision))
            .or_else(|| row(|name| format!("the roles of user {name}"), &users.users, &got.users.users))
            .or_else(|| row(|name| format!("the permissions of role {name}"), &users.roles, &got.users.roles))
            .or_else(|| row(|id| format!("member {id:x}"), &members.members, &got.members.members))
            .or_else(|| value("the removed members", &members.removed, &got.members.removed))
    }
}

fn value<T: PartialEq + Debug>(what: &str, expected: &T, got: &T) -> Option<Difference> {
    (expected != got).then(|| (what.to_owned(), format!("what the model has: {expected:?}"), format!("{got:?}")))
}

/// Finds the first row in which two tables differ. `name` describes the row with a given key.
fn row<K: Ord, V: PartialEq + Debug>(
    name: impl Fn(&K) -> String,
    expected: &BTreeMap<K, V>,
    got: &BTreeMap<K, V>,
) -> Option<Difference> {
    if expected == got {
        return None;
    }
    let keys: BTreeSet<_> = expected.keys().chain(got.keys()).collect();
    let key = keys.into_iter().find(|key| expected.get(key) != got.get(key))?;
    let show = |table: &BTreeMap<K, V>| table.get(key).map_or_else(|| "nothing".into(), |row| format!("{row:?}"));
    Some((name(key), format!("what the model has: {}", show(expected)), show(got)))
}
