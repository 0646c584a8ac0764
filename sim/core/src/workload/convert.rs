//! Converts requests to etcd's messages, and etcd's answers back.
use std::sync::Arc;

use detcd_history::{
    Body, Compare, Delete, Field, KeyValue, Keys, OperationAnswer, Put, Range, Relation, Request, SortBy, SortOrder,
    Text, Txn, Watch, WatchedEvent,
};
use detcd_node::proto::{etcdserverpb as pb, mvccpb};
use pb::{compare::*, request_op::Request as Operation, response_op::Response};
use tonic::Status;

pub fn put(put: &Put) -> pb::PutRequest {
    let Put { key, value, lease, keeps_lease, previous } = put;
    let (ignore_value, value) = (value.is_none(), value.as_ref().map(bytes).unwrap_or_default());
    pb::PutRequest {
        key: bytes(key),
        value,
        lease: *lease,
        prev_kv: *previous,
        ignore_value,
        ignore_lease: *keeps_lease,
    }
}

pub fn range(range: &Range) -> pb::RangeRequest {
    use pb::range_request::{SortOrder as Order, SortTarget as Target};
    let Range { keys, revision, limit, serializable, keys_only, count_only, sort, modified, created } = range;
    let order = match sort.order {
        SortOrder::Unspecified => Order::None,
        SortOrder::Ascending => Order::Ascend,
        SortOrder::Descending => Order::Descend,
    };
    let target = match sort.by {
        SortBy::Key => Target::Key,
        SortBy::Version => Target::Version,
        SortBy::Created => Target::Create,
        SortBy::Modified => Target::Mod,
        SortBy::Value => Target::Value,
    };
    pb::RangeRequest {
        key: bytes(&keys.start),
        range_end: end(keys),
        revision: *revision,
        limit: *limit,
        serializable: *serializable,
        keys_only: *keys_only,
        count_only: *count_only,
        sort_order: order as i32,
        sort_target: target as i32,
        min_mod_revision: modified[0],
        max_mod_revision: modified[1],
        min_create_revision: created[0],
        max_create_revision: created[1],
    }
}

pub fn delete(delete: &Delete) -> pb::DeleteRangeRequest {
    let Delete { keys, previous } = delete;
    pb::DeleteRangeRequest { key: bytes(&keys.start), range_end: end(keys), prev_kv: *previous }
}

pub fn txn(txn: &Txn) -> pb::TxnRequest {
    let operations = |requests: &[Request]| requests.iter().map(operation).collect();
    pb::TxnRequest {
        compare: txn.compares.iter().map(compare).collect(),
        success: operations(&txn.success),
        failure: operations(&txn.failure),
    }
}

fn operation(request: &Request) -> pb::RequestOp {
    let operation = match request {
        Request::Put(request) => Operation::RequestPut(put(request)),
        Request::Range(request) => Operation::RequestRange(range(request)),
        Request::Delete(request) => Operation::RequestDeleteRange(delete(request)),
        Request::Txn(request) => Operation::RequestTxn(txn(request)),
        other => unreachable!("{other:?} is not an operation of a transaction"),
    };
    pb::RequestOp { request: Some(operation) }
}

fn compare(compare: &Compare) -> pb::Compare {
    let Compare { keys, relation, field } = compare;
    let result = match relation {
        Relation::Equal => CompareResult::Equal,
        Relation::NotEqual => CompareResult::NotEqual,
        Relation::Less => CompareResult::Less,
        Relation::Greater => CompareResult::Greater,
    };
    let (target, than) = match field {
        Field::Value(than) => (CompareTarget::Value, TargetUnion::Value(bytes(than))),
        Field::Version(than) => (CompareTarget::Version, TargetUnion::Version(*than)),
        Field::Created(than) => (CompareTarget::Create, TargetUnion::CreateRevision(*than)),
        Field::Modified(than) => (CompareTarget::Mod, TargetUnion::ModRevision(*than)),
        Field::Lease(than) => (CompareTarget::Lease, TargetUnion::Lease(*than)),
    };
    pb::Compare {
        result: result as i32,
        target: target as i32,
        key: bytes(&keys.start),
        range_end: end(keys),
        target_union: Some(than),
    }
}

pub fn put_answer(response: pb::PutResponse) -> Body {
    Body::Put { previous: response.prev_kv.map(key_value) }
}

pub fn range_answer(response: pb::RangeResponse) -> Body {
    let kvs = response.kvs.into_iter().map(key_value).collect();
    Body::Range { kvs, count: response.count, more: response.more }
}

pub fn delete_answer(response: pb::DeleteRangeResponse) -> Body {
    let previous = response.prev_kvs.into_iter().map(key_value).collect();
    Body::Delete { deleted: response.deleted, previous }
}

pub fn txn_answer(response: pb::TxnResponse) -> Result<Body, Status> {
    let answer = |operation: pb::ResponseOp| {
        let (header, body) = match operation.response {
            Some(Response::ResponsePut(response)) => (response.header, put_answer(response)),
            Some(Response::ResponseRange(response)) => (response.header, range_answer(response)),
            Some(Response::ResponseDeleteRange(response)) => (response.header, delete_answer(response)),
            Some(Response::ResponseTxn(response)) => (response.header, txn_answer(response)?),
            None => return Err(Status::internal("an answer in a transaction is empty")),
        };
        Ok(OperationAnswer { revision: header.map_or(0, |header| header.revision), body })
    };
    let responses = response.responses.into_iter().map(answer).collect::<Result<_, _>>()?;
    Ok(Body::Txn { succeeded: response.succeeded, responses })
}

pub fn key_value(kv: mvccpb::KeyValue) -> KeyValue {
    KeyValue {
        key: text(&kv.key),
        value: text(&kv.value),
        created: kv.create_revision,
        modified: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

pub fn end(keys: &Keys) -> bytes::Bytes {
    keys.end.as_ref().map(bytes).unwrap_or_default()
}

pub fn bytes(text: &Text) -> bytes::Bytes {
    bytes::Bytes::copy_from_slice(text.as_bytes())
}

pub fn text(bytes: &[u8]) -> Text {
    Arc::from(String::from_utf8_lossy(bytes))
}

pub fn watch(watch: &Watch) -> pb::WatchCreateRequest {
    use pb::watch_create_request::FilterType;
    let filters = [(watch.no_puts, FilterType::Noput), (watch.no_deletes, FilterType::Nodelete)];
    pb::WatchCreateRequest {
        key: bytes(&watch.keys.start),
        range_end: end(&watch.keys),
        start_revision: watch.start,
        prev_kv: watch.previous,
        progress_notify: watch.progress,
        filters: filters.into_iter().filter(|(is_set, _)| *is_set).map(|(_, filter)| filter as i32).collect(),
        ..Default::default()
    }
}

pub fn watched(event: mvccpb::Event) -> WatchedEvent {
    let deleted = event.r#type == mvccpb::event::EventType::Delete as i32;
    let kv = key_value(event.kv.unwrap_or_default());
    WatchedEvent { kv, deleted, previous: event.prev_kv.map(key_value) }
}
