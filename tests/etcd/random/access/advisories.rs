//! Tests the bypasses of access control that etcd's security advisories of 2026 describe. Each must be denied, while
//! the most similar harmless call is allowed.
use detcd_history::{
    Auth, Compare, Delete, Field, Grant, Keys, NO_END, Permission, Put, ROOT, Range, Relation, Request, Token, Txn,
};
use detcd_oracle::model::Refusal;

use super::{Call, Comparison};

const USER: &str = "alice";
/// The user may read and write `OWN`, may only write `INBOX`, and has no permission for `SECRET`.
const OWN: &str = "own";
const INBOX: &str = "inbox";
const SECRET: &str = "secret";
/// The key `SECRET` is attached to this lease. `FREE_LEASE` has no keys.
const SECRET_LEASE: i64 = 1;
const FREE_LEASE: i64 = 2;

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn a_nested_transaction_needs_the_rights_of_its_operations() {
    let compare = |key| Compare { keys: one(key), relation: Relation::Equal, field: Field::Version(1) };
    let nested = |key| {
        let operations = [Request::Range(Range::new(one(key))), Request::Put(put(key)), delete(key, false)];
        let otherwise = |operation| Request::Txn(Txn { failure: vec![operation], ..Txn::default() });
        let compares = Request::Txn(Txn { compares: vec![compare(key)], ..Txn::default() });
        let inner = operations.clone().map(inside).into_iter().chain(operations.map(otherwise)).chain([compares]);
        inner.flat_map(|txn| [inside(txn.clone()), inside(inside(txn))]).map(Call::Request).collect()
    };
    check(nested(SECRET), nested(OWN));
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn the_previous_version_needs_the_right_to_read() {
    let writes = |key, previous| at_each_depth([Request::Put(Put { previous, ..put(key) }), delete(key, previous)]);
    check(writes(INBOX, true), [writes(INBOX, false), writes(OWN, true)].concat());
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn attaching_a_lease_needs_the_right_to_write_its_keys() {
    let attach = |lease| at_each_depth([Request::Put(Put { lease, ..put(OWN) })]);
    check(attach(SECRET_LEASE), attach(FREE_LEASE));
}

#[test]
#[cfg_attr(quick, ignore = "needs etcd: run cargo xtask test")]
fn the_right_to_one_key_does_not_permit_a_watch_of_all_later_keys() {
    let until = |end: &str| Call::Watch(Keys { start: OWN.into(), end: Some(end.into()) });
    check(vec![until(NO_END), until("z")], vec![Call::Watch(one(OWN)), until("own\0")]);
}

fn check(denied: Vec<Call>, permitted: Vec<Call>) {
    let mut comparison = Comparison::start(false);
    let grant = |key, reads| Auth::GrantPermission(USER.into(), Permission { keys: one(key), reads, writes: true });
    let data = [SECRET_LEASE, FREE_LEASE].map(|lease| Request::Grant(Grant { lease, ttl: 900 }));
    let data = data.into_iter().chain([Put { lease: SECRET_LEASE, ..put(SECRET) }, put(INBOX)].map(Request::Put));
    let users = [ROOT, USER].into_iter().flat_map(|name| {
        let name = || name.into();
        [Auth::AddUser(name(), name()), Auth::AddRole(name()), Auth::GrantRole(name(), name())]
    });
    let users =
        users.chain([grant(OWN, true), grant(INBOX, false), Auth::Enable, Auth::LogIn(USER.into(), USER.into())]);
    for request in data.chain(users.map(Request::Auth)) {
        assert_eq!(comparison.call(&Call::Request(request), &None).unwrap().trouble(), None);
    }
    let token = Some(Token::new(USER.into(), comparison.op().0));
    for (calls, expected) in [(denied, Some(Some(Refusal::PermissionDenied))), (permitted, None)] {
        for call in calls {
            let outcome = comparison.call(&call, &token).unwrap_or_else(|difference| panic!("{difference}"));
            assert_eq!(outcome.trouble().map(Refusal::of), expected, "{call:?}");
        }
    }
}

/// Returns each request three times: by itself, in a transaction, and in a nested transaction.
fn at_each_depth(requests: impl IntoIterator<Item = Request>) -> Vec<Call> {
    let depths = |request: Request| [request.clone(), inside(request.clone()), inside(inside(request))];
    requests.into_iter().flat_map(depths).map(Call::Request).collect()
}

fn inside(operation: Request) -> Request {
    Request::Txn(Txn { success: vec![operation], ..Txn::default() })
}

fn one(key: &str) -> Keys {
    Keys::one(key.into())
}

fn put(key: &str) -> Put {
    Put { key: key.into(), value: Some("value".into()), ..Put::default() }
}

fn delete(key: &str, previous: bool) -> Request {
    Request::Delete(Delete { keys: one(key), previous })
}
