//! Converts commands to and from the protobuf messages of etcd's API.
use bytes::Bytes;

use super::{Command, Compare, Delete, Op, Put, Range, Relation, Target, Txn};
use crate::{
    error::RequestError,
    mvcc::{KeyRange, Order, RangeEnd, RangeOptions, SortTarget},
    proto::etcdserverpb::{self as pb, alarm_request::AlarmAction},
    state_machine::alarms::{Alarm, AlarmKind},
    types::{LeaseId, MemberId, Revision},
};

/// The enum value that is encoded for an unknown target or relation of a compare. etcd does not use this value.
const UNKNOWN: i32 = 99;

impl From<pb::PutRequest> for Put {
    fn from(put: pb::PutRequest) -> Put {
        Put {
            key: put.key,
            value: put.value,
            lease: LeaseId(put.lease),
            previous: put.prev_kv,
            ignore_value: put.ignore_value,
            ignore_lease: put.ignore_lease,
        }
    }
}

impl Put {
    pub(super) fn into_proto(self) -> pb::PutRequest {
        pb::PutRequest {
            key: self.key,
            value: self.value,
            lease: self.lease.0,
            prev_kv: self.previous,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        }
    }
}

impl From<pb::DeleteRangeRequest> for Delete {
    fn from(delete: pb::DeleteRangeRequest) -> Delete {
        Delete { range: KeyRange::new(delete.key, delete.range_end), previous: delete.prev_kv }
    }
}

impl Delete {
    pub(super) fn into_proto(self) -> pb::DeleteRangeRequest {
        let (key, range_end) = self.range.into_proto();
        pb::DeleteRangeRequest { key, range_end, prev_kv: self.previous }
    }
}

impl KeyRange {
    fn into_proto(self) -> (Bytes, Bytes) {
        let end = match self.end {
            RangeEnd::Single => Bytes::new(),
            RangeEnd::Before(end) => end,
            RangeEnd::Unbounded => Bytes::from_static(b"\0"),
        };
        (self.start, end)
    }
}

impl TryFrom<pb::RangeRequest> for Range {
    type Error = RequestError;

    fn try_from(range: pb::RangeRequest) -> Result<Range, RequestError> {
        use pb::range_request::{SortOrder, SortTarget as ProtoTarget};
        let order = match SortOrder::try_from(range.sort_order) {
            Ok(SortOrder::None) => Order::Unspecified,
            Ok(SortOrder::Ascend) => Order::Ascending,
            Ok(SortOrder::Descend) => Order::Descending,
            Err(_) => return Err(RequestError::InvalidSortOption),
        };
        let target = match ProtoTarget::try_from(range.sort_target) {
            Ok(ProtoTarget::Key) => SortTarget::Key,
            Ok(ProtoTarget::Version) => SortTarget::Version,
            Ok(ProtoTarget::Create) => SortTarget::Created,
            Ok(ProtoTarget::Mod) => SortTarget::Modified,
            Ok(ProtoTarget::Value) => SortTarget::Value,
            Err(_) => return Err(RequestError::InvalidSortOption),
        };
        let options = RangeOptions {
            revision: Revision(range.revision),
            limit: range.limit,
            order,
            target,
            count_only: range.count_only,
            modified_min: range.min_mod_revision,
            modified_max: range.max_mod_revision,
            created_min: range.min_create_revision,
            created_max: range.max_create_revision,
        };
        Ok(Range {
            range: KeyRange::new(range.key, range.range_end),
            options,
            keys_only: range.keys_only,
            serializable: range.serializable,
        })
    }
}

impl Range {
    pub(super) fn into_proto(self) -> pb::RangeRequest {
        let (key, range_end) = self.range.into_proto();
        let options = self.options;
        pb::RangeRequest {
            key,
            range_end,
            limit: options.limit,
            revision: options.revision.0,
            sort_order: options.order as i32,
            sort_target: options.target as i32,
            serializable: self.serializable,
            keys_only: self.keys_only,
            count_only: options.count_only,
            min_mod_revision: options.modified_min,
            max_mod_revision: options.modified_max,
            min_create_revision: options.created_min,
            max_create_revision: options.created_max,
        }
    }
}

impl TryFrom<pb::TxnRequest> for Txn {
    type Error = RequestError;

    fn try_from(txn: pb::TxnRequest) -> Result<Txn, RequestError> {
        let ops = |ops: Vec<pb::RequestOp>| ops.into_iter().map(Op::try_from).collect::<Result<Vec<_>, _>>();
        Ok(Txn {
            compare: txn.compare.into_iter().map(Compare::from).collect(),
            success: ops(txn.success)?,
            failure: ops(txn.failure)?,
        })
    }
}

impl TryFrom<pb::RequestOp> for Op {
    type Error = RequestError;

    fn try_from(op: pb::RequestOp) -> Result<Op, RequestError> {
        use pb::request_op::Request;
        Ok(match op.request {
            Some(Request::RequestRange(range)) => Op::Range(Box::new(range.try_into()?)),
            Some(Request::RequestPut(put)) => Op::Put(put.into()),
            Some(Request::RequestDeleteRange(delete)) => Op::Delete(delete.into()),
            Some(Request::RequestTxn(txn)) => Op::Txn(txn.try_into()?),
            // etcd also answers an empty operation with "key not found".
            None => return Err(RequestError::KeyNotFound),
        })
    }
}

impl From<pb::Compare> for Compare {
    /// An operand whose type does not match the target counts as 0 or as empty, as in etcd.
    fn from(compare: pb::Compare) -> Compare {
        use pb::compare::{CompareResult, CompareTarget, TargetUnion as Union};
        let target = match (CompareTarget::try_from(compare.target), compare.target_union) {
            (Ok(CompareTarget::Version), Some(Union::Version(number))) => Target::Version(number),
            (Ok(CompareTarget::Version), _) => Target::Version(0),
            (Ok(CompareTarget::Create), Some(Union::CreateRevision(number))) => Target::Created(number),
            (Ok(CompareTarget::Create), _) => Target::Created(0),
            (Ok(CompareTarget::Mod), Some(Union::ModRevision(number))) => Target::Modified(number),
            (Ok(CompareTarget::Mod), _) => Target::Modified(0),
            (Ok(CompareTarget::Lease), Some(Union::Lease(number))) => Target::Lease(number),
            (Ok(CompareTarget::Lease), _) => Target::Lease(0),
            (Ok(CompareTarget::Value), Some(Union::Value(value))) => Target::Value(value),
            (Ok(CompareTarget::Value), _) => Target::Value(Bytes::new()),
            (Err(_), _) => Target::Unknown,
        };
        let relation = match CompareResult::try_from(compare.result) {
            Ok(CompareResult::Equal) => Relation::Equal,
            Ok(CompareResult::Greater) => Relation::Greater,
            Ok(CompareResult::Less) => Relation::Less,
            Ok(CompareResult::NotEqual) => Relation::NotEqual,
            Err(_) => Relation::Unknown,
        };
        Compare { range: KeyRange::new(compare.key, compare.range_end), relation, target }
    }
}

impl Txn {
    pub(super) fn into_proto(self) -> pb::TxnRequest {
        let ops = |ops: Vec<Op>| ops.into_iter().map(Op::into_proto).collect();
        pb::TxnRequest {
            compare: self.compare.into_iter().map(Compare::into_proto).collect(),
            success: ops(self.success),
            failure: ops(self.failure),
        }
    }
}

impl Op {
    pub(super) fn into_proto(self) -> pb::RequestOp {
        use pb::request_op::Request;
        let request = match self {
            Op::Range(range) => Request::RequestRange(range.into_proto()),
            Op::Put(put) => Request::RequestPut(put.into_proto()),
            Op::Delete(delete) => Request::RequestDeleteRange(delete.into_proto()),
            Op::Txn(txn) => Request::RequestTxn(txn.into_proto()),
        };
        pb::RequestOp { request: Some(request) }
    }
}

impl Compare {
    pub(super) fn into_proto(self) -> pb::Compare {
        use pb::compare::{CompareResult, CompareTarget, TargetUnion as Union};
        let (target, union) = match self.target {
            Target::Version(number) => (CompareTarget::Version as i32, Some(Union::Version(number))),
            Target::Created(number) => (CompareTarget::Create as i32, Some(Union::CreateRevision(number))),
            Target::Modified(number) => (CompareTarget::Mod as i32, Some(Union::ModRevision(number))),
            Target::Lease(number) => (CompareTarget::Lease as i32, Some(Union::Lease(number))),
            Target::Value(value) => (CompareTarget::Value as i32, Some(Union::Value(value))),
            Target::Unknown => (UNKNOWN, None),
        };
        let result = match self.relation {
            Relation::Equal => CompareResult::Equal as i32,
            Relation::Greater => CompareResult::Greater as i32,
            Relation::Less => CompareResult::Less as i32,
            Relation::NotEqual => CompareResult::NotEqual as i32,
            Relation::Unknown => UNKNOWN,
        };
        let (key, range_end) = self.range.into_proto();
        pb::Compare { result, target, key, range_end, target_union: union }
    }
}

impl From<pb::AlarmRequest> for Command {
    /// Converts an alarm request. Listing the alarms has no effect on the state machine.
    fn from(request: pb::AlarmRequest) -> Command {
        let alarm = Alarm { kind: AlarmKind(request.alarm), member: MemberId(request.member_id) };
        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Activate) => Command::RaiseAlarm(alarm),
            Ok(AlarmAction::Deactivate) => Command::DisarmAlarm(alarm),
            Ok(AlarmAction::Get) | Err(_) => Command::Nothing,
        }
    }
}

pub(super) fn alarm_request(Alarm { kind, member }: Alarm, action: AlarmAction) -> pb::AlarmRequest {
    pb::AlarmRequest { action: action as i32, member_id: member.0, alarm: kind.0 }
}
