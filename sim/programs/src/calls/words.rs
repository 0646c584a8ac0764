//! Describes the messages of etcd's API in the same words that the simulator uses for its own clients.
use bytes::Bytes;
use detcd_history::{
    Access, Body, Compact, Compare, Delete, Field, Grant, Keys, Lease, Put, Range, Relation, Request, Sort, SortBy,
    SortOrder, Text, TimeToLive, Txn,
};
use detcd_node::proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use detcd_oracle::describe;
use detcd_sim_core::workload::convert::{self, text};
use pb::{compare::TargetUnion, request_op::Request as Operation, watch_request::RequestUnion};
use prost::Message;

/// The most events of a watch response that are shown.
const EVENTS_SHOWN: usize = 4;

/// The method in a gRPC path, such as `Put` for `/etcdserverpb.KV/Put`.
fn method(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn say<M: Message + Default>(message: Bytes, say: impl FnOnce(M) -> String) -> String {
    M::decode(message).map_or_else(|error| format!("a malformed message: {error}"), say)
}

/// Describes a request. A call without a specific description appears as the name of its method.
pub fn request(path: &str, message: Bytes) -> String {
    let plain = |request: Request| describe::request(&request);
    match method(path) {
        "Range" | "RangeStream" => say(message, |it| plain(range(&it))),
        "Put" => say(message, |it| plain(put(&it))),
        "DeleteRange" => say(message, |it| plain(delete(&it))),
        "Txn" => say(message, |it| plain(txn(&it))),
        "Compact" => say(message, |it: pb::CompactionRequest| {
            plain(Request::Compact(Compact { revision: it.revision, physical: it.physical }))
        }),
        "LeaseGrant" => say(message, |it: pb::LeaseGrantRequest| match it.id {
            0 => format!("grant a lease for {} s", it.ttl),
            lease => plain(Request::Grant(Grant { lease, ttl: it.ttl })),
        }),
        "LeaseRevoke" => say(message, |it: pb::LeaseRevokeRequest| plain(Request::Revoke(Lease { lease: it.id }))),
        "LeaseKeepAlive" => say(message, |it: pb::LeaseKeepAliveRequest| plain(Request::Renew(Lease { lease: it.id }))),
        "LeaseTimeToLive" => say(message, |it: pb::LeaseTimeToLiveRequest| {
            plain(Request::TimeToLive(TimeToLive { lease: it.id, keys: it.keys }))
        }),
        "Watch" => say(message, watch),
        "Lock" => say(message, |it: lock::LockRequest| format!("lock {} with lease {:x}", text(&it.name), it.lease)),
        "Unlock" => say(message, |it: lock::UnlockRequest| format!("unlock {}", text(&it.key))),
        "Campaign" => say(message, |it: election::CampaignRequest| {
            format!("campaign for {} with {:?} and lease {:x}", text(&it.name), text(&it.value), it.lease)
        }),
        "Proclaim" => say(message, |it: election::ProclaimRequest| format!("proclaim {:?}", text(&it.value))),
        "Leader" => say(message, |it: election::LeaderRequest| format!("leader of {}", text(&it.name))),
        "Observe" => say(message, |it: election::LeaderRequest| format!("observe {}", text(&it.name))),
        "Resign" => "resign".into(),
        "Authenticate" => say(message, |it: pb::AuthenticateRequest| format!("log in as {}", it.name)),
        other => other.into(),
    }
}

/// Tells what a request does to the store.
pub fn access(path: &str, message: Bytes) -> Access {
    fn writes<M: Message + Default>(message: Bytes, keys: impl FnOnce(M) -> Vec<Text>) -> Option<Access> {
        Some(keys(M::decode(message).ok()?)).filter(|keys| !keys.is_empty()).map(|keys| Access::Write(keys.into()))
    }
    let below = |name: &[u8]| vec![format!("{}/", text(name)).into()];
    let of_leader = |leader: Option<election::LeaderKey>| Vec::from_iter(leader.map(|leader| text(&leader.key)));
    let access = match method(path) {
        "Put" => writes(message, |it: pb::PutRequest| vec![text(&it.key)]),
        "DeleteRange" => writes(message, |it: pb::DeleteRangeRequest| vec![text(&it.key)]),
        "Txn" => writes(message, |it| keys_of_txn(&it)),
        "Lock" => writes(message, |it: lock::LockRequest| below(&it.name)),
        "Unlock" => writes(message, |it: lock::UnlockRequest| vec![text(&it.key)]),
        "Campaign" => writes(message, |it: election::CampaignRequest| below(&it.name)),
        "Proclaim" => writes(message, |it: election::ProclaimRequest| of_leader(it.leader)),
        "Resign" => writes(message, |it: election::ResignRequest| of_leader(it.leader)),
        "Range" => {
            pb::RangeRequest::decode(message).ok().map(|it| Access::Read(text(&it.key).trim_end_matches('\0').into()))
        }
        "LeaseGrant" => pb::LeaseGrantRequest::decode(message).ok().map(|it| Access::Grant { ttl_s: it.ttl }),
        "LeaseKeepAlive" => Some(Access::Renew),
        "Watch" => match pb::WatchRequest::decode(message).ok().and_then(|it| it.request_union) {
            // A watch of all keys begins at the key "\0".
            Some(RequestUnion::CreateRequest(it)) => Some(Access::Watch(text(&it.key).trim_end_matches('\0').into())),
            _ => None,
        },
        _ => None,
    };
    access.unwrap_or(Access::Other)
}

fn keys_of_txn(txn: &pb::TxnRequest) -> Vec<Text> {
    let operations = txn.success.iter().chain(&txn.failure).filter_map(|operation| operation.request.as_ref());
    let keys = operations.flat_map(|operation| match operation {
        Operation::RequestRange(_) => Vec::new(),
        Operation::RequestPut(it) => vec![text(&it.key)],
        Operation::RequestDeleteRange(it) => vec![text(&it.key)],
        Operation::RequestTxn(it) => keys_of_txn(it),
    });
    keys.collect()
}

pub fn answer(path: &str, message: Bytes) -> String {
    let at = |header: Option<pb::ResponseHeader>, words: String| match header {
        Some(header) if header.revision > 0 => format!("{words} at revision {}", header.revision),
        _ => words,
    };
    let body = |header, body: Body| at(header, describe::body(&body));
    match method(path) {
        "Range" => say(message, |it: pb::RangeResponse| body(it.header, convert::range_answer(it))),
        "Put" => say(message, |it: pb::PutResponse| body(it.header, convert::put_answer(it))),
        "DeleteRange" => say(message, |it: pb::DeleteRangeResponse| body(it.header, convert::delete_answer(it))),
        "Txn" => say(message, |it: pb::TxnResponse| body(it.header, convert::txn_answer(it).unwrap_or(Body::Done))),
        "LeaseGrant" => {
            say(message, |it: pb::LeaseGrantResponse| body(None, Body::Grant { lease: it.id, ttl: it.ttl }))
        }
        "LeaseKeepAlive" => say(message, |it: pb::LeaseKeepAliveResponse| body(None, Body::Renew { ttl: it.ttl })),
        "LeaseTimeToLive" => say(message, |it: pb::LeaseTimeToLiveResponse| {
            let keys = it.keys.iter().map(|key| text(key)).collect();
            body(None, Body::TimeToLive { granted: it.granted_ttl, left: it.ttl, keys })
        }),
        "Watch" => say(message, |it: pb::WatchResponse| at(it.header, watched(it))),
        "Lock" => say(message, |it: lock::LockResponse| body(it.header, Body::Lock { key: text(&it.key) })),
        "Campaign" => say(message, |it: election::CampaignResponse| {
            at(it.header, format!("elected as {}", text(&it.leader.unwrap_or_default().key)))
        }),
        "Leader" | "Observe" => say(message, |it: election::LeaderResponse| {
            body(it.header, Body::Leader(convert::key_value(it.kv.unwrap_or_default())))
        }),
        _ => "done".into(),
    }
}

fn watch(request: pb::WatchRequest) -> String {
    match request.request_union {
        Some(RequestUnion::CreateRequest(it)) => {
            let start =
                if it.start_revision > 0 { format!(" from revision {}", it.start_revision) } else { String::new() };
            format!("watch {}{start}", describe::keys(&keys(&it.key, &it.range_end)))
        }
        Some(RequestUnion::CancelRequest(it)) => format!("cancel watch {}", it.watch_id),
        Some(RequestUnion::ProgressRequest(_)) | None => "ask for the progress of its watches".into(),
    }
}

fn watched(answer: pb::WatchResponse) -> String {
    let id = answer.watch_id;
    match answer {
        pb::WatchResponse { compact_revision: compacted @ 1.., .. } => {
            format!("watch {id} is compacted up to {compacted}")
        }
        pb::WatchResponse { canceled: true, cancel_reason, .. } => {
            format!("watch {id} has ended {cancel_reason}").trim_end().into()
        }
        pb::WatchResponse { created: true, .. } => format!("watch {id} is created"),
        pb::WatchResponse { events, .. } if events.is_empty() => "all events were sent".into(),
        pb::WatchResponse { events, .. } => {
            let more = events.len().saturating_sub(EVENTS_SHOWN);
            let shown = events.into_iter().take(EVENTS_SHOWN).map(|event| describe::watched(&convert::watched(event)));
            let all: Vec<_> = shown.chain((more > 0).then(|| format!("{more} more"))).collect();
            format!("watch {id}: {}", all.join("; "))
        }
    }
}

fn keys(key: &[u8], end: &[u8]) -> Keys {
    Keys { start: text(key), end: (!end.is_empty()).then(|| text(end)) }
}

fn range(it: &pb::RangeRequest) -> Request {
    use pb::range_request::{SortOrder as Order, SortTarget as Target};
    let by = match it.sort_target() {
        Target::Key => SortBy::Key,
        Target::Version => SortBy::Version,
        Target::Create => SortBy::Created,
        Target::Mod => SortBy::Modified,
        Target::Value => SortBy::Value,
    };
    let order = match it.sort_order() {
        Order::None => SortOrder::Unspecified,
        Order::Ascend => SortOrder::Ascending,
        Order::Descend => SortOrder::Descending,
    };
    Request::Range(Range {
        keys: keys(&it.key, &it.range_end),
        revision: it.revision,
        limit: it.limit,
        serializable: it.serializable,
        keys_only: it.keys_only,
        count_only: it.count_only,
        sort: Sort { by, order },
        modified: [it.min_mod_revision, it.max_mod_revision],
        created: [it.min_create_revision, it.max_create_revision],
    })
}

fn put(it: &pb::PutRequest) -> Request {
    let value = (!it.ignore_value).then(|| text(&it.value));
    Request::Put(Put { key: text(&it.key), value, lease: it.lease, keeps_lease: it.ignore_lease, previous: it.prev_kv })
}

fn delete(it: &pb::DeleteRangeRequest) -> Request {
    Request::Delete(Delete { keys: keys(&it.key, &it.range_end), previous: it.prev_kv })
}

fn txn(it: &pb::TxnRequest) -> Request {
    let operation = |operation: &pb::RequestOp| {
        Some(match operation.request.as_ref()? {
            Operation::RequestRange(it) => range(it),
            Operation::RequestPut(it) => put(it),
            Operation::RequestDeleteRange(it) => delete(it),
            Operation::RequestTxn(it) => txn(it),
        })
    };
    Request::Txn(Txn {
        compares: it.compare.iter().map(compare).collect(),
        success: it.success.iter().filter_map(operation).collect(),
        failure: it.failure.iter().filter_map(operation).collect(),
    })
}

fn compare(it: &pb::Compare) -> Compare {
    use pb::compare::{CompareResult, CompareTarget};
    let relation = match it.result() {
        CompareResult::Equal => Relation::Equal,
        CompareResult::NotEqual => Relation::NotEqual,
        CompareResult::Less => Relation::Less,
        CompareResult::Greater => Relation::Greater,
    };
    // If the operand's type does not match the compare's target, the operand counts as 0, or as an empty value.
    let field = match (it.target(), &it.target_union) {
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => Field::Value(text(value)),
        (CompareTarget::Version, Some(TargetUnion::Version(version))) => Field::Version(*version),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(revision))) => Field::Created(*revision),
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(revision))) => Field::Modified(*revision),
        (CompareTarget::Lease, Some(TargetUnion::Lease(lease))) => Field::Lease(*lease),
        (CompareTarget::Value, _) => Field::Value("".into()),
        (CompareTarget::Version, _) => Field::Version(0),
        (CompareTarget::Create, _) => Field::Created(0),
        (CompareTarget::Mod, _) => Field::Modified(0),
        (CompareTarget::Lease, _) => Field::Lease(0),
    };
    Compare { keys: keys(&it.key, &it.range_end), relation, field }
}

#[cfg(test)]
mod tests {
    use detcd_sim_core::{
        fields::{Fields, Source},
        workload::{Known, WorkloadOptions, draw_request},
    };
    use detcd_world::seed::Seed;
    use toml::de::DeTable;

    use super::*;

    #[test]
    fn a_message_has_the_words_of_the_request_that_it_was_made_from() {
        let source = Source::new("");
        let document = DeTable::parse("").unwrap();
        let workload = WorkloadOptions::read(&mut Fields::root(&source, document.get_ref()));
        let mut compared = 0;
        for seed in 0..500 {
            let drawn = draw_request(Seed(seed), "value".into(), &workload, &Known::default());
            let (path, message) = match &drawn {
                Request::Put(it) => ("/etcdserverpb.KV/Put", convert::put(it).encode_to_vec()),
                Request::Range(it) => ("/etcdserverpb.KV/Range", convert::range(it).encode_to_vec()),
                Request::Delete(it) => ("/etcdserverpb.KV/DeleteRange", convert::delete(it).encode_to_vec()),
                Request::Txn(it) => ("/etcdserverpb.KV/Txn", convert::txn(it).encode_to_vec()),
                _ => continue,
            };
            assert_eq!(request(path, message.into()), describe::request(&drawn));
            compared += 1;
        }
        assert!(compared > 400, "{compared}");
    }
}
