//! Random requests, legal and not, about few keys, so that they concern each other.
use bytes::Bytes;
use detcd_node::proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, Compare, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCancelRequest, WatchCreateRequest, WatchRequest,
    compare::TargetUnion, request_op, watch_request::RequestUnion,
};
use fastrand::Rng;
use std::collections::BTreeSet;

/// The longest time to live that a request asks for, in seconds. Leases must not expire while the servers are compared.
const TTL_MIN: i64 = 100_000;
/// The number of operations that one list of a transaction may have.
const OPS_MAX: usize = 128;
/// etcd rejects a request of this size.
const TOO_LARGE_BYTES: usize = 1_600_000;

const KEYS: &[&[u8]] = &[b"a", b"b", b"c", b"aa", b"ab", b"ba", b"b\0", b"c\0\0", b"\0", b"\xff", b"\xff\xff"];

#[derive(Debug, Clone)]
pub enum Request {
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

impl Request {
    pub fn cancels_watch(&self) -> bool {
        let is_cancel = |union: &RequestUnion| matches!(union, RequestUnion::CancelRequest(_));
        matches!(self, Request::Watch(request) if request.request_union.as_ref().is_some_and(is_cancel))
    }
}

/// Makes requests. What it knows of the store lets it ask for revisions at the edges.
#[derive(Debug)]
pub struct Generator {
    pub random: Rng,
    /// The store's revision.
    pub revision: i64,
    /// The revision of the last compaction.
    pub compacted: i64,
    /// Revisions at which a transaction may have deleted a key and created it again. If etcd compacts at such a revision, it loses the
    /// key, and ends when a client reads it.
    recreated: BTreeSet<i64>,
    /// All compactions, and those before the last restart. A server may have forgotten their hashes, and hashes again what is left.
    compactions: BTreeSet<i64>,
    forgotten: BTreeSet<i64>,
    /// The request that ends an alarm, after this many other requests.
    alarm: Option<(usize, AlarmRequest)>,
    is_replayed: bool,
}

impl Generator {
    /// `is_replayed` tells whether servers will replay the log of the requests. etcd's members disagree about a transaction that writes,
    /// and reads at a revision that cannot be read: the one that answers the client rejects it, and those that only replay it apply the
    /// writes (etcd's issue 18667). detcd always rejects it.
    pub fn new(seed: u64, is_replayed: bool) -> Generator {
        Generator {
            random: Rng::with_seed(seed),
            revision: 1,
            compacted: 0,
            recreated: BTreeSet::new(),
            compactions: BTreeSet::new(),
            forgotten: BTreeSet::new(),
            alarm: None,
            is_replayed,
        }
    }

    pub fn next(&mut self) -> Request {
        match &mut self.alarm {
            Some((0, _)) => return self.end_alarm().expect("there is one"),
            Some((left, _)) => *left -= 1,
            None => {}
        }
        match self.random.u32(..1_000) {
            0..250 => Request::Range(self.range()),
            250..470 => Request::Put(self.put()),
            470..520 => Request::Delete(self.delete()),
            520..780 => Request::Txn(self.txn(2)),
            780..785 => Request::Compact(self.compaction()),
            785..810 => Request::HashKv(self.hash()),
            810..840 => Request::Grant(self.grant()),
            840..855 => Request::Revoke(LeaseRevokeRequest { id: self.lease() }),
            855..870 => Request::KeepAlive(self.lease()),
            870..890 => Request::TimeToLive(LeaseTimeToLiveRequest { id: self.lease(), keys: self.random.bool() }),
            890..895 => Request::Leases,
            895..920 => Request::Watch(self.watch()),
            920..925 => Request::Alarm(self.alarm()),
            925..940 => self.invalid_conf_change(),
            _ => Request::Put(self.put()),
        }
    }

    /// To be called when a server has answered the request, with the revision of its answer.
    pub fn answered(&mut self, request: &Request, revision: i64) {
        self.revision = self.revision.max(revision);
        match request {
            Request::Compact(request) => {
                self.compacted = request.revision;
                self.compactions.insert(request.revision);
            }
            Request::Txn(txn) if [&txn.success, &txn.failure].into_iter().any(|ops| deletes_from_key(ops)) => {
                self.recreated.insert(revision);
            }
            _ => {}
        }
    }

    /// To be called when the servers have restarted.
    pub fn restarted(&mut self) {
        self.forgotten.clone_from(&self.compactions);
    }

    /// The request that ends the present alarm. Members with an alarm are not healthy.
    pub fn end_alarm(&mut self) -> Option<Request> {
        self.alarm.take().map(|(_, end)| Request::Alarm(end))
    }

    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        self.random.choice(from).expect("a choice").clone()
    }

    fn one_in(&mut self, number: u32) -> bool {
        self.random.u32(..number) == 0
    }

    fn key(&mut self) -> Bytes {
        if self.one_in(100) {
            return Bytes::new();
        }
        Bytes::from_static(self.pick(KEYS))
    }

    /// Nothing for one key, a zero byte for all keys from the first on, or another key.
    fn range_end(&mut self) -> Bytes {
        match self.random.u32(..10) {
            0..5 => Bytes::new(),
            5..7 => Bytes::from_static(b"\0"),
            _ => self.key(),
        }
    }

    fn value(&mut self) -> Bytes {
        if self.one_in(5_000) {
            return vec![b'v'; TOO_LARGE_BYTES].into();
        }
        let length = self.pick(&[0, 1, 1, 1, 2, 100]);
        (0..length).map(|_| self.random.u8(b'0'..b'4')).collect()
    }

    /// A revision at an edge, or anywhere.
    fn any_revision(&mut self) -> i64 {
        let near = self.random.i64(-2..3);
        match self.random.u32(..12) {
            0..3 => 0,
            3..5 => self.revision + near,
            5..7 => self.compacted + near,
            7 => self.pick(&[i64::MIN, -1, i64::MAX]),
            _ => self.random.i64(self.compacted..=self.revision),
        }
    }

    fn lease(&mut self) -> i64 {
        self.pick(&[1, 2, 3, 77, i64::MAX, -5, 0])
    }

    fn limit(&mut self) -> i64 {
        self.pick(&[0, 0, 0, 1, 2, 3, 100, -1, i64::MAX])
    }

    fn range(&mut self) -> RangeRequest {
        let mut request = RangeRequest {
            key: self.key(),
            range_end: self.range_end(),
            limit: self.limit(),
            serializable: self.random.bool(),
            keys_only: self.one_in(4),
            count_only: self.one_in(8),
            ..RangeRequest::default()
        };
        if self.one_in(3) {
            request.revision = self.any_revision();
        }
        if self.one_in(2) {
            let orders = if self.one_in(50) { -1..5 } else { 0..3 };
            (request.sort_order, request.sort_target) = (self.random.i32(orders.clone()), self.random.i32(0..5));
            if orders.start < 0 {
                request.sort_target = self.random.i32(-1..7);
            }
        }
        for bound in [
            &mut request.min_mod_revision,
            &mut request.max_mod_revision,
            &mut request.min_create_revision,
            &mut request.max_create_revision,
        ] {
            if self.one_in(10) {
                *bound = self.any_revision();
            }
        }
        request
    }

    fn put(&mut self) -> PutRequest {
        let mut request =
            PutRequest { key: self.key(), value: self.value(), prev_kv: self.random.bool(), ..PutRequest::default() };
        if self.one_in(4) {
            request.lease = self.lease();
        }
        if self.one_in(8) {
            request.ignore_value = true;
            request.value = if self.one_in(8) { request.value } else { Bytes::new() };
        }
        if self.one_in(8) {
            request.ignore_lease = true;
            request.lease = if self.one_in(8) { request.lease } else { 0 };
        }
        request
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.key(), range_end: self.range_end(), prev_kv: self.random.bool() }
    }

    fn txn(&mut self, depth: u32) -> TxnRequest {
        let compares = self.random.usize(..4);
        let mut request = TxnRequest {
            compare: (0..compares).map(|_| self.compare()).collect(),
            success: self.ops(depth),
            failure: self.ops(depth),
        };
        if self.one_in(500) {
            // Not puts, because etcd returns keys that are equal by the sort target in no particular order if there are more than twelve.
            let delete = DeleteRangeRequest { key: self.key(), ..DeleteRangeRequest::default() };
            let delete = RequestOp { request: Some(request_op::Request::RequestDeleteRange(delete)) };
            request.success = vec![delete; OPS_MAX + usize::from(self.random.bool())];
        }
        request
    }

    fn ops(&mut self, depth: u32) -> Vec<RequestOp> {
        let count = self.pick(&[0, 1, 1, 2, 2, 3]);
        let mut ops: Vec<_> = (0..count).map(|_| RequestOp { request: self.op(depth) }).collect();
        // After such a deletion, a put that keeps a key's value or lease makes etcd panic.
        if deletes_from_key(&ops) {
            ops.iter_mut().for_each(keep_nothing);
        }
        ops
    }

    fn op(&mut self, depth: u32) -> Option<request_op::Request> {
        Some(match self.random.u32(..100) {
            0..35 => {
                let range = self.range();
                let revision = if self.is_replayed { 0 } else { range.revision };
                request_op::Request::RequestRange(RangeRequest { revision, ..range })
            }
            35..70 => request_op::Request::RequestPut(self.put()),
            70..85 => request_op::Request::RequestDeleteRange(self.delete()),
            85..99 if depth > 0 => request_op::Request::RequestTxn(self.txn(depth - 1)),
            99 => return None,
            _ => request_op::Request::RequestPut(self.put()),
        })
    }

    fn compare(&mut self) -> Compare {
        let kinds = if self.one_in(50) { -1..7 } else { 0..5 };
        let mut request = Compare {
            result: self.random.i32(0..4),
            target: self.random.i32(kinds.clone()),
            key: self.key(),
            range_end: if self.one_in(4) { self.range_end() } else { Bytes::new() },
            target_union: None,
        };
        if kinds.start < 0 {
            request.result = self.random.i32(-1..6);
        }
        // A few have no value, or one of another kind than the target.
        let kind = if self.one_in(20) { self.random.i32(-1..5) } else { request.target };
        let number = if self.random.bool() { self.random.i64(0..3) } else { self.any_revision() };
        request.target_union = match kind {
            0 => Some(TargetUnion::Version(number)),
            1 => Some(TargetUnion::CreateRevision(number)),
            2 => Some(TargetUnion::ModRevision(number)),
            3 => Some(TargetUnion::Value(self.value())),
            4 => Some(TargetUnion::Lease(self.lease())),
            _ => None,
        };
        request
    }

    fn compaction(&mut self) -> CompactionRequest {
        // After a compaction at revision 0 etcd returns its hash for the present revision.
        let mut revision = Some(self.any_revision()).filter(|revision| *revision != 0).unwrap_or(self.revision);
        while self.recreated.contains(&revision) {
            revision -= 1;
        }
        // Only then the hash of the compaction is known.
        CompactionRequest { revision, physical: true }
    }

    fn hash(&mut self) -> HashKvRequest {
        let revision = self.any_revision();
        HashKvRequest { revision: if self.forgotten.contains(&revision) { 0 } else { revision } }
    }

    fn grant(&mut self) -> LeaseGrantRequest {
        let ttl = if self.one_in(10) { self.pick(&[9_000_000_000, 9_000_000_001, i64::MAX]) } else { TTL_MIN };
        LeaseGrantRequest { id: self.lease(), ttl }
    }

    fn watch(&mut self) -> WatchRequest {
        let id = self.pick(&[0, 0, 0, 0, 1, 2, 5, 9, 1_000]);
        let union = match self.random.u32(..100) {
            0..80 => RequestUnion::CreateRequest(WatchCreateRequest {
                key: self.key(),
                range_end: self.range_end(),
                start_revision: if self.random.bool() { 0 } else { self.any_revision().min(self.revision + 20) },
                progress_notify: false,
                filters: if self.one_in(4) { vec![self.random.i32(0..2)] } else { Vec::new() },
                prev_kv: self.random.bool(),
                watch_id: id,
                fragment: self.random.bool(),
            }),
            _ => RequestUnion::CancelRequest(WatchCancelRequest { watch_id: self.random.i64(-1..12) }),
        };
        WatchRequest { request_union: Some(union) }
    }

    fn alarm(&mut self) -> AlarmRequest {
        const ACTIVATE: i32 = 1;
        const DEACTIVATE: i32 = 2;
        // One alarm at a time. With more, hardly any request would have an effect.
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

    fn invalid_conf_change(&mut self) -> Request {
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
            0 => Request::AddMember(MemberAddRequest { peer_ur_ls, is_learner: self.random.bool() }),
            1 => Request::UpdateMember(MemberUpdateRequest { id, peer_ur_ls }),
            2 => Request::RemoveMember(MemberRemoveRequest { id }),
            _ => Request::Promote(MemberPromoteRequest { id }),
        }
    }
}

/// Whether one of the operations, or one inside them, deletes all keys from one on. After that, etcd lets a transaction create such a
/// key again.
fn deletes_from_key(ops: &[RequestOp]) -> bool {
    ops.iter().any(|op| match &op.request {
        Some(request_op::Request::RequestDeleteRange(delete)) => *delete.range_end == *b"\0",
        Some(request_op::Request::RequestTxn(txn)) => deletes_from_key(&txn.success) || deletes_from_key(&txn.failure),
        _ => false,
    })
}

fn keep_nothing(op: &mut RequestOp) {
    match &mut op.request {
        Some(request_op::Request::RequestPut(put)) => (put.ignore_value, put.ignore_lease) = (false, false),
        Some(request_op::Request::RequestTxn(txn)) => {
            txn.success.iter_mut().chain(&mut txn.failure).for_each(keep_nothing);
        }
        _ => {}
    }
}
