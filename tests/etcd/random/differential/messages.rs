//! Turns the generator's requests into etcd's messages, and adds what the simulator's types cannot express: malformed
//! fields, watch ids, alarms without a type, and invalid conf changes.
use crate::etcd::random::requests::Requests;
use bytes::Bytes;
use detcd_history::{Answer, Body, Maintenance, Outcome, Request};
use detcd_node::proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    PutRequest, RangeRequest, TxnRequest, WatchCancelRequest, WatchCreateRequest, WatchRequest, compare::TargetUnion,
    request_op::Request as Operation, watch_request::RequestUnion,
};
use detcd_sim_core::workload::convert;
use detcd_world::seed::Seed;
use fastrand::Rng;
use std::collections::BTreeSet;

/// etcd rejects a request of this size.
const TOO_LARGE_BYTES: usize = 1_600_000;

#[derive(Debug, Clone)]
pub enum Message {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    HashKv(HashKvRequest),
    Grant(LeaseGrantRequest),
    Revoke(LeaseRevokeRequest),
    KeepAlive(i64),
    TimeToLive(LeaseTimeToLiveRequest),
    Leases,
    Watch(WatchRequest),
    Alarm(AlarmRequest),
    AddMember(MemberAddRequest),
    RemoveMember(MemberRemoveRequest),
    UpdateMember(MemberUpdateRequest),
    Promote(MemberPromoteRequest),
}

impl Message {
    pub fn cancels_watch(&self) -> bool {
        let is_cancel = |union: &RequestUnion| matches!(union, RequestUnion::CancelRequest(_));
        matches!(self, Message::Watch(request) if request.request_union.as_ref().is_some_and(is_cancel))
    }
}

pub struct Messages {
    requests: Requests,
    /// The request from which the last message was made, if any.
    pending: Option<Request>,
    random: Rng,
    /// The revisions of all compactions.
    compactions: BTreeSet<i64>,
    /// The revisions of the compactions before the last restart. A server may have forgotten their hashes, in which
    /// case it computes a new hash from the remaining data.
    forgotten: BTreeSet<i64>,
    /// The request that clears the current alarm, and the number of other requests to send before it.
    alarm: Option<(usize, AlarmRequest)>,
    is_replayed: bool,
}

impl Messages {
    /// Creates the generator. `is_replayed` says whether servers will later replay the log of these requests. That
    /// matters for a transaction that writes and also reads at an unreadable revision: the etcd member that answers the
    /// client rejects it, but members that only replay it apply its writes (etcd issue 18667). detcd always rejects it.
    pub fn new(seed: u64, is_replayed: bool) -> Messages {
        Messages {
            requests: Requests::at_edges(Seed(seed)),
            pending: None,
            random: Rng::with_seed(seed),
            compactions: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            alarm: None,
            is_replayed,
        }
    }

    pub fn next(&mut self) -> Message {
        match &mut self.alarm {
            Some((0, _)) => return self.end_alarm().expect("there is one"),
            Some((left, _)) => *left -= 1,
            None => {}
        }
        match self.random.u32(..1_000) {
            0..25 => Message::Watch(self.watch()),
            25..30 => Message::Alarm(self.alarm()),
            30..45 => self.invalid_conf_change(),
            _ => loop {
                let request = self.requests.next();
                if let Some(mut message) = self.convert(&request) {
                    self.malform(&mut message);
                    self.pending = Some(request);
                    return message;
                }
            },
        }
    }

    /// Must be called after each message, with the revision of the response, or `None` if the response was an error.
    pub fn answered(&mut self, revision: Option<i64>) {
        let Some((request, revision)) = self.pending.take().zip(revision) else { return };
        if let Request::Compact(compact) = request {
            self.compactions.insert(compact.revision);
        }
        self.requests.learn(&request, &Outcome::Ok(Answer { member: 0, revision, term: 0, body: Body::Done }));
    }

    /// Must be called when the servers have restarted.
    pub fn restarted(&mut self) {
        self.forgotten.clone_from(&self.compactions);
    }

    /// Returns the request that clears the current alarm, if one is raised. The alarm must be cleared because members
    /// do not report as healthy while it lasts.
    pub fn end_alarm(&mut self) -> Option<Message> {
        self.alarm.take().map(|(_, end)| Message::Alarm(end))
    }

    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        self.random.choice(from).expect("a choice").clone()
    }

    fn one_in(&mut self, number: u32) -> bool {
        self.random.u32(..number) == 0
    }

    /// Converts a request to a message. Returns `None` if its response differs between any two clusters, as the status
    /// does.
    fn convert(&self, request: &Request) -> Option<Message> {
        Some(match request {
            Request::Range(range) => Message::Range(convert::range(range)),
            Request::Put(put) => Message::Put(convert::put(put)),
            Request::Delete(delete) => Message::Delete(convert::delete(delete)),
            Request::Txn(txn) => Message::Txn(convert::txn(txn)),
            Request::Compact(it) => {
                Message::Compact(CompactionRequest { revision: it.revision, physical: it.physical })
            }
            Request::Grant(it) => Message::Grant(LeaseGrantRequest { id: it.lease, ttl: it.ttl }),
            Request::Revoke(it) => Message::Revoke(LeaseRevokeRequest { id: it.lease }),
            Request::Renew(it) => Message::KeepAlive(it.lease),
            Request::TimeToLive(it) => Message::TimeToLive(LeaseTimeToLiveRequest { id: it.lease, keys: it.keys }),
            Request::Leases => Message::Leases,
            Request::Maintenance(Maintenance::HashKv { revision }) => Message::HashKv(HashKvRequest {
                revision: if self.forgotten.contains(revision) { 0 } else { *revision },
            }),
            Request::Maintenance(_) | Request::Concurrency(_) | Request::Auth(_) => return None,
        })
    }

    fn malform(&mut self, message: &mut Message) {
        match message {
            Message::Range(range) => self.malform_range(range),
            Message::Put(put) => self.malform_put(put),
            Message::Delete(delete) => to_latin1([&mut delete.key, &mut delete.range_end]),
            Message::Txn(txn) => self.malform_txn(txn),
            _ => {}
        }
    }

    fn malform_range(&mut self, range: &mut RangeRequest) {
        to_latin1([&mut range.key, &mut range.range_end]);
        if self.one_in(100) {
            range.sort_order = self.random.i32(-1..5);
            range.sort_target = self.random.i32(-1..7);
        }
    }

    fn malform_put(&mut self, put: &mut PutRequest) {
        to_latin1([&mut put.key]);
        if put.ignore_value && self.one_in(8) {
            put.value = "v".into();
        }
        self.malform_value(&mut put.value);
    }

    fn malform_value(&mut self, value: &mut Bytes) {
        if self.one_in(5_000) {
            *value = vec![b'v'; TOO_LARGE_BYTES].into();
        }
    }

    fn malform_txn(&mut self, txn: &mut TxnRequest) {
        txn.compare.iter_mut().for_each(|compare| self.malform_compare(compare));
        for operation in txn.success.iter_mut().chain(&mut txn.failure).filter_map(|it| it.request.as_mut()) {
            match operation {
                Operation::RequestRange(range) => {
                    range.revision = if self.is_replayed { 0 } else { range.revision };
                    self.malform_range(range);
                }
                Operation::RequestPut(put) => self.malform_put(put),
                Operation::RequestDeleteRange(delete) => to_latin1([&mut delete.key, &mut delete.range_end]),
                Operation::RequestTxn(txn) => self.malform_txn(txn),
            }
        }
        for branch in [&mut txn.success, &mut txn.failure] {
            if self.one_in(50)
                && let Some(operation) = self.random.choice(branch)
            {
                operation.request = None;
            }
        }
    }

    fn malform_compare(&mut self, compare: &mut Compare) {
        to_latin1([&mut compare.key, &mut compare.range_end]);
        if self.one_in(50) {
            compare.result = self.random.i32(-1..6);
        }
        // Sometimes make the target unknown, or of a different kind than the value.
        if self.one_in(20) {
            compare.target = self.random.i32(-1..7);
        }
        match &mut compare.target_union {
            value if self.one_in(50) => *value = None,
            Some(TargetUnion::Value(value)) => self.malform_value(value),
            _ => {}
        }
    }

    fn watch(&mut self) -> WatchRequest {
        let union = if self.one_in(5) {
            RequestUnion::CancelRequest(WatchCancelRequest { watch_id: self.random.i64(-1..12) })
        } else {
            let mut watch = convert::watch(&self.requests.watch().expect("the requests are at the edges"));
            to_latin1([&mut watch.key, &mut watch.range_end]);
            let watch_id = self.pick(&[0, 0, 0, 0, 1, 2, 5, 9, 1_000]);
            RequestUnion::CreateRequest(WatchCreateRequest { watch_id, fragment: self.random.bool(), ..watch })
        };
        WatchRequest { request_union: Some(union) }
    }

    fn alarm(&mut self) -> AlarmRequest {
        const ACTIVATE: i32 = 1;
        const DEACTIVATE: i32 = 2;
        // Only one alarm is raised at a time. With several alarms, hardly any request would have an effect.
        let action = self.random.i32(0..3);
        let request = AlarmRequest {
            action: if self.alarm.is_some() && action == ACTIVATE { DEACTIVATE } else { action },
            member_id: self.random.u64(0..3),
            alarm: self.random.i32(0..3),
        };
        if request.action == ACTIVATE {
            self.alarm = Some((self.random.usize(..20), AlarmRequest { action: DEACTIVATE, ..request }));
        }
        request
    }

    fn invalid_conf_change(&mut self) -> Message {
        let id = self.random.u64(0..3);
        let peer_ur_ls = self.pick(&[
            vec![],
            vec!["x"],
            vec!["http://host"],
            vec!["ftp://127.0.0.1:1"],
            vec!["http://127.0.0.1:1/path"],
        ]);
        let peer_ur_ls = peer_ur_ls.into_iter().map(str::to_owned).collect();
        match self.random.u32(..4) {
            0 => Message::AddMember(MemberAddRequest { peer_ur_ls, is_learner: self.random.bool() }),
            1 => Message::UpdateMember(MemberUpdateRequest { id, peer_ur_ls }),
            2 => Message::RemoveMember(MemberRemoveRequest { id }),
            _ => Message::Promote(MemberPromoteRequest { id }),
        }
    }
}

/// Writes each character as one byte, so that keys with U+00FF are no longer UTF-8. The order of the keys is preserved.
fn to_latin1<const N: usize>(keys: [&mut Bytes; N]) {
    for key in keys {
        *key = convert::text(key).chars().map(|character| u8::try_from(character).expect("it is in Latin-1")).collect();
    }
}
