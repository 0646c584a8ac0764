//! Converts a member's command to a request, so that the model can execute it or a client can repeat it.
use detcd_core::{
    mvcc::{KeyRange, RangeEnd},
    state_machine::command::{self, Command, Op, Target},
};
use detcd_history::{
    Alarm, Compact, Compare, Delete, Field, Grant, Keys, Lease, Maintenance, NO_END, Put, Range, Relation, Request,
    Text, Txn,
};

/// Converts a command that a member has proposed by itself. Only the kinds of commands that members have a reason to
/// propose are converted. If any other command changes the store, the checkers report an entry that no client wrote.
pub fn read(command: &Command) -> Option<Request> {
    let is_own_compare = |compare: &command::Compare| {
        let command::Compare { range, relation, target } = compare;
        range.end == RangeEnd::Single && *relation == command::Relation::Equal && matches!(target, Target::Created(_))
    };
    let is_own_operation = |operation: &Op| match operation {
        Op::Range(range) => range.range.end == RangeEnd::Single,
        Op::Delete(delete) => delete.range.end == RangeEnd::Single,
        Op::Put(_) => true,
        Op::Txn(_) => false,
    };
    let is_own = match command {
        Command::Compact { .. } | Command::RaiseAlarm(_) => true,
        Command::Txn(txn) => {
            txn.compare.iter().all(is_own_compare) && txn.success.iter().chain(&txn.failure).all(is_own_operation)
        }
        _ => false,
    };
    is_own.then(|| any(command)).flatten()
}

/// Converts any write to keys and leases. Ranges lose their options, and bytes that are not UTF-8 are replaced.
pub fn any(command: &Command) -> Option<Request> {
    Some(match command {
        Command::Put(command) => put(command),
        Command::Delete(command) => delete(command),
        Command::Txn(command) => txn(command)?,
        Command::Compact { revision } => Request::Compact(Compact { revision: revision.0, physical: false }),
        Command::LeaseGrant { id, ttl, .. } => Request::Grant(Grant { lease: id.0, ttl: *ttl }),
        Command::LeaseRevoke { id } => Request::Revoke(Lease { lease: id.0 }),
        Command::RaiseAlarm(alarm) => {
            Request::Maintenance(Maintenance::Raise(Alarm::new(alarm.kind.0, alarm.member.0)?))
        }
        _ => return None,
    })
}

fn txn(txn: &command::Txn) -> Option<Request> {
    Some(Request::Txn(Txn {
        compares: txn.compare.iter().map(compare).collect::<Option<_>>()?,
        success: txn.success.iter().map(operation).collect::<Option<_>>()?,
        failure: txn.failure.iter().map(operation).collect::<Option<_>>()?,
    }))
}

fn compare(command::Compare { range, relation, target }: &command::Compare) -> Option<Compare> {
    let relation = match relation {
        command::Relation::Equal => Relation::Equal,
        command::Relation::NotEqual => Relation::NotEqual,
        command::Relation::Less => Relation::Less,
        command::Relation::Greater => Relation::Greater,
        command::Relation::Unknown => return None,
    };
    let field = match target {
        Target::Value(value) => Field::Value(text(value)),
        Target::Version(version) => Field::Version(*version),
        Target::Created(revision) => Field::Created(*revision),
        Target::Modified(revision) => Field::Modified(*revision),
        Target::Lease(lease) => Field::Lease(*lease),
        Target::Unknown => return None,
    };
    Some(Compare { keys: keys(range), relation, field })
}

fn operation(operation: &Op) -> Option<Request> {
    match operation {
        Op::Range(range) => Some(Request::Range(Range::new(keys(&range.range)))),
        Op::Delete(command) => Some(delete(command)),
        Op::Put(command) => Some(put(command)),
        Op::Txn(command) => txn(command),
    }
}

fn put(put: &command::Put) -> Request {
    Request::Put(Put {
        key: text(&put.key),
        value: (!put.ignore_value).then(|| text(&put.value)),
        lease: put.lease.0,
        keeps_lease: put.ignore_lease,
        previous: put.previous,
    })
}

fn delete(delete: &command::Delete) -> Request {
    Request::Delete(Delete { keys: keys(&delete.range), previous: delete.previous })
}

fn keys(range: &KeyRange) -> Keys {
    let end = match &range.end {
        RangeEnd::Single => None,
        RangeEnd::Before(end) => Some(text(end)),
        RangeEnd::Unbounded => Some(NO_END.into()),
    };
    Keys { start: text(&range.start), end }
}

fn text(bytes: &[u8]) -> Text {
    String::from_utf8_lossy(bytes).into()
}
