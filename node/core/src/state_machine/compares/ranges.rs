//! Evaluates many compares over ranges while reading each key only once.
//!
//! A single pass visits the starts and ends of all ranges (the borders) in key order, and reads the keys between them.
//! Each field has a column, which takes these keys in batches. A batch ends at each border of a compare on that field.
//! When the pass reaches the end of a range, its compare is decided from the batches since its start.
use std::hint::black_box;

use super::{
    column::{Column, Value},
    demand::{Demand, Field},
};
use crate::{
    mvcc::{self, Cursor, KeyList, KeyRange, RangeEnd, Record, Store},
    state_machine::command::Relation,
};

/// The most records that may wait to be added to a column. The number is small so that they stay in the CPU cache while
/// they wait.
const RECENT_LEN_MAX: usize = 256;
/// The number of range borders that are prefetched together with their compares. Prefetching in short loops lets the
/// cache misses overlap.
const FETCHED_TOGETHER: usize = 64;

#[derive(Default)]
pub struct RangeCompares {
    /// Two keys per range: its start, followed by its end. The end is empty for an unbounded range.
    borders: KeyList,
    cases: Vec<Case>,
}

/// A compare's condition and the transaction that it belongs to. The compare's key range is stored separately.
#[derive(Clone, Copy)]
pub struct Case {
    /// The compare's condition. A value operand is given as an index into the list of all values.
    pub demand: Demand<u32>,
    /// The id of the compare's transaction.
    pub txn: u32,
}

impl Case {
    /// Reads both fields only to load them into the CPU cache. Reading one would not do, because they may lie in
    /// different cache lines.
    fn touch(&self) -> u32 {
        self.txn | u32::from(matches!(self.demand, Demand::Fixed(_)))
    }
}

impl RangeCompares {
    pub fn with_capacity(compares: usize) -> RangeCompares {
        RangeCompares { borders: KeyList::with_capacity(2 * compares), cases: Vec::with_capacity(compares) }
    }

    /// Adds a compare. Its range must not be empty or a single key.
    pub fn push(&mut self, range: &KeyRange, case: Case) {
        self.borders.push(&range.start);
        self.borders.push(if let RangeEnd::Before(end) = &range.end { end } else { &[] });
        self.cases.push(case);
    }

    /// Evaluates all range compares. For each one that fails, adds the id of its transaction to `failed`.
    pub fn decide(&self, store: &Store, values: &KeyList, failed: &mut Vec<u32>) {
        let demand_of = |case: &Case| case.demand.map(|at| values.get(at));
        let mut pass = Pass::new(store, self.cases.iter().map(demand_of));
        let mut firsts = vec![0; self.cases.len()];
        let mut open = 0;
        for places in self.sorted_borders().chunks(FETCHED_TOGETHER) {
            self.borders.prefetch(places);
            let ranges = places.iter().map(|at| *at as usize / 2);
            black_box(ranges.fold(0, |all, range| all | self.cases[range].touch() | firsts[range]));
            for at in places {
                let key = self.borders.get(*at);
                let case = &self.cases[*at as usize / 2];
                let is_end = at % 2 == 1;
                match open {
                    0 => pass.cursor.skip_to(key),
                    _ => pass.read_before((!is_end || !key.is_empty()).then_some(key)),
                }
                pass.end_batch_of(case.demand);
                let first = &mut firsts[*at as usize / 2];
                if is_end {
                    open -= 1;
                    failed.extend((!pass.is_met_since(*first, demand_of(case))).then_some(case.txn));
                } else {
                    open += 1;
                    *first = pass.read;
                }
            }
        }
    }

    /// The indexes of the borders, sorted by key. The ends of unbounded ranges come last.
    fn sorted_borders(&self) -> Vec<u32> {
        let mut order = self.borders.order();
        let empty = order.partition_point(|at| self.borders.get(*at).is_empty());
        let missing: Vec<_> = order.extract_if(..empty, |at| *at % 2 == 1).collect();
        order.extend(missing);
        order
    }
}

struct Pass<'a> {
    cursor: Cursor<'a>,
    /// A column for each numeric field that is compared, and `None` for the others.
    numbers: [Option<Column<i64>>; Field::COUNT],
    values: Option<Column<Value<'a>>>,
    /// The number of leading bytes of a stored value that can affect a compare. It is the length of the longest
    /// operand, plus one.
    value_bytes: usize,
    /// The operands of the compares on values. They are sorted once the pass meets a long value.
    operands: Vec<&'a [u8]>,
    are_operands_sorted: bool,
    /// The number of records read so far.
    read: u32,
    /// One `(numeric fields, value)` per recently read record.
    recent: Vec<([i64; Field::COUNT], Value<'a>)>,
}

impl<'a> Pass<'a> {
    fn new(store: &'a Store, demands: impl Iterator<Item = Demand<&'a [u8]>>) -> Pass<'a> {
        fn expect<T>(unwanted: &mut Option<Vec<T>>, relation: Relation, operand: T) {
            unwanted.get_or_insert_default().extend((relation == Relation::NotEqual).then_some(operand));
        }
        let mut numbers = [const { None }; Field::COUNT];
        let mut values = None;
        let mut operands = Vec::new();
        for demand in demands {
            match demand {
                Demand::Number(field, relation, number) => expect(&mut numbers[field as usize], relation, number),
                Demand::Value(relation, value) => {
                    expect(&mut values, relation, Value::of(value));
                    operands.push(value);
                }
                Demand::Fixed(_) => {}
            }
        }
        Pass {
            cursor: store.cursor(),
            numbers: numbers.map(|unwanted| unwanted.map(Column::new)),
            values: values.map(Column::new),
            value_bytes: operands.iter().map(|operand| operand.len() + 1).max().unwrap_or(0),
            operands,
            are_operands_sorted: false,
            read: 0,
            recent: Vec::new(),
        }
    }

    fn read_before(&mut self, end: Option<&[u8]>) {
        while let Some(fields) = self.cursor.next_before(end).map(Record::fields) {
            let value = self.compared_part(fields.value);
            self.recent.push((Field::all_of(&fields), value));
            self.read += 1;
            if self.recent.len() == RECENT_LEN_MAX {
                (0..Field::COUNT).for_each(|field| self.end_batch_of_numbers(field));
                self.end_batch_of_values();
                self.recent.clear();
            }
        }
    }

    /// Returns what the compares need of a stored value. A long value is not kept, because it may come from a file.
    fn compared_part(&mut self, stored: mvcc::Value<'a>) -> Value<'a> {
        match stored {
            _ if self.values.is_none() => Value::default(),
            mvcc::Value::Bytes(bytes) => Value::of(&bytes[..bytes.len().min(self.value_bytes)]),
            mvcc::Value::Long(_) => {
                if !std::mem::replace(&mut self.are_operands_sorted, true) {
                    self.operands.sort_unstable();
                }
                stored.with_start(self.value_bytes, |bytes| Value::standing_for(bytes, &self.operands))
            }
        }
    }

    fn end_batch_of(&mut self, demand: Demand<u32>) {
        match demand {
            Demand::Number(field, ..) => self.end_batch_of_numbers(field as usize),
            Demand::Value(..) => self.end_batch_of_values(),
            Demand::Fixed(_) => {}
        }
    }

    fn end_batch_of_numbers(&mut self, field: usize) {
        if let Some(column) = &mut self.numbers[field] {
            column.catch_up(self.read, &self.recent, |(numbers, _)| numbers[field]);
        }
    }

    fn end_batch_of_values(&mut self) {
        if let Some(column) = &mut self.values {
            column.catch_up(self.read, &self.recent, |(_, value)| *value);
        }
    }

    fn is_met_since(&self, first_batch: u32, demand: Demand<&'a [u8]>) -> bool {
        match demand {
            _ if first_batch == self.read => demand.is_met_by(None),
            Demand::Number(field, relation, number) => {
                self.numbers[field as usize].as_ref().expect("it was expected").all_have(relation, number, first_batch)
            }
            Demand::Value(relation, value) => {
                self.values.as_ref().expect("it was expected").all_have(relation, Value::of(value), first_batch)
            }
            Demand::Fixed(result) => result,
        }
    }
}
