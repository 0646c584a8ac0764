//! The condition that one compare places on one key. The rules follow etcd's `compareKV` in
//! `server/etcdserver/txn/txn.go`.
use std::cmp::Ordering;

use crate::{
    mvcc::{Fields, Record, Value},
    state_machine::command::{Compare, Relation, Target},
};

/// The fields of a key that are numbers.
#[derive(Debug, Clone, Copy)]
pub enum Field {
    Version,
    Created,
    Modified,
    Lease,
}

impl Field {
    pub const COUNT: usize = Field::Lease as usize + 1;

    /// The numeric fields of a record, in the order of the variants.
    pub fn all_of(fields: &Fields<'_>) -> [i64; Field::COUNT] {
        [fields.version, fields.created.0, fields.position.main, fields.lease.0]
    }
}

/// The condition of a compare, without its key range. `V` is the type that represents the operand of a value compare.
#[derive(Debug, Clone, Copy)]
pub enum Demand<V> {
    Number(Field, Relation, i64),
    Value(Relation, V),
    /// A result that is the same for all keys. It is used for a compare on a field that this version does not know.
    Fixed(bool),
}

impl<V> Demand<V> {
    pub fn map<W>(self, convert: impl FnOnce(V) -> W) -> Demand<W> {
        match self {
            Demand::Number(field, relation, number) => Demand::Number(field, relation, number),
            Demand::Value(relation, value) => Demand::Value(relation, convert(value)),
            Demand::Fixed(result) => Demand::Fixed(result),
        }
    }
}

impl<'a> Demand<&'a [u8]> {
    pub fn of(compare: &'a Compare) -> Self {
        let relation = compare.relation;
        match &compare.target {
            Target::Version(number) => Demand::Number(Field::Version, relation, *number),
            Target::Created(number) => Demand::Number(Field::Created, relation, *number),
            Target::Modified(number) => Demand::Number(Field::Modified, relation, *number),
            Target::Lease(number) => Demand::Number(Field::Lease, relation, *number),
            Target::Value(value) => Demand::Value(relation, value),
            Target::Unknown => Demand::Fixed(accepts(relation, Ordering::Equal)),
        }
    }

    /// Whether this record satisfies the compare. `None` stands for a key that does not exist.
    pub fn is_met_by(self, record: Option<&Record>) -> bool {
        match self {
            Demand::Number(field, relation, number) => {
                let stored = record.map_or(0, |record| Field::all_of(&record.fields())[field as usize]);
                accepts(relation, stored.cmp(&number))
            }
            Demand::Value(relation, operand) => record.is_some_and(|record| holds(record.value(), relation, operand)),
            Demand::Fixed(result) => result,
        }
    }
}

/// Whether the relation holds between a stored value and an operand. The value is read only if that is necessary,
/// because it may be long and in a file.
pub fn holds(stored: Value<'_>, relation: Relation, operand: &[u8]) -> bool {
    match relation {
        Relation::Equal => stored == Value::Bytes(operand),
        Relation::NotEqual => stored != Value::Bytes(operand),
        _ => accepts(relation, stored.compare(Value::Bytes(operand))),
    }
}

/// Whether the relation holds, where `order` is the result of comparing a key's field with the operand.
fn accepts(relation: Relation, order: Ordering) -> bool {
    match relation {
        Relation::Equal => order.is_eq(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
        Relation::NotEqual => order.is_ne(),
        Relation::Unknown => true,
    }
}
