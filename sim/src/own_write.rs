//! Reads a command that a member proposes by itself as a request, so that the model can execute it.
//!
//! Only the kinds of commands that members have a reason for are read. If another one changes the store, the checkers
//! report an entry that no client wrote.
use detcd_core::{
    mvcc::{KeyRange, RangeEnd},
    state_machine::command::{self, Command, Op, Target},
};

use crate::history::{
    Alarm, Compact, Compare, Delete, Field, Keys, Maintenance, Put, Range, Relation, Request, Text, Txn,
};

pub fn read(command: &Command) -> Option<Request> {
    Some(match command {
        Command::Compact { revision } => Request::Compact(Compact { revision: revision.0, physical: false }),
        Command::RaiseAlarm(alarm) => {
            Request::Maintenance(Maintenance::Raise(Alarm::new(alarm.kind.0, alarm.member.0)?))
        }
        Command::Txn(txn) => Request::Txn(Txn {
            compares: txn.compare.iter().map(compare).collect::<Option<_>>()?,
            success: txn.success.iter().map(operation).collect::<Option<_>>()?,
            failure: txn.failure.iter().map(operation).collect::<Option<_>>()?,
        }),
        _ => return None,
    })
}

fn compare(compare: &command::Compare) -> Option<Compare> {
    let command::Compare { range, relation: command::Relation::Equal, target: Target::Created(revision) } = compare
    else {
        return None;
    };
    Some(Compare { keys: key(range)?, relation: Relation::Equal, field: Field::Created(*revision) })
}

fn operation(operation: &Op) -> Option<Request> {
    Some(match operation {
        Op::Range(range) => Request::Range(Range::new(key(&range.range)?)),
        Op::Delete(delete) => Request::Delete(Delete { keys: key(&delete.range)?, previous: delete.previous }),
        Op::Put(put) => Request::Put(Put {
            key: text(&put.key)?,
            value: text(&put.value).filter(|_| !put.ignore_value),
            lease: put.lease.0,
            keeps_lease: put.ignore_lease,
            previous: put.previous,
        }),
        Op::Txn(_) => return None,
    })
}

fn key(range: &KeyRange) -> Option<Keys> {
    text(&range.start).filter(|_| range.end == RangeEnd::Single).map(Keys::one)
}

fn text(bytes: &[u8]) -> Option<Text> {
    str::from_utf8(bytes).ok().map(Text::from)
}
