//! What one compare demands of one key.
use std::cmp::Ordering;

use crate::{
    mvcc::{Fields, Record},
    state_machine::command::{Compare, Relation, Target},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    Version,
    Created,
    Modified,
    Lease,
    Value,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Compared<'a> {
    Number(i64),
    Bytes(&'a [u8]),
}

impl Field {
    pub const COUNT: usize = Field::Value as usize + 1;

    fn of<'a>(self, fields: &Fields<'a>) -> Compared<'a> {
        match self {
            Field::Version => Compared::Number(fields.version),
            Field::Created => Compared::Number(fields.created.0),
            Field::Modified => Compared::Number(fields.position.main),
            Field::Lease => Compared::Number(fields.lease.0),
            Field::Value => Compared::Bytes(fields.value),
        }
    }
}

/// `None` for a field that this version does not know.
pub fn split(target: &Target) -> Option<(Field, Compared<'_>)> {
    Some(match target {
        Target::Version(number) => (Field::Version, Compared::Number(*number)),
        Target::Created(number) => (Field::Created, Compared::Number(*number)),
        Target::Modified(number) => (Field::Modified, Compared::Number(*number)),
        Target::Lease(number) => (Field::Lease, Compared::Number(*number)),
        Target::Value(bytes) => (Field::Value, Compared::Bytes(bytes)),
        Target::Unknown => return None,
    })
}

/// `None` is a key that does not exist.
pub fn satisfies(record: Option<&Record>, compare: &Compare) -> bool {
    let order = match (split(&compare.target), record) {
        (None, _) => Ordering::Equal,
        (Some((Field::Value, _)), None) => return false,
        (Some((_, operand)), None) => Compared::Number(0).cmp(&operand),
        (Some((field, operand)), Some(record)) => field.of(&record.fields()).cmp(&operand),
    };
    accepts(compare.relation, order)
}

/// `order` is that of a key's field and the operand.
pub fn accepts(relation: Relation, order: Ordering) -> bool {
    match relation {
        Relation::Equal => order.is_eq(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
        Relation::NotEqual => order.is_ne(),
        Relation::Unknown => true,
    }
}
