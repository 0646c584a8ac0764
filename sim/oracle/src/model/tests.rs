//! Examples of the model's answers. `tests/etcd/random` compares it with etcd.
use detcd_history::{
    Compact, Compare, Delete, Field, KeyValue, NO_END, OperationAnswer, Put, Range, Relation, Sort, SortBy, SortOrder,
    Txn, Watch, WatchedEvent,
};

use super::*;

fn keys(start: &str, end: Option<&str>) -> Keys {
    Keys { start: start.into(), end: end.map(Into::into) }
}

fn put(key: &str, value: &str) -> Request {
    Request::Put(Put { key: key.into(), value: Some(value.into()), previous: true, ..Put::default() })
}

fn keep(key: &str) -> Request {
    Request::Put(Put { key: key.into(), ..Put::default() })
}

fn delete(keys: Keys, previous: bool) -> Request {
    Request::Delete(Delete { keys, previous })
}

fn get(key: &str) -> Request {
    Request::Range(Range::new(keys(key, None)))
}

fn compare_and_set(key: &str, expected: Option<&str>, new: &str) -> Request {
    Request::Txn(Txn::compare_and_set(&key.into(), expected.map(Into::into), new.into()))
}

fn kv(key: &str, value: &str, created: i64, modified: i64, version: i64) -> KeyValue {
    KeyValue { key: key.into(), value: value.into(), created, modified, version, lease: 0 }
}

fn found(kvs: &[KeyValue]) -> Body {
    Body::Range { kvs: kvs.to_vec(), count: kvs.len() as i64, more: false }
}

fn txn(succeeded: bool, responses: &[(i64, Body)]) -> Body {
    let answer = |(revision, body): &(i64, Body)| OperationAnswer { revision: *revision, body: body.clone() };
    Body::Txn { succeeded, responses: responses.iter().map(answer).collect() }
}

/// The expected answers were recorded from etcd.
#[test]
fn writes_have_the_answers_of_etcd() {
    let mut model = Model::default();
    let mut check = |request: Request, revision: i64, body: Body| {
        assert_eq!((model.apply(&request), model.store.revision()), (Ok(body), revision), "{request:?}");
    };
    let swapped = |revision| txn(true, &[(revision, Body::Put { previous: None })]);
    let kept = |revision, read: &[KeyValue]| txn(false, &[(revision, found(read))]);
    check(delete(keys("a", None), true), 1, Body::Delete { deleted: 0, previous: vec![] });
    check(put("b", "1"), 2, Body::Put { previous: None });
    check(put("b", "2"), 3, Body::Put { previous: Some(kv("b", "1", 2, 2, 1)) });
    check(compare_and_set("a", Some("x"), "y"), 3, kept(3, &[]));
    check(compare_and_set("a", None, "y"), 4, swapped(4));
    check(compare_and_set("a", None, "z"), 4, kept(4, &[kv("a", "y", 4, 4, 1)]));
    check(compare_and_set("b", Some("2"), "3"), 5, swapped(5));
    let previous = vec![kv("a", "y", 4, 4, 1), kv("b", "3", 2, 5, 3)];
    let all = || keys("a", Some("c"));
    check(delete(all(), true), 6, Body::Delete { deleted: 2, previous });
    check(put("b", "4"), 7, Body::Put { previous: None });
    check(delete(all(), false), 8, Body::Delete { deleted: 1, previous: vec![] });
    let changed = |revision| model.store.changes(revision).iter().map(|kv| &*kv.key).collect::<Vec<_>>().join(" ");
    assert_eq!([1, 2, 6, 8].map(changed), ["", "b", "a b", "b"]);
}

#[test]
fn a_transaction_compares_before_it_writes_and_reads_what_it_wrote() {
    let mut model = Model::default();
    model.apply(&put("a", "1")).unwrap();
    let inner = Txn {
        compares: vec![Compare { keys: keys("a", None), relation: Relation::Equal, field: Field::Version(1) }],
        success: vec![delete(keys("b", None), false)],
        failure: vec![],
    };
    let success = vec![get("a"), put("a", "2"), get("a"), Request::Txn(inner), keep("c")];
    let request = Request::Txn(Txn { success: success.clone(), ..Txn::default() });
    assert_eq!(model.apply(&request), Err(Refusal::KeyNotFound));
    assert_eq!(
        (model.store.revision(), model.store.get("a", 2).cloned()),
        (2, Some(kv("a", "1", 2, 2, 1))),
        "it was refused as a whole"
    );
    let mut deleted_before = vec![delete(keys("a", Some(NO_END)), false), keep("a")];
    let refused = Request::Txn(Txn { success: deleted_before.clone(), ..Txn::default() });
    assert_eq!(model.apply(&refused), Err(Refusal::KeyNotFound));
    // All operations are checked against the unchanged store before any of them is executed.
    deleted_before.push(Request::Range(Range { revision: 99, ..Range::new(keys("a", None)) }));
    let refused = Request::Txn(Txn { success: deleted_before, ..Txn::default() });
    assert_eq!(model.apply(&refused), Err(Refusal::FutureRevision));
    let request = Request::Txn(Txn { success: success[..4].to_vec(), ..Txn::default() });
    let (old, new) = (kv("a", "1", 2, 2, 1), kv("a", "2", 2, 3, 2));
    let deleted = Body::Delete { deleted: 0, previous: vec![] };
    let responses = [
        (2, found(std::slice::from_ref(&old))),
        (3, Body::Put { previous: Some(old) }),
        (3, found(&[new])),
        (0, txn(true, &[(3, deleted)])),
    ];
    assert_eq!(model.apply(&request), Ok(txn(true, &responses)));
    assert_eq!(model.apply(&keep("a")), Ok(Body::Put { previous: None }));
    assert_eq!(model.store.get("a", 4).cloned(), Some(kv("a", "2", 2, 4, 3)));
}

#[test]
fn a_range_can_be_read_at_any_revision() {
    let mut model = Model::default();
    for (key, value) in [("a", "1"), ("b", "2"), ("c", "3"), ("a", "4")] {
        model.apply(&put(key, value)).unwrap();
    }
    model.apply(&delete(keys("b", None), false)).unwrap();
    let check = |keys: Keys, revision: i64, limit: i64, expected: &[KeyValue], count: i64, more: bool| {
        let body = Body::Range { kvs: expected.to_vec(), count, more };
        let request = Request::Range(Range { limit, ..Range::new(keys) });
        assert_eq!(model.read_keys(&request, &State::at(revision)), Ok(body), "{request:?} at {revision}");
    };
    let (old, new, b, c) = (kv("a", "1", 2, 2, 1), kv("a", "4", 2, 5, 2), kv("b", "2", 3, 3, 1), kv("c", "3", 4, 4, 1));
    check(keys("a", None), 1, 0, &[], 0, false);
    check(keys("a", None), 4, 0, std::slice::from_ref(&old), 1, false);
    check(keys("a", Some("d")), 4, 0, &[old, b, c.clone()], 3, false);
    check(keys("a", Some("d")), 6, 0, &[new.clone(), c.clone()], 2, false);
    check(keys("a", Some(NO_END)), 6, 0, &[new.clone(), c.clone()], 2, false);
    check(keys("a", Some("d")), 6, 1, &[new], 2, true);
    check(keys("b", Some("d")), 6, 1, &[c], 1, false);
    check(keys("d", Some("a")), 6, 0, &[], 0, false);
    check(keys("a", Some("a")), 6, 0, &[], 0, false);
    let read = |range: Range| model.read_keys(&Request::Range(range), &State::at(6));
    let count = Body::Range { kvs: vec![], count: 2, more: false };
    assert_eq!(read(Range { count_only: true, limit: 1, ..Range::new(keys("a", Some("d"))) }), Ok(count));
    assert_eq!(read(Range { keys_only: true, ..Range::new(keys("a", None)) }), Ok(found(&[kv("a", "", 2, 5, 2)])));
    assert_eq!(read(Range { revision: 7, ..Range::new(keys("a", None)) }), Err(Refusal::FutureRevision));
}

/// The expected answers follow `node/core/tests/etcd`, which compares with etcd.
#[test]
fn a_range_can_be_sorted_and_bounded() {
    let mut model = Model::default();
    for (key, value) in [("a", "1"), ("b", "3"), ("c", "2"), ("a", "1")] {
        model.apply(&put(key, value)).unwrap();
    }
    let check = |range: Range, expected: &str, more: bool| {
        let Ok(Body::Range { kvs, count: 3, more: got }) =
            model.read_keys(&Request::Range(range.clone()), &State::at(5))
        else {
            panic!("{range:?}");
        };
        let found: String = kvs.iter().map(|kv| &*kv.key).collect();
        assert_eq!((&found[..], got), (expected, more), "{range:?}");
    };
    let all = || Range::new(keys("a", Some("d")));
    let sort = |by, order| Sort { by, order };
    check(Range { sort: sort(SortBy::Value, SortOrder::Ascending), ..all() }, "acb", false);
    check(Range { sort: sort(SortBy::Modified, SortOrder::Descending), limit: 2, ..all() }, "ac", true);
    check(Range { sort: sort(SortBy::Key, SortOrder::Descending), limit: 1, ..all() }, "c", true);
    // Without an order only the first two keys are sorted.
    check(Range { sort: sort(SortBy::Modified, SortOrder::Unspecified), limit: 1, ..all() }, "b", true);
    check(Range { modified: [4, 0], ..all() }, "ac", false);
    check(Range { modified: [0, 4], created: [3, 0], limit: 1, ..all() }, "b", true);
}

#[test]
fn a_watch_may_miss_only_what_a_compaction_at_its_revision_has_removed() {
    let mut model = Model::default();
    let operations = vec![put("a", "1"), put("b", "1"), delete(keys("b", Some(NO_END)), false)];
    model.apply(&Request::Txn(Txn { compares: Vec::new(), success: operations, failure: Vec::new() })).unwrap();
    model.apply(&put("b", "2")).unwrap();
    let watch = Watch {
        keys: keys("b", None),
        start: 2,
        previous: false,
        no_puts: false,
        no_deletes: false,
        progress: false,
        is_slow: false,
        token: None,
    };
    let deletion = [WatchedEvent { kv: kv("b", "", 0, 2, 0), deleted: true, previous: None }];
    assert!(model.check_events(&watch, 2, &deletion).is_err());
    model.apply(&Request::Compact(Compact { revision: 2, physical: false })).unwrap();
    assert_eq!(model.check_events(&watch, 2, &deletion), Ok(()));
    assert_eq!(model.check_events(&watch, 2, &[]), Err(deletion.to_vec()));
}
