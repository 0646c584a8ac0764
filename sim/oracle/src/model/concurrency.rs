//! Locks and elections, as transactions on the keys of their contenders. They follow `mutex.go` and `election.go` in
//! `client/v3/concurrency` of etcd.
//!
//! `Lock` and `Campaign` take several steps: the contender [enters](enter), waits until its key is the [first], and
//! [leaves](leave) if its client gives up. Each other request is one step.
use detcd_history::{
    Body, Compare, Concurrency, Contender, Delete, Field, KeyValue, Keys, Put, Range, Relation, Request, Text, Txn,
};

use super::{Model, Refusal, Store};

/// Returns the range that holds the keys of all contenders for the lock or election `name`.
pub fn keys(name: &str) -> Keys {
    Keys { start: format!("{name}/").into(), end: Some(format!("{name}0").into()) }
}

/// The oldest key of the lock or election at `revision`. Its contender holds the lock, or leads.
pub fn first(store: &Store, name: &str, revision: i64) -> Option<KeyValue> {
    store.live(&keys(name), revision).min_by_key(|kv| kv.created).cloned()
}

/// Builds the transaction that creates the contender's key, or reads the key if it already exists.
pub fn enter(contender: &Contender, value: &Text) -> Request {
    let get = Request::Range(Range::new(Keys::one(contender.key())));
    Request::Txn(Txn { failure: vec![get], ..if_created(contender, 0, put(contender, value)) })
}

/// Gives the contender's key a new value, if it is still the key that was created at revision `created`.
pub fn proclaim(contender: &Contender, created: i64, value: &Text) -> Request {
    Request::Txn(if_created(contender, created, put(contender, value)))
}

/// Deletes the contender's key, if it is still the key that was created at revision `created`.
pub fn leave(contender: &Contender, created: i64) -> Request {
    Request::Txn(if_created(contender, created, delete(contender)))
}

/// Translates an `Unlock`, `Resign` or `Proclaim` request into the single write that implements it.
pub(super) fn write(request: &Concurrency) -> Request {
    match request {
        Concurrency::Unlock { contender } => delete(contender),
        Concurrency::Resign { contender, created } => leave(contender, *created),
        Concurrency::Proclaim { contender, created, value } => proclaim(contender, *created, value),
        _ => unreachable!("{request:?} is not one write"),
    }
}

pub(super) fn apply(model: &mut Model, request: &Concurrency) -> Result<Body, Refusal> {
    match (request, model.apply(&write(request))?) {
        (Concurrency::Proclaim { .. }, Body::Txn { succeeded: false, .. }) => Err(Refusal::NotElected),
        _ => Ok(Body::Done),
    }
}

fn if_created(contender: &Contender, created: i64, write: Request) -> Txn {
    let compare =
        Compare { keys: Keys::one(contender.key()), relation: Relation::Equal, field: Field::Created(created) };
    Txn { compares: vec![compare], success: vec![write], failure: Vec::new() }
}

fn put(contender: &Contender, value: &Text) -> Request {
    Request::Put(Put { key: contender.key(), value: Some(value.clone()), lease: contender.lease, ..Put::default() })
}

fn delete(contender: &Contender) -> Request {
    Request::Delete(Delete { keys: Keys::one(contender.key()), previous: false })
}
