//! The objects in the files of a report: the types of `tests/robustness/model` as Go's `encoding/json` writes them.
//!
//! A request with an unknown field is refused, because a new option could change what its right answer is.
use std::collections::BTreeSet;

use serde::Deserialize;

use crate::models::etcd::{self, Action, Change, Condition, EtcdOp, Found, Reply, Request, Value};

/// For a value of at least this many bytes, a recorded answer holds only the value's hash (`ToValueOrHash`).
const HASHED_BYTES_MIN: usize = 20;

/// Go writes an empty list as null.
type List<T> = Option<Vec<T>>;

/// An object of `operations.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Operation {
    pub client_id: u64,
    input: Input,
    /// The time of the call, in nanoseconds. `returned` has the same unit.
    pub call: i64,
    output: Output,
    #[serde(rename = "Return")]
    pub returned: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Input {
    r#type: String,
    range: Option<Range>,
    txn: Option<Txn>,
    lease_grant: Option<Lease>,
    lease_revoke: Option<Lease>,
    compact: Option<Compact>,
    defragment: Option<serde::de::IgnoredAny>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
struct Range {
    start: String,
    end: String,
    limit: usize,
    keys_only: bool,
    revision: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Txn {
    conditions: List<Compare>,
    operations_on_success: List<TxnOperation>,
    operations_on_failure: List<TxnOperation>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
struct Compare {
    key: String,
    expected_revision: i64,
    expected_version: i64,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
struct TxnOperation {
    r#type: String,
    range: Range,
    put: Put,
    delete: Delete,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
struct Put {
    key: String,
    value: ValueOrHash,
    #[serde(rename = "LeaseID")]
    lease: i64,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", deny_unknown_fields, default)]
struct Delete {
    key: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Lease {
    #[serde(rename = "LeaseID")]
    id: i64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Compact {
    revision: i64,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct ValueOrHash {
    value: String,
    hash: u32,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Output {
    txn: Option<TxnOutput>,
    range: Option<Results>,
    revision: i64,
    /// If this is not empty, the client got no answer.
    error: String,
    /// If this is not empty, the client got an answer, and that answer is this error.
    client_error: String,
    /// Set by etcd's validation if it has guessed the outcome. The record then lacks the client's real answer.
    #[serde(alias = "PartialResponse")]
    persisted: bool,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct TxnOutput {
    failure: bool,
    results: List<Results>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct Results {
    #[serde(rename = "KVs")]
    keys: List<KeyValue>,
    count: usize,
    deleted: usize,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct KeyValue {
    key: String,
    value: ValueOrHash,
    mod_revision: i64,
    version: i64,
}

/// An object of `watch.json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Watch {
    responses: List<WatchResponse>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct WatchResponse {
    events: List<WatchEvent>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct WatchEvent {
    r#type: String,
    key: String,
    value: ValueOrHash,
    revision: i64,
}

impl Watch {
    /// Returns the key changes that this watch's events show, each with its revision.
    pub fn changes(self) -> impl Iterator<Item = (Change, i64)> {
        let events = self.responses.into_iter().flatten().flat_map(|response| response.events).flatten();
        events.map(|WatchEvent { r#type, key, value, revision }| {
            ((key.into(), (r#type == "put-operation").then(|| value.into())), revision)
        })
    }
}

impl Operation {
    /// Converts the record to an operation. Returns `None` for a defragmentation, which is not linearizable and changes
    /// no key. An error says what was expected instead of this record.
    pub fn into_op(self) -> Result<Option<EtcdOp>, &'static str> {
        let Input { r#type, range, txn, lease_grant, lease_revoke, compact, defragment } = self.input;
        let request = match &*r#type {
            "range" => range.map(|range| Request::Range { revision: range.revision, range: range.into() }),
            "txn" => txn.map(Txn::into_request).transpose()?,
            "leaseGrant" => lease_grant.map(|lease| Request::Grant(lease.id)),
            "leaseRevoke" => lease_revoke.map(|lease| Request::Revoke(lease.id)),
            "compact" => compact.map(|compact| Request::Compact(compact.revision)),
            "defragment" if defragment.is_some() => return Ok(None),
            _ => None,
        };
        let request = request.ok_or(
            "a request of the type range, txn, leaseGrant, leaseRevoke, compact or defragment, with its field",
        )?;
        let reply = if self.output.error.is_empty() { Some(self.output.into_reply(&request)?) } else { None };
        Ok(Some(EtcdOp { request, reply }))
    }
}

impl Txn {
    fn into_request(self) -> Result<Request, &'static str> {
        let condition = |compare: Compare| match compare.expected_version {
            version @ 1.. => (compare.key.into(), Condition::Version(version)),
            _ => (compare.key.into(), Condition::Modified(compare.expected_revision)),
        };
        let action = |TxnOperation { r#type, range, put, delete }| match &*r#type {
            "range-operation" if range.revision == 0 => Ok(Action::Range(range.into())),
            "put-operation" => Ok(Action::Put { key: put.key.into(), value: put.value.into(), lease: put.lease }),
            "delete-operation" => Ok(Action::Delete(delete.key.into())),
            _ => Err("only puts, deletes and ranges of the present revision in a transaction"),
        };
        let actions = |branch: List<TxnOperation>| {
            let actions = branch.into_iter().flatten().map(action).collect::<Result<Vec<_>, _>>()?;
            let mut keys = BTreeSet::new();
            let is_valid = actions.iter().filter_map(|it| it.change(|_| true)).all(|(key, _)| keys.insert(key));
            is_valid.then_some(actions).ok_or("a transaction that writes each key at most once")
        };
        Ok(Request::Txn {
            conditions: self.conditions.into_iter().flatten().map(condition).collect(),
            success: actions(self.operations_on_success)?,
            failure: actions(self.operations_on_failure)?,
        })
    }
}

impl Output {
    fn into_reply(self, request: &Request) -> Result<Reply, &'static str> {
        let at = |failed, results| Ok(Reply::At { revision: self.revision, failed, results });
        match (request, self.range, self.txn) {
            _ if self.persisted => Err("the answer that the client got, or its error"),
            _ if self.client_error.ends_with("has been compacted") => Ok(Reply::AlreadyCompacted),
            _ if self.client_error.ends_with("is a future revision") => Ok(Reply::FutureRevision),
            _ if !self.client_error.is_empty() => Err("a `ClientError` only for a compacted or a future revision"),
            (Request::Compact(_), ..) => Ok(Reply::Compacted),
            _ if self.revision < 1 => Err("an `Output` with a `Revision` or an `Error`"),
            (Request::Grant(_) | Request::Revoke(_), ..) => at(false, Vec::new()),
            (Request::Range { range, .. }, Some(results), _) => at(false, vec![results.into_found(range.keys_only)]),
            (Request::Txn { success, failure, .. }, _, Some(txn)) => {
                let branch = if txn.failure { failure } else { success };
                let keys_only = |place| matches!(branch.get(place), Some(Action::Range(range)) if range.keys_only);
                let results = txn.results.into_iter().flatten().enumerate();
                at(txn.failure, results.map(|(place, results)| results.into_found(keys_only(place))).collect())
            }
            _ => Err("an `Output` with the answer to this type of request"),
        }
    }
}

impl Results {
    fn into_found(self, keys_only: bool) -> Found {
        let key_value = |KeyValue { key, value, mod_revision, version }| {
            let is_left_out = keys_only && value.value.is_empty() && value.hash == 0;
            let value = (!is_left_out).then(|| value.into());
            etcd::KeyValue { key: key.into(), value, modified: mod_revision, version }
        };
        Found {
            keys: self.keys.into_iter().flatten().map(key_value).collect(),
            count: self.count,
            deleted: self.deleted,
        }
    }
}

impl From<Range> for etcd::Range {
    fn from(Range { start, end, limit, keys_only, .. }: Range) -> Self {
        etcd::Range { start: start.into(), end: end.into(), limit, keys_only }
    }
}

impl From<ValueOrHash> for Value {
    /// Replaces a long value with its hash (32-bit FNV-1a). A report has the whole value in a transaction's put but
    /// only the hash in an answer, and the two must compare equal.
    fn from(ValueOrHash { value, hash }: ValueOrHash) -> Self {
        let add = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        match value.len() {
            0 if hash != 0 => Value::Hash(hash),
            HASHED_BYTES_MIN.. => Value::Hash(value.bytes().fold(0x811c_9dc5, add)),
            _ => Value::Text(value.into()),
        }
    }
}
