//! Puts, ranges, deletes and transactions, as in etcd's `server/etcdserver/txn/txn.go`.
use std::cmp::Ordering;

use detcd_history::{
    Body, Compare, Field, KeyValue, OperationAnswer, Put, Range, Relation, Request, SortBy, SortOrder, Txn,
};

use super::{Refusal, State, Store};

/// Checks and executes a write. `state` must be the current state.
pub fn write(store: &mut Store, request: &Request, state: &State) -> Result<Body, Refusal> {
    check(store, request, state)?;
    Ok(execute(store, request))
}

pub fn read(store: &Store, request: &Request, state: &State) -> Result<Body, Refusal> {
    check(store, request, state)?;
    Ok(look_up(store, request, state.revision))
}

/// Checks that the revisions, keys and leases that a request needs exist. As in etcd's `checkTxn`, every operation is
/// checked against the store as it was before the request.
fn check(store: &Store, request: &Request, state: &State) -> Result<(), Refusal> {
    let is_txn = matches!(request, Request::Txn(_));
    let lacks_lease = |put: &Put| put.lease != 0 && !state.leases.contains_key(&put.lease);
    let lacks_key = |put: &Put| put.needs_key() && store.get(&put.key, state.revision).is_none();
    // Outside of a transaction a negative revision means the current one.
    let is_past = |revision: i64| revision > 0 || revision < 0 && is_txn;
    let operations = operations(store, request, state.revision);
    for operation in &operations {
        return Err(match operation {
            Request::Range(range) if range.revision > state.revision => Refusal::FutureRevision,
            Request::Range(range) if is_past(range.revision) && range.revision < state.compacted => Refusal::Compacted,
            // A put outside of a transaction has its lease checked before its key.
            Request::Put(put) if !is_txn && lacks_lease(put) => Refusal::LeaseNotFound,
            Request::Put(put) if lacks_key(put) => Refusal::KeyNotFound,
            Request::Put(put) if lacks_lease(put) => Refusal::LeaseNotFound,
            _ => continue,
        });
    }
    // A put that keeps the value or the lease of a key is refused if the same transaction has already deleted that key.
    // etcd crashes in this case.
    let mut deleted = Vec::new();
    for operation in operations {
        match operation {
            Request::Delete(delete) => deleted.push(&delete.keys),
            Request::Put(put) if put.needs_key() && deleted.iter().any(|keys| keys.contains(&put.key)) => {
                return Err(Refusal::KeyNotFound);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns a flat list of the operations that a request executes at `revision`, including those in nested transactions.
fn operations<'a>(store: &Store, request: &'a Request, revision: i64) -> Vec<&'a Request> {
    let Request::Txn(txn) = request else { return vec![request] };
    branch(store, txn, revision).1.iter().flat_map(|operation| operations(store, operation, revision)).collect()
}

/// Returns whether the compares of a transaction hold at `revision`, and the operations of the branch that this result
/// selects.
fn branch<'a>(store: &Store, txn: &'a Txn, revision: i64) -> (bool, &'a [Request]) {
    let holds = |compare: &Compare| {
        let mut kvs = store.live(&compare.keys, revision).peekable();
        if kvs.peek().is_none() { is_satisfied(compare, None) } else { kvs.all(|kv| is_satisfied(compare, Some(kv))) }
    };
    let succeeded = txn.compares.iter().all(holds);
    (succeeded, if succeeded { &txn.success } else { &txn.failure })
}

fn execute(store: &mut Store, request: &Request) -> Body {
    match request {
        Request::Put(put) => {
            let previous = store.get(&put.key, store.visible_revision()).cloned();
            let kept = || previous.as_ref().expect("the request was checked");
            let value = put.value.clone().unwrap_or_else(|| kept().value.clone());
            store.put(&put.key, value, if put.keeps_lease { kept().lease } else { put.lease });
            Body::Put { previous: previous.filter(|_| put.previous) }
        }
        Request::Delete(delete) => {
            let deleted = store.delete(&delete.keys);
            Body::Delete { deleted: deleted.len() as i64, previous: if delete.previous { deleted } else { Vec::new() } }
        }
        Request::Txn(txn) => {
            // The compares of nested transactions also see the store as it was before the request.
            let (succeeded, operations) = branch(store, txn, store.revision());
            let responses = operations.iter().map(|operation| {
                let body = execute(store, operation);
                operation_answer(store.visible_revision(), body)
            });
            Body::Txn { succeeded, responses: responses.collect() }
        }
        _ => look_up(store, request, store.visible_revision()),
    }
}

fn look_up(store: &Store, request: &Request, revision: i64) -> Body {
    match request {
        Request::Range(request) => range(store, request, revision),
        Request::Txn(txn) => {
            let (succeeded, operations) = branch(store, txn, revision);
            let answer = |operation| operation_answer(revision, look_up(store, operation, revision));
            Body::Txn { succeeded, responses: operations.iter().map(answer).collect() }
        }
        _ => unreachable!("{request:?} does not read keys"),
    }
}

/// The answer to a range request when the store is at revision `now`.
fn range(store: &Store, range: &Range, now: i64) -> Body {
    let revision = if range.revision <= 0 { now } else { range.revision };
    let mut kvs: Vec<_> = store.live(&range.keys, revision).cloned().collect();
    let count = kvs.len() as i64;
    if range.count_only {
        return Body::Range { kvs: Vec::new(), count, more: false };
    }
    let is_within = |[least, most]: [i64; 2], revision| revision >= least && (most == 0 || revision <= most);
    kvs.retain(|kv| is_within(range.modified, kv.modified) && is_within(range.created, kv.created));
    let limit = if range.limit > 0 { range.limit as usize } else { usize::MAX };
    // If a request names a sort field but no sort order, etcd first reads one key more than the limit, and sorts only
    // these keys.
    if range.sort.order == SortOrder::Unspecified && !range.has_bounds() {
        kvs.truncate(limit.saturating_add(1));
    }
    kvs.sort_by(|a, b| {
        let order = order_by(range.sort.by, a, b);
        if range.sort.order == SortOrder::Descending { order.reverse() } else { order }
    });
    let more = kvs.len() > limit;
    kvs.truncate(limit);
    if range.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value = "".into());
    }
    Body::Range { kvs, count, more }
}

/// The answer of an operation in a transaction. As in etcd, an inner transaction does not report its revision.
fn operation_answer(revision: i64, body: Body) -> OperationAnswer {
    OperationAnswer { revision: if matches!(body, Body::Txn { .. }) { 0 } else { revision }, body }
}

/// Whether a key satisfies the compare; `None` is a key that does not exist.
fn is_satisfied(compare: &Compare, kv: Option<&KeyValue>) -> bool {
    let number = |of: fn(&KeyValue) -> i64, than: &i64| kv.map_or(0, of).cmp(than);
    let order = match &compare.field {
        Field::Version(than) => number(|kv| kv.version, than),
        Field::Created(than) => number(|kv| kv.created, than),
        Field::Modified(than) => number(|kv| kv.modified, than),
        Field::Lease(than) => number(|kv| kv.lease, than),
        // A missing value satisfies no relation, not even `NotEqual`.
        Field::Value(than) => match kv {
            Some(kv) => kv.value.cmp(than),
            None => return false,
        },
    };
    match compare.relation {
        Relation::Equal => order.is_eq(),
        Relation::NotEqual => order.is_ne(),
        Relation::Less => order.is_lt(),
        Relation::Greater => order.is_gt(),
    }
}

fn order_by(field: SortBy, a: &KeyValue, b: &KeyValue) -> Ordering {
    match field {
        SortBy::Key => a.key.cmp(&b.key),
        SortBy::Version => a.version.cmp(&b.version),
        SortBy::Created => a.created.cmp(&b.created),
        SortBy::Modified => a.modified.cmp(&b.modified),
        SortBy::Value => a.value.cmp(&b.value),
    }
}
